//! Gives a restored state the revocations of the history after it. An earlier state is often
//! restored because credentials have leaked, and these must not work again.

use crate::continuous::clock::unix_ms;
use crate::continuous::fetch::FetchedChain;
use crate::continuous::{ArchiveError, Chain, Downloaded, Recovery, Target, merge};
use holdfast_auth::{AuthState, Revocation, RevocationId};
use holdfast_state::{TenantImage, TenantRecords, TenantUid};
use holdfast_storage::TenantId;
use std::collections::BTreeMap;

/// A note has at most this many names.
const NAMES_SHOWN: usize = 10;

type Revocations = BTreeMap<RevocationId, Revocation>;

/// The last access to a tenant that can be read in a timeline.
struct LastAccess {
    auth: AuthState,
    number: TenantId,
    is_at_end: bool,
}

fn note(tenant: &mut TenantImage, text: &str, names: Vec<String>) {
    if !names.is_empty() {
        let more = names.len().saturating_sub(NAMES_SHOWN);
        let rest = (more > 0).then(|| format!(" and {more} more"));
        let shown = names[..names.len() - more].join(", ");
        let note = format!("{text}: {shown}{}.", rest.unwrap_or_default());
        tenant.notes.push(note);
    }
}

fn note_users(tenant: &mut TenantImage, last: &AuthState) {
    let mut deleted = Vec::new();
    let mut changed = Vec::new();
    for user in tenant.records.auth.users() {
        let password = user.password.as_ref().map(|hash| hash.as_str());
        match last.user(&user.name) {
            None => deleted.push(format!("{:?}", user.name)),
            Some(now) if now.roles != user.roles => changed.push(format!("{:?}", user.name)),
            Some(now) if now.password.as_ref().map(|hash| hash.as_str()) != password => {
                changed.push(format!("{:?}", user.name));
            }
            Some(_) => {}
        }
    }
    note(tenant, "It has users that were deleted since", deleted);
    note(
        tenant,
        "It has earlier roles or passwords of the users",
        changed,
    );
}

fn revocations_of(auth: &AuthState) -> Revocations {
    let all = auth.revocations();
    all.map(|it| (it.target.id(), it.clone())).collect()
}

/// Adds entries. Of two for one user, the one that covers more certificates stays.
fn add_all(list: &mut Revocations, added: Revocations) {
    for (id, new) in added {
        let until = new.target.issued_before();
        if list
            .get(&id)
            .is_none_or(|it| it.target.issued_before() <= until)
        {
            list.insert(id, new);
        }
    }
}

fn auth_after(
    fetched: &FetchedChain,
    parts: usize,
    chain: &Chain,
) -> Result<AuthState, ArchiveError> {
    let records = merge::records(&fetched.parts[..parts])?;
    Ok(TenantRecords::decode(&records, TenantId(chain.tenant_id))?.auth)
}

impl Recovery {
    /// Applies the revocations and their withdrawals up to the end of this timeline, and then those
    /// of [`Recovery::later`]. Those of parallel timelines become notes. `downloaded` saves
    /// downloads.
    ///
    /// # Errors
    /// [`ArchiveError`], except for damaged or missing objects.
    pub async fn apply_later_access(
        &self,
        tenants: &mut [TenantImage],
        downloaded: Option<&Downloaded>,
    ) -> Result<(), ArchiveError> {
        let mut lists = Vec::from_iter(tenants.iter().map(|it| revocations_of(&it.records.auth)));
        // The ends of timelines that no other continues. A withdrawal in another does not count.
        let mut ends = vec![Revocations::new(); tenants.len()];
        let mut newest = vec![None; tenants.len()];
        for timeline in [self].into_iter().chain(&self.later) {
            let is_own = timeline.timeline == self.timeline;
            let mut later = self.later.iter();
            let is_last = later.all(|it| it.manifest.parent != timeline.timeline);
            let found = timeline.last_access(tenants, downloaded.filter(|_| is_own));
            for (at, last) in found.await?.into_iter().enumerate() {
                let tenant = &mut tenants[at];
                let has_tenant = !timeline.chains_of(&tenant.uid().to_string()).is_empty();
                if has_tenant && last.as_ref().is_none_or(|it| !it.is_at_end) {
                    tenant.doubts.push(format!(
                        "its revocations at the end of {} cannot be read",
                        self.name_of_timeline(timeline)
                    ));
                }
                let Some(last) = last else { continue };
                let listed = revocations_of(&last.auth);
                // An entry that the end lacks was withdrawn, unless a reset or a restore lost it.
                if last.is_at_end && lists[at].keys().any(|id| !listed.contains_key(id)) {
                    let earlier = if is_own
                        && tenant
                            .origin
                            .archived
                            .is_some_and(|it| it.number == last.number)
                    {
                        lists[at].clone()
                    } else {
                        timeline
                            .first_revocations(tenant.uid(), last.number)
                            .await?
                    };
                    lists[at]
                        .retain(|id, it| listed.contains_key(id) || earlier.get(id) != Some(it));
                }
                if is_last {
                    add_all(&mut ends[at], listed.clone());
                }
                add_all(&mut lists[at], listed);
                newest[at] = Some(last.auth);
            }
        }
        for (((tenant, mut list), end), newest) in
            tenants.iter_mut().zip(lists).zip(ends).zip(newest)
        {
            add_all(&mut list, end);
            let left_out = tenant
                .records
                .auth
                .replace_revocations(list.into_values().collect());
            if left_out > 0 {
                let doubt = format!("{left_out} later revocations do not fit into its list");
                tenant.doubts.push(doubt);
            }
            tenant.doubts.extend(self.unreadable.iter().map(|id| {
                format!("the timeline {id} cannot be read, and may have later revocations")
            }));
            newest.inspect(|auth| note_users(tenant, auth));
        }
        self.note_parallel_revocations(tenants).await;
        Ok(())
    }

