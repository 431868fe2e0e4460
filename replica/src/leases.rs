//! The leader's work for leases: renewals, expiry, and checkpoints of their remaining time.

use holdfast_accounts::{FairQueue, Flow};
use holdfast_auth::{Caller, Denied};
use holdfast_consensus::Status;
use holdfast_storage::TenantId;
use holdfast_storage::lease::{Millis, OwnerId, SMALL_LEASE_KEYS_MAX};
use holdfast_storage::planted::{Defect, is_planted};
use holdfast_tenant::{AlarmKind, Command, LeaseUse, SHORT_COMMAND_COST_MAX, Tenant, Tenants};
use std::collections::{BTreeMap, HashSet};

/// The number of leases and of their keys after which an entry is full. Writes of clients wait
/// while it is applied, for less than a millisecond. The keys of one lease cannot be split.
const ENTRY_COST: usize = 256;

/// The same for each waiting owner, while the expiry is throttled.
const THROTTLED_ENTRY_COST: usize = 32;

/// Owners whose leases one entry may revoke. A member may have to load the index of each one's
/// tenant.
const ENTRY_OWNERS: usize = 8;

/// A long gap is at least this many times as long as its entry took, like the debt for a revocation.
const GAP_PER_DELAY: u64 = 250;

/// It grows by at most this factor, because a slow entry may have other causes.
const GAP_GROWTH_MAX: u64 = 4;

/// Whether an owner's large leases expire with gaps between them (docs/accounts.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spacing {
    /// No gaps.
    None,
    /// Short gaps, in which the reads of others proceed. Deleting takes about 3 % of the time.
    Short,
    /// Several accounts write. An expiry earns the same gap as a revocation by the owner.
    Long,
}

impl Spacing {
    fn is_long_for(self, keys: usize) -> bool {
        self == Spacing::Long && keys as u64 > SHORT_COMMAND_COST_MAX
    }

    /// The gap after a lease with this many keys, if any.
    fn gap_after(self, keys: usize) -> Option<Millis> {
        let (keys_per_milli, millis_max) = match self {
            _ if self.is_long_for(keys) => (4, 4_500),
            Spacing::Long | Spacing::Short if keys > SMALL_LEASE_KEYS_MAX => (25, 1_000),
            _ => return None,
        };
        Some(Millis((keys as u64 / keys_per_milli).min(millis_max)))
    }
}

/// A time in which an owner's large leases wait. Its small ones, such as locks, do not.
struct Gap {
    end: Millis,
    /// The length of a long gap, until [`Expiry::applied`] has compared it with the time of its entry.
    unmeasured: Option<Millis>,
    flow: Flow,
    owner: OwnerId,
}

/// The owners whose leases the leader of one term must revoke or checkpoint. It serves tenants in
/// turn, and the owners in each.
#[derive(Default)]
pub struct Expiry {
    term: u64,
    queue: FairQueue<(TenantId, OwnerId)>,
    /// The items of `queue`.
    queued: HashSet<(TenantId, OwnerId)>,
    /// By the owner's name, so that a gap also holds for leases that are created during it.
    gaps: BTreeMap<(TenantId, Vec<u8>), Gap>,
    /// See [`Expiry::revoked_cost`].
    revoked_cost: usize,
}

impl Expiry {
    /// Finds the owners of due leases. There are none if this member is not the leader.
    pub fn look(&mut self, status: &Status, tenants: &Tenants, now: Millis) {
        // Read the term before the leases.
        let (term, leads) = (status.term(), status.leads());
        if term != self.term || !leads {
            *self = Expiry {
                term,
                ..Expiry::default()
            };
        }
        if !leads {
            return;
        }
        let mut found = Vec::new();
        for tenant in tenants.all() {
            for owner in tenant.due_lease_owners(expiry_time(now)) {
                if self.queued.insert((tenant.id, owner)) {
                    found.push((tenant.lease_flow(owner), (tenant.id, owner)));
                }
            }
        }
        // The simulator needs the same order in each run.
        found.sort_by_key(|(flow, _)| flow.tenant);
        for (flow, item) in found {
            self.queue.push(flow, item);
        }
    }

