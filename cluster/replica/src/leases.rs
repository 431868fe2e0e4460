//! The leader's work for leases: renewals, expiry, and checkpoints of their remaining time.

use holdfast_auth::{Caller, Denied};
use holdfast_consensus::Status;
use holdfast_runtime::shares::FairQueue;
use holdfast_state::{AlarmKind, Command, LeaseUse, Tenant, Tenants};
use holdfast_storage::TenantId;
use holdfast_storage::lease::{Millis, OwnerId};
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::HashSet;

/// The number of leases and of their keys after which an entry is full. Writes of clients wait
/// while it is applied, for less than a millisecond. The keys of one lease cannot be split.
const ENTRY_COST_MAX: usize = 256;

/// The leader's queue of lease owners that have leases to revoke or checkpoint, valid for one term.
/// Tenants are served fairly, and so are the owners in each, so that one owner's mass expiry does
/// not delay the leases of others.
#[derive(Default)]
pub struct LeaseExpiry {
    term: u64,
    queue: FairQueue<(TenantId, OwnerId)>,
    /// The items of `queue`.
    queued: HashSet<(TenantId, OwnerId)>,
}

impl LeaseExpiry {
    /// Finds the owners of due leases. There are none if this member is not the leader.
    pub fn find_due(&mut self, status: &Status, tenants: &Tenants, now: Millis) {
        // Read the term before the leases, so that what is found is never proposed in a later term.
        let (term, leads) = (status.term(), status.leads());
        if term != self.term || !leads {
            *self = LeaseExpiry {
                term,
                ..LeaseExpiry::default()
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

    /// Whether nothing is left to do until the next [`LeaseExpiry::find_due`].
    pub fn is_done(&self) -> bool {
        self.queued.is_empty()
    }

    /// The commands of the next entry. There are none if all examined leases were renewed.
    pub fn next_entry(&mut self, tenants: &Tenants, now: Millis) -> Vec<(TenantId, Command)> {
        let mut commands = Vec::new();
        let mut cost_left = ENTRY_COST_MAX;
        while cost_left > 0
            && let Some((flow, (id, owner))) = self.queue.pop()
        {
            let tenant = tenants.get(id);
            let due =
                tenant.map(|tenant| tenant.take_due_leases(owner, expiry_time(now), cost_left));
            let due = due.unwrap_or_default();
            let cost = due.cost.max(1);
            cost_left = cost_left.saturating_sub(cost);
            // If the entry is full, this owner may have more due leases, and stays in the queue.
            if cost_left == 0 {
                self.queue.push(flow, (id, owner));
            } else {
                self.queued.remove(&(id, owner));
            }
            self.queue.charge(flow, cost as u64);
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
/// [`Renewal::finish`]. The first one ensures that the tenant's committed commands, and thus all
/// lease grants, are applied. The second one ensures that no other leader took over before the
/// renewal. Usually one round does both: see [`Renewal::repeats`].
#[derive(Debug)]
pub struct Renewal {
    term: u64,
    ttls: Vec<i64>,
    /// The renewed leases whose checkpoint must be reset, with the times of their renewals.
    cleared: Vec<(i64, Millis)>,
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
                    .leases
                    .permit(&access, caller, id, LeaseUse::KeepAlive)
                    .map_err(RenewalError::Denied)?;
            }
            let renewed_at = now();
            let renewed = tenant.leases.renew(id, renewed_at);
            let renewed = renewed.map_err(|_| RenewalError::NotLeader)?;
            match renewed {
                Some((_, true)) => renewal.cleared.push((id, renewed_at)),
                None if tenant.leases.contains(id) => renewal.expired.push(id),
                _ => {}
            }
            renewal.ttls.push(renewed.map_or(0, |(ttl, _)| ttl));
        }
        if tenant.alarms.has(AlarmKind::Corrupt) {
            // No lease expires during the alarm.
            renewal.expired.clear();
        }
        Ok(renewal)
    }

    /// Whether `earlier`, which began before the first round, had the same result and left nothing
    /// to do. That round has then confirmed it, and no second one is needed.
    pub fn repeats(&self, earlier: &Renewal) -> bool {
        let is_complete = |it: &Renewal| it.cleared.is_empty() && it.expired.is_empty();
        (self.term, &self.ttls) == (earlier.term, &earlier.ttls)
            && is_complete(self)
            && is_complete(earlier)
    }

    /// The term in which this member renewed the leases as leader.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// A command that resets the checkpoints of the renewed leases. The leader of [`Renewal::term`]
    /// must commit it before the client gets a response. Otherwise the next leader would continue
    /// from the old remaining time.
    pub fn checkpoint_reset(&self) -> Option<Command> {
        let cleared = Vec::from_iter(self.cleared.iter().map(|(id, _)| (*id, 0)));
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
    pub fn finish(self, status: &Status, tenant: &Tenant) -> Result<Vec<i64>, RenewalError> {
        if !status.leads() || status.term() != self.term {
            return Err(RenewalError::NotLeader);
        }
        for (id, renewed_at) in self.cleared {
            tenant.leases.confirm_cleared(id, renewed_at);
        }
        Ok(self.ttls)
    }
}