    /// How a message names a timeline.
    pub fn name_of_timeline(&self, other: &Recovery) -> String {
        if other.timeline == self.timeline {
            return "the timeline".to_owned();
        }
        format!("the later timeline {}", other.timeline)
    }

    /// A parallel timeline cannot fail a restore.
    async fn note_parallel_revocations(&self, tenants: &mut [TenantImage]) {
        for timeline in &self.parallel {
            let id = &timeline.timeline;
            let found = timeline.last_access(tenants, None).await;
            for (at, tenant) in tenants.iter_mut().enumerate() {
                let all = match &found {
                    Ok(found) => found[at].iter().flat_map(|it| it.auth.revocations()),
                    Err(error) => {
                        let note = format!("The parallel timeline {id} cannot be read: {error}.");
                        tenant.notes.push(note);
                        continue;
                    }
                };
                let lacking = all.filter(|it| !tenant.records.auth.has_revoked(&it.target));
                let names = lacking.map(|it| it.target.to_string()).collect();
                note(
                    tenant,
                    &format!("It lacks revocations of the parallel timeline {id}"),
                    names,
                );
            }
        }
    }

    /// For each tenant, the last state since its own that this timeline has.
    async fn last_access(
        &self,
        tenants: &[TenantImage],
        downloaded: Option<&Downloaded>,
    ) -> Result<Vec<Option<LastAccess>>, ArchiveError> {
        let uids = Vec::from_iter(tenants.iter().map(TenantImage::uid));
        let mut found = Vec::new();
        let mut tenants = tenants.iter();
        for batch in self.batches(&uids, Target::Newest) {
            let newest = batch
                .iter()
                .filter_map(|uid| self.chains_of(&uid.to_string()).last());
            let is_missing = |chain: &&Chain| {
                downloaded.is_none_or(|it| !it.chains.contains_key(&chain.directory))
            };
            let further = self
                .fetch(newest.filter(is_missing).collect(), Target::Newest)
                .await?;
            for tenant in tenants.by_ref().take(batch.len()) {
                let sources = Vec::from_iter(downloaded.into_iter().chain([&further]));
                found.push(self.last_access_of(tenant, &sources).await?);
            }
        }
        Ok(found)
    }

    async fn last_access_of(
        &self,
        tenant: &TenantImage,
        downloaded: &[&Downloaded],
    ) -> Result<Option<LastAccess>, ArchiveError> {
        // The time of a file says nothing about its state.
        let time_ms = tenant.origin.archived.map_or(0, |it| it.records_time_ms);
        let chains = self.chains_since(&tenant.uid().to_string(), time_ms);
        for (age, chain) in chains.iter().rev().enumerate() {
            let mut other = None;
            if downloaded
                .iter()
                .all(|it| !it.chains.contains_key(&chain.directory))
            {
                other = Some(self.fetch(vec![chain], Target::Newest).await?);
            }
            let mut all = other.iter().chain(downloaded.iter().copied());
            let fetched = all.find_map(|it| it.chains.get(&chain.directory));
            if let Some(fetched) = fetched.filter(|it| !it.parts.is_empty()) {
                return Ok(Some(LastAccess {
                    auth: auth_after(fetched, fetched.parts.len(), chain)?,
                    number: TenantId(chain.tenant_id),
                    is_at_end: age == 0
                        && fetched.gap.is_none()
                        && self.damage.is_none()
                        && !chain.is_interrupted,
                }));
            }
        }
        Ok(None)
    }

    /// The revocations in the first full backup of a tenant with this number.
    async fn first_revocations(
        &self,
        uid: TenantUid,
        number: TenantId,
    ) -> Result<Revocations, ArchiveError> {
        let chains = self.chains_of(&uid.to_string());
        let Some(first) = chains.iter().find(|chain| chain.tenant_id == number.0) else {
            return Ok(Revocations::new());
        };
        let full = Chain {
            last: first.full.clone(),
            stream_end: 0,
            ..first.clone()
        };
        let downloaded = self.fetch(vec![&full], Target::Newest).await?;
        let found = downloaded.chains.values().find(|it| !it.parts.is_empty());
        let auth = found.map(|it| auth_after(it, 1, first)).transpose()?;
        Ok(auth.as_ref().map(revocations_of).unwrap_or_default())
    }

    /// The chain that has this time, and all later ones. A clock that was set back adds earlier
    /// ones, which does no harm.
    pub(crate) fn chains_since(&self, uid: &str, time_ms: u64) -> &[Chain] {
        let chains = self.chains_of(uid);
        let is_later = |chain: &Chain| unix_ms(chain.first_time) > time_ms;
        let first_later = chains.iter().position(is_later).unwrap_or(chains.len());
        &chains[first_later.saturating_sub(1)..]
    }
}