    /// The only term in which the commands may be proposed: each new leader extends all leases.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether nothing is left to do until the next [`Expiry::look`], or the end of a gap.
    pub fn is_done(&self) -> bool {
        self.queued.is_empty()
    }

    /// The number of owners that have more due leases.
    pub fn waiting_owners(&self) -> usize {
        self.queued.len()
    }

    /// About the number of leases and keys that the last entry removes. A large lease counts like a
    /// small one, because it has its gap.
    pub fn revoked_cost(&self) -> usize {
        self.revoked_cost
    }

    /// When the next gap ends, if there is one.
    pub fn gap_end(&self) -> Option<Millis> {
        self.gaps.values().map(|gap| gap.end).min()
    }

    /// Notes that the last entry `took` this long. On slow machines, its long gaps grow.
    pub fn applied(&mut self, took: Millis) {
        for gap in self.gaps.values_mut() {
            if let Some(Millis(length)) = gap.unmeasured.take() {
                let wanted = took.0.saturating_mul(GAP_PER_DELAY);
                let more = wanted.clamp(length, length * GAP_GROWTH_MAX) - length;
                gap.end = gap.end.plus(Millis(more));
            }
        }
    }

    /// The commands of the next entry. There are none if all examined leases were renewed, or wait
    /// for the end of a gap. With `is_throttled`, the entry is smaller.
    pub fn next_entry(
        &mut self,
        tenants: &Tenants,
        now: Millis,
        spacing: Spacing,
        is_throttled: bool,
    ) -> Vec<(TenantId, Command)> {
        for ((id, _), gap) in self.gaps.extract_if(.., |_, gap| gap.end <= now) {
            if self.queued.insert((id, gap.owner)) {
                self.queue.push(gap.flow, (id, gap.owner));
            }
        }
        let mut commands = Vec::new();
        let mut cost_left = match is_throttled {
            true => (THROTTLED_ENTRY_COST * self.queued.len()).min(ENTRY_COST),
            false => ENTRY_COST,
        };
        let mut owners_left = ENTRY_OWNERS;
        self.revoked_cost = 0;
        while cost_left > 0
            && owners_left > 0
            && let Some((flow, (id, owner))) = self.queue.pop()
        {
            let tenant = tenants.get(id);
            let is_unloaded = tenant
                .as_ref()
                .is_some_and(|tenant| !tenant.is_index_loaded());
            let name = tenant.as_ref().map(|tenant| tenant.lease_owner_name(owner));
            let key = (id, name.unwrap_or_default());
            let gap_end = self.gaps.get(&key).map(|gap| gap.end);
            let due = tenant
                .map(|tenant| tenant.take_due_leases(owner, expiry_time(now), cost_left, gap_end));
            let due = due.unwrap_or_default();
            if let Some(gap) = spacing.gap_after(due.keys_max) {
                let end = now.plus(gap);
                let unmeasured = spacing.is_long_for(due.keys_max).then_some(gap);
                self.gaps.insert(
                    key,
                    Gap {
                        end,
                        unmeasured,
                        flow,
                        owner,
                    },
                );
            }
            let cost = due.cost.max(1);
            cost_left = cost_left.saturating_sub(cost);
            if cost_left == 0 {
                self.queue.push(flow, (id, owner));
            } else {
                self.queued.remove(&(id, owner));
            }
            self.queue.charge(flow, cost as u64);
            if !due.expired.is_empty() {
                self.revoked_cost += cost.min(SMALL_LEASE_KEYS_MAX);
                owners_left = if is_unloaded { 0 } else { owners_left - 1 };
            }
            let expired = due.expired.into_iter();
            commands.extend(expired.map(|lease| (id, Command::LeaseRevoke { id: lease })));
            if !due.checkpoints.is_empty() {
                commands.push((id, Command::LeaseCheckpoint(due.checkpoints)));
            }
        }
        commands
    }
}

fn expiry_time(now: Millis) -> Millis {
    if is_planted(Defect::LeaseEndsEarly) {
        now.plus(Millis(1_000))
    } else {
        now
    }
}

/// Why leases were not renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalError {
    /// This member is not the leader, or may have lost leadership meanwhile.
    NotLeader,
    /// The caller may not renew one of the leases.
    Denied(Denied),
}

/// A renewal of leases. A ReadIndex round is required before [`Renewal::begin`] and before
/// [`Renewal::finish`]. The first one ensures that all committed entries, and thus all lease
/// grants, are applied. The second one ensures that no other leader took over before the renewal.
#[derive(Debug)]
pub struct Renewal {
    term: u64,
    ttls: Vec<i64>,
    cleared: Vec<(i64, i64)>,
    expired: Vec<i64>,
}

impl Renewal {
    /// Renews leases. Calls `now` for each of them.
    ///
    /// # Errors
    /// [`RenewalError`]. Some leases may have been renewed nevertheless.
    pub fn begin(
        status: &Status,
        tenant: &Tenant,
        caller: &Caller,
        leases: &[i64],
        now: impl Fn() -> Millis,
    ) -> Result<Renewal, RenewalError> {
        let term = status.term();
        if !status.leads() {
            return Err(RenewalError::NotLeader);
        }
        let mut renewal = Renewal {
            term,
            ttls: Vec::with_capacity(leases.len()),
            cleared: Vec::new(),
            expired: Vec::new(),
        };
        let auth = tenant.auth().clone();
        let access = auth.stream_access(caller).map_err(RenewalError::Denied)?;
        // Each lease is checked once, because that may visit all its keys.
        let mut permitted = HashSet::new();
        for &id in leases {
            if permitted.insert(id) {
                tenant
                    .may_use_lease(&access, caller, id, LeaseUse::KeepAlive)
                    .map_err(RenewalError::Denied)?;
            }
            let renewed = tenant.renew_lease(id, now());
            let renewed = renewed.map_err(|_| RenewalError::NotLeader)?;
            match renewed {
                Some((_, true)) => renewal.cleared.push((id, 0)),
                None if tenant.has_lease(id) => renewal.expired.push(id),
                _ => {}
            }
            renewal.ttls.push(renewed.map_or(0, |(ttl, _)| ttl));
        }
        if tenant.is_alarmed(AlarmKind::Corrupt) {
            // No lease expires during the alarm.
            renewal.expired.clear();
        }
        Ok(renewal)
    }

    /// The term in which this member renewed the leases as leader.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// A command that resets the checkpoints of the renewed leases. The leader of [`Renewal::term`]
    /// must commit it before the client gets a response. Otherwise the next leader would continue
    /// from the old remaining time.
    pub fn record(&mut self) -> Option<Command> {
        let cleared = std::mem::take(&mut self.cleared);
        (!cleared.is_empty()).then_some(Command::LeaseCheckpoint(cleared))
    }

    /// Expired leases that still exist. They must be revoked before the client gets a response: a
    /// client that learns of the expiry creates its keys again.
    pub fn expired(&self) -> &[i64] {
        &self.expired
    }

    /// Returns the TTL of each lease in seconds, or 0 if it does not exist or has expired.
    ///
    /// # Errors
    /// [`RenewalError::NotLeader`].
    pub fn finish(self, status: &Status) -> Result<Vec<i64>, RenewalError> {
        let led_on = status.leads() && status.term() == self.term;
        if led_on {
            Ok(self.ttls)
        } else {
            Err(RenewalError::NotLeader)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_gap_grows_once_with_the_time_of_its_entry_up_to_a_limit() {
        for (took, end) in [(10, 4_500), (40, 10_000), (3_000, 18_000)] {
            let gap = Gap {
                end: Millis(4_500),
                unmeasured: Some(Millis(4_500)),
                flow: Flow::new(1, 2),
                owner: OwnerId(1),
            };
            let mut expiry = Expiry::default();
            expiry.gaps.insert((TenantId::DEFAULT, Vec::new()), gap);
            expiry.applied(Millis(took));
            expiry.applied(Millis(3_000));
            assert_eq!(expiry.gap_end(), Some(Millis(end)));
        }
    }
}
