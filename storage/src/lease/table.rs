//! The table of leases.

use super::attached::AttachedKeys;
use super::checkpoint::checkpoint_interval;
use super::expiry_delay::ExpiryDelay;
use super::imported::ImportedKeys;
use super::owners::{OwnerId, Owners};
use super::queue::{DeadlineQueue, NEVER};
use super::record::{LeaseRecord, Owner, RecordError, TTL_MAX_SECS};
use super::results::{AlreadyGranted, DueLeases, NotPrimary, Renewal, TimeToLive};
use super::{LEASE_BYTES, Millis};
use crate::planted::{Defect, is_planted};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// An expired lease that still exists after this time is returned again: its revocation was
/// proposed and lost. etcd waits as long.
const PROPOSAL_RETRY_DELAY: Millis = Millis(3_000);

/// The maximum number of one owner's leases that expire in one second after a leader change; its
/// others are extended. Otherwise a million leases of the same TTL would expire at the same moment,
/// and a client that renews slightly late would find its lease expired. etcd has the same rate.
const EXPIRIES_PER_SEC_MAX: usize = 750;

/// All leases of one tenant. A new table is not primary: it knows the leases, but expires none.
pub struct LeaseTable {
    /// A tree, not a hash table: it grows without long pauses, and needs less memory for a million
    /// leases.
    leases: BTreeMap<i64, Lease>,
    owners: Owners,
    imported: ImportedKeys,
    /// Owners whose leases all count as expired. Empty unless this member is primary.
    deleted_owners: BTreeSet<OwnerId>,
    expiry: DeadlineQueue,
    checkpoints: DeadlineQueue,
    /// The shortest time between two checkpoints of a lease.
    interval_min: Millis,
    /// Whether this member is the leader, which counts the time. Otherwise all queues are empty.
    primary: bool,
    delay: ExpiryDelay,
    /// The memory of all attached keys, with those in `imported`.
    attached_bytes: usize,
}

struct Lease {
    ttl_secs: i64,
    /// Remaining time at the last checkpoint, 0 for none (then it is the full TTL).
    checkpoint_secs: i64,
    /// The remaining time that was last proposed as a checkpoint, 0 after a renewal. A checkpoint
    /// in the log with another value is from before the renewal, or from an earlier leader.
    proposed_secs: i64,
    /// When a renewal last found that a checkpoint may be on its way through the log, or [`NEVER`].
    /// The next leader may get that checkpoint alone, so all renewals wait for the log until
    /// [`LeaseTable::confirm_cleared`].
    clearing_since: Millis,
    deadline: Millis,
    /// When the expiry queue returns it. Never later than the deadline, except for a retry.
    /// Renewals usually do not change it.
    expiry_at: Millis,
    /// When the checkpoint queue returns it, or [`NEVER`].
    checkpoint_at: Millis,
    keys: AttachedKeys,
    owner: OwnerId,
}

impl LeaseTable {
    /// An empty table. No lease gets checkpoints more often than `checkpoint_interval_min`.
    pub fn new(checkpoint_interval_min: Millis) -> LeaseTable {
        LeaseTable {
            leases: BTreeMap::new(),
            owners: Owners::default(),
            imported: ImportedKeys::default(),
            deleted_owners: BTreeSet::new(),
            expiry: DeadlineQueue::default(),
            checkpoints: DeadlineQueue::default(),
            interval_min: checkpoint_interval_min.max(Millis(1)),
            primary: false,
            delay: ExpiryDelay::default(),
            attached_bytes: 0,
        }
    }

    /// Creates a lease of `ttl_secs`, at least 1 and at most 9,000,000,000
    /// (docs/internals/etcd-behaviour.md §3.8).
    ///
    /// # Errors
    /// [`AlreadyGranted`]; nothing has changed then.
    pub fn grant(
        &mut self,
        id: i64,
        ttl_secs: i64,
        owner: Option<Owner>,
        now: Millis,
    ) -> Result<(), AlreadyGranted> {
        // Values outside would be refused when the record is read back.
        let ttl_secs = ttl_secs.clamp(1, TTL_MAX_SECS);
        self.insert(
            id,
            LeaseRecord {
                ttl_secs,
                checkpoint_secs: 0,
                owner,
            },
            now,
        )
        .ok_or(AlreadyGranted)
    }

    fn insert(&mut self, id: i64, record: LeaseRecord, now: Millis) -> Option<()> {
        let std::collections::btree_map::Entry::Vacant(vacant) = self.leases.entry(id) else {
            return None;
        };
        let mut lease = Lease {
            ttl_secs: record.ttl_secs,
            checkpoint_secs: record.checkpoint_secs,
            proposed_secs: 0,
            clearing_since: NEVER,
            deadline: now,
            expiry_at: now,
            checkpoint_at: NEVER,
            keys: self.imported.without_lease.remove(&id).unwrap_or_default(),
            owner: self.owners.add(record.owner, id),
        };
        lease.restart_countdown(now, Millis(0), self.interval_min);
        if self.primary {
            for (queue, at) in [
                (&mut self.expiry, lease.expiry_at),
                (&mut self.checkpoints, lease.checkpoint_at),
            ] {
                let mut unqueued = NEVER;
                queue.reschedule(lease.owner, id, &mut unqueued, at);
            }
        }
        vacant.insert(lease);
        Some(())
    }

    /// Removes a lease and returns its keys in order, for the caller to delete; `None` if there is
    /// no such lease.
    pub fn revoke(&mut self, id: i64) -> Option<impl Iterator<Item = Bytes> + use<>> {
        let mut lease = self.leases.remove(&id)?;
        let owner = lease.owner;
        if self.primary {
            self.expiry
                .reschedule(owner, id, &mut lease.expiry_at, NEVER);
            self.checkpoints
                .reschedule(owner, id, &mut lease.checkpoint_at, NEVER);
        }
        self.owners.remove(owner, id);
        if self.owners.lease_count(owner) == 0 {
            self.deleted_owners.remove(&owner);
        }
        self.attached_bytes -= lease.keys.memory_bytes();
        Some(lease.keys.into_sorted())
    }

    /// Attaches a key; false if there is no such lease.
    pub fn attach(&mut self, id: i64, key: &[u8]) -> bool {
        let lease = self.leases.get_mut(&id);
        let sum = &mut self.attached_bytes;
        lease
            .map(|lease| lease.keys.change(sum, |keys| keys.insert(key)))
            .is_some()
    }

    /// Detaches a key, if the lease exists and has it. The index knows the lease of a key.
    pub fn detach(&mut self, id: i64, key: &[u8]) {
        if let Some(lease) = self.leases.get_mut(&id) {
            lease
                .keys
                .change(&mut self.attached_bytes, |keys| keys.remove(key));
        }
    }

    /// Moves an imported key between two leases, which need not exist yet. 0 means no lease.
    pub fn import_key(&mut self, key: &[u8], from: i64, to: i64) {
        if from != 0 {
            let keys = self.leases.get_mut(&from).map(|lease| &mut lease.keys);
            self.imported.change(from, keys, |keys| {
                keys.change(&mut self.attached_bytes, |keys| keys.remove(key))
            });
        }
        if to != 0 {
            let keys = self.leases.get_mut(&to).map(|lease| &mut lease.keys);
            self.imported.change(to, keys, |keys| {
                keys.change(&mut self.attached_bytes, |keys| keys.insert(key))
            });
        }
    }

    /// The lowest id of a lease that has imported keys, and does not exist.
    pub fn missing_lease(&self) -> Option<i64> {
        self.imported.without_lease.keys().next().copied()
    }

    /// Whether a lease has more than `limit` imported keys. One key is always permitted.
    pub fn has_more_imported_keys(&self, limit: u64) -> bool {
        let largest = self.imported.by_key_count.last();
        largest.is_some_and(|(count, _)| *count as u64 > limit)
    }

    /// Frees what only an import needs.
    pub fn end_import(&mut self) {
        let unused = std::mem::take(&mut self.imported).without_lease;
        self.attached_bytes -= unused
            .values()
            .map(AttachedKeys::memory_bytes)
            .sum::<usize>();
    }

    /// An estimate of the table's memory.
    pub fn memory_bytes(&self) -> usize {
        self.leases.len() * LEASE_BYTES + self.attached_bytes
    }

    /// Restarts a lease's time. Returns `None` if the lease is unknown, or has expired and will be
    /// revoked: that cannot be undone.
    ///
    /// # Errors
    /// [`NotPrimary`]: the lease may exist, but was not renewed.
    pub fn renew(&mut self, id: i64, now: Millis) -> Result<Option<Renewal>, NotPrimary> {
        if !self.primary {
            return Err(NotPrimary);
        }
        // An `expiry_at` after the deadline means that the lease was already returned for
        // revocation.
        let lease = self.leases.get_mut(&id).filter(|lease| {
            lease.deadline > self.delay.expiry_clock(now)
                && lease.expiry_at <= lease.deadline
                && !self.deleted_owners.contains(&lease.owner)
        });
        let Some(lease) = lease else {
            return Ok(None);
        };
        let ttl = Millis::from_secs(lease.ttl_secs);
        // After more than one interval, a checkpoint may be on its way through the log.
        if ttl.since(lease.deadline.since(now))
            >= checkpoint_interval(lease.ttl_secs, self.interval_min)
        {
            lease.clearing_since = now;
        }
        let clear_checkpoint = (lease.checkpoint_secs != 0 || lease.clearing_since != NEVER)
            && !is_planted(Defect::CheckpointNotCleared);
        // The queue keeps the earlier time and checks the lease again then, because renewals are
        // far more frequent than expiries.
        lease.deadline = now.plus(ttl);
        lease.proposed_secs = 0;
        if lease.deadline < lease.expiry_at {
            // Only after an extended promotion: the granted TTL is shorter than the time that was
            // left.
            self.expiry
                .reschedule(lease.owner, id, &mut lease.expiry_at, lease.deadline);
        }
        if clear_checkpoint && lease.checkpoint_at > now {
            self.checkpoints
                .reschedule(lease.owner, id, &mut lease.checkpoint_at, now);
        }
        Ok(Some(Renewal {
            ttl_secs: lease.ttl_secs,
            clear_checkpoint,
        }))
    }

    /// Notes that the log has cleared the checkpoint as the renewal at `renewed_at` has asked.
    /// [`LeaseTable::checkpoint`] cannot tell that: its 0 may precede a newer checkpoint.
    pub fn confirm_cleared(&mut self, id: i64, renewed_at: Millis) {
        if let Some(lease) = self.leases.get_mut(&id)
            && lease.clearing_since <= renewed_at
        {
            lease.clearing_since = NEVER;
        }
    }

    /// The lifetime of a lease, `None` if it is unknown. The remaining time is correct on the
    /// leader only.
    pub fn time_to_live(&self, id: i64, now: Millis) -> Option<TimeToLive> {
        let lease = self.leases.get(&id)?;
        Some(TimeToLive {
            granted_secs: lease.ttl_secs,
            remaining: match self.deleted_owners.contains(&lease.owner) {
                true => Millis(0),
                false => lease.deadline.since(now),
            },
        })
    }

    /// The keys attached to a lease, in order; none if it is unknown.
    pub fn keys(&self, id: i64) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.keys_after(id, None)
    }

    /// The keys of a lease that are greater than `last`, in order. All of them if `last` is `None`.
    pub fn keys_after(
        &self,
        id: i64,
        last: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.keys_from(id, last.map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// The keys of a lease from `start` on, in order.
    pub fn keys_from(
        &self,
        id: i64,
        start: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = &[u8]> {
        let lease = self.leases.get(&id).into_iter();
        lease.flat_map(move |lease| lease.keys.starting_at(start))
    }

    /// The total length of a lease's keys.
    pub fn key_bytes(&self, id: i64) -> usize {
        self.leases.get(&id).map_or(0, |lease| lease.keys.bytes())
    }

    /// Whether a key is attached to a lease.
    pub fn has_key(&self, id: i64, key: &[u8]) -> bool {
        let lease = self.leases.get(&id);
        lease.is_some_and(|lease| lease.keys.contains(key))
    }

    /// How many keys are attached to a lease.
    pub fn key_count(&self, id: i64) -> usize {
        self.leases.get(&id).map_or(0, |lease| lease.keys.len())
    }

    /// The owner of a lease; `None` if there is no owner or no such lease.
    pub fn owner(&self, id: i64) -> Option<&[u8]> {
        self.owner_by_id(self.leases.get(&id)?.owner)
    }

    /// The owner with this id; `None` if it has no leases, and for leases without an owner.
    pub fn owner_by_id(&self, id: OwnerId) -> Option<&[u8]> {
        self.owners.get(id).map(Owner::as_bytes)
    }

    /// How many owners have leases.
    pub fn owner_count(&self) -> usize {
        self.owners.iter().len()
    }

    /// How many leases an owner has. The empty name counts those without an owner.
    pub fn len_of(&self, owner: &[u8]) -> usize {
        let owner = self.owners.find(owner);
        owner.map_or(0, |owner| self.owners.lease_count(owner))
    }

    /// Like [`LeaseTable::deadlines_after`], for the leases of one owner.
    pub fn deadlines_of(
        &self,
        owner: &[u8],
        last: Option<i64>,
    ) -> impl Iterator<Item = (Millis, i64)> {
        let owner = self.owners.find(owner).into_iter();
        let ids = owner.flat_map(move |owner| self.owners.leases_after(owner, last));
        ids.filter_map(|id| Some((self.leases.get(&id)?.deadline, id)))
    }

    /// Treats all leases of a deleted owner as expired, for as long as this member is primary.
    pub fn expire_owner(&mut self, owner: &[u8]) {
        if self.primary {
            self.deleted_owners.extend(self.owners.find(owner));
        }
    }

    /// Like [`LeaseTable::expire_owner`], but replaces the whole set of deleted owners. A caller
    /// from an OpenID Connect issuer can exist again later, and must then keep its new leases.
    pub fn expire_owners(&mut self, is_deleted: impl Fn(&[u8]) -> bool) {
        if self.primary {
            let deleted = self.owners.iter().filter(|(name, _)| is_deleted(name));
            self.deleted_owners = deleted.map(|(_, id)| id).collect();
        }
    }

    /// Whether there is such a lease, expired or not.
    pub fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    /// The ids and deadlines of the leases after `last`, in order of ids. `None` gives all leases.
    pub fn deadlines_after(&self, last: Option<i64>) -> impl Iterator<Item = (Millis, i64)> {
        let start = last.map_or(Bound::Unbounded, Bound::Excluded);
        let leases = self.leases.range((start, Bound::Unbounded));
        leases.map(|(id, lease)| (lease.deadline, *id))
    }

    /// How many leases there are.
    pub fn len(&self) -> usize {
        self.leases.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// The owners for which [`LeaseTable::take_due`] has work: at most `max` each for expiry, for
    /// checkpoints and for their deletion. None unless this member is primary.
    pub fn due_owners(&self, now: Millis, max: usize) -> impl Iterator<Item = OwnerId> {
        (self
            .expiry
            .due_owners(self.delay.expiry_clock(now))
            .take(max))
        .chain(
            self.checkpoints
                .due_owners(self.delay.expiry_clock(now))
                .take(max),
        )
        .chain(self.deleted_owners.iter().copied().take(max))
    }

    /// Examines an owner's due leases, until the cost reaches `cost_max` or none is left. An
    /// expired lease that is not revoked is returned again after a few seconds, or at once if its
    /// owner is deleted. Without `may_revoke`, only checkpoints are returned.
    pub fn take_due(
        &mut self,
        owner: OwnerId,
        now: Millis,
        cost_max: usize,
        may_revoke: bool,
    ) -> DueLeases {
        let mut due = DueLeases::default();
        if may_revoke && self.deleted_owners.contains(&owner) {
            // During a backlog, the previous revocations may still be queued. Using half of the
            // budget keeps the caller from asking again at once.
            let is_delayed = self.delay.expiry_clock(now) < now;
            let cost_max = if is_delayed { cost_max / 2 } else { cost_max };
            let mut leases = self.owners.leases_after(owner, None);
            while due.cost < cost_max
                && let Some(id) = leases.next()
            {
                due.cost += 1;
                due.expire(id, self.key_count(id));
            }
            return due;
        }
        while due.cost < cost_max {
            let before = due.cost;
            if may_revoke {
                self.examine_expiry(owner, now, &mut due);
            }
            self.examine_checkpoint(owner, now, &mut due);
            if due.cost == before {
                break;
            }
        }
        due
    }

    /// Examines an owner's first lease in the expiry queue, if it is due.
    fn examine_expiry(&mut self, owner: OwnerId, now: Millis, due: &mut DueLeases) {
        let first = self.expiry.first_due(owner, self.delay.expiry_clock(now));
        let Some((id, lease)) = first.and_then(|id| Some((id, self.leases.get_mut(&id)?))) else {
            return;
        };
        due.cost += 1;
        // A deadline after `expiry_at` would show that the lease was renewed since it was queued.
        let next = if lease.deadline <= lease.expiry_at {
            due.expire(id, lease.keys.len());
            now.plus(PROPOSAL_RETRY_DELAY)
        } else {
            // A renewed lease is queued again by its new deadline.
            lease.deadline
        };
        self.expiry
            .reschedule(owner, id, &mut lease.expiry_at, next);
    }

    /// Examines an owner's first lease in the checkpoint queue, if it is due.
    fn examine_checkpoint(&mut self, owner: OwnerId, now: Millis, due: &mut DueLeases) {
        let first = self
            .checkpoints
            .first_due(owner, self.delay.expiry_clock(now));
        let Some((id, lease)) = first.and_then(|id| Some((id, self.leases.get_mut(&id)?))) else {
            return;
        };
        due.cost += 1;
        let remaining = lease.deadline.since(now);
        let elapsed = Millis::from_secs(lease.ttl_secs).since(remaining);
        let interval = checkpoint_interval(lease.ttl_secs, self.interval_min);
        let mut next = NEVER;
        if remaining == Millis(0) {
            // An expired lease needs no checkpoint.
        } else if elapsed < interval {
            // Renewed since it was queued: the full TTL is accurate enough.
            next = now.plus(interval.since(elapsed));
            if lease.checkpoint_secs != 0 {
                due.checkpoints.push((id, 0));
                // The proposal may get lost, and the old checkpoint would shorten the lease.
                next = next.min(now.plus(PROPOSAL_RETRY_DELAY));
            }
        } else {
            lease.proposed_secs = i64::try_from(remaining.0.div_ceil(1000)).unwrap_or(i64::MAX);
            due.checkpoints.push((id, lease.proposed_secs));
            if remaining > interval {
                next = now.plus(interval);
            }
        }
        self.checkpoints
            .reschedule(owner, id, &mut lease.checkpoint_at, next);
    }

    /// Applies a checkpoint from the log: from now on a new leader counts from `remaining_secs`, or
    /// from the full TTL if that is 0 or not less. Returns false if there is no such lease. Does
    /// not change the expiry on this member.
    pub fn checkpoint(&mut self, id: i64, remaining_secs: i64) -> bool {
        let Some(lease) = self.leases.get_mut(&id) else {
            return false;
        };
        lease.checkpoint_secs = if (1..lease.ttl_secs).contains(&remaining_secs) {
            remaining_secs
        } else {
            0
        };
        let is_outdated =
            lease.checkpoint_secs != 0 && lease.checkpoint_secs != lease.proposed_secs;
        if self.primary && is_outdated {
            // This checkpoint is from before a renewal, or from an earlier leader. The next leader
            // must not count from it.
            self.checkpoints
                .reschedule(lease.owner, id, &mut lease.checkpoint_at, Millis(0));
        }
        true
    }

    /// Must be called when this member becomes the leader. Restarts the time of all leases, from
    /// the last checkpoint or else the full TTL. `extend` is added to each, because clients could
    /// not renew without a leader. The previous leader may also have renewed leases until it
    /// noticed the new term, so `extend` must be at least the election timeout. If very many leases
    /// of one owner would expire together, the later ones get more time; none gets less.
    pub fn promote(&mut self, now: Millis, extend: Millis) {
        self.primary = true;
        let mut by_owner: BTreeMap<OwnerId, Vec<(Millis, i64, &mut Lease)>> = BTreeMap::new();
        for (id, lease) in &mut self.leases {
            if !is_planted(Defect::LeasesNotExtended) {
                lease.restart_countdown(now, extend, self.interval_min);
            }
            lease.expiry_at = lease.deadline;
            let of_owner = by_owner.entry(lease.owner).or_default();
            of_owner.push((lease.deadline, *id, lease));
        }
        for (owner, mut all) in by_owner {
            // These are in order already, because their times are equal.
            let checkpoints = all.iter().map(|(_, id, lease)| (lease.checkpoint_at, *id));
            self.checkpoints.fill(owner, checkpoints);
            all.sort_by_key(|(end, ..)| *end);
            // Limit the rate of expiries: each lease ends at least a second after the one that is
            // `EXPIRIES_PER_SEC_MAX` places before it.
            for at in EXPIRIES_PER_SEC_MAX..all.len() {
                let earliest = all[at - EXPIRIES_PER_SEC_MAX].0.plus(Millis(1000));
                let (end, _, lease) = &mut all[at];
                if *end < earliest {
                    *end = earliest;
                    lease.deadline = earliest;
                    lease.expiry_at = earliest;
                }
            }
            self.expiry
                .fill(owner, all.iter().map(|(end, id, _)| (*end, *id)));
        }
    }

    /// Must be called when this member is no longer the leader: it expires and checkpoints nothing
    /// until the next [`LeaseTable::promote`].
    pub fn demote(&mut self) {
        self.primary = false;
        self.deleted_owners.clear();
        self.expiry = DeadlineQueue::default();
        self.checkpoints = DeadlineQueue::default();
    }

    /// From `now` on, renewals wait for a backlog. No further lease expires until that advances.
    pub fn begin_backlog(&mut self, now: Millis) {
        self.delay.begin(now);
    }

    /// A part of the backlog is done, `waited` after it was queued.
    pub fn advance_backlog(&mut self, now: Millis, waited: Millis, is_last: bool) {
        self.delay.advance(now, waited, is_last);
    }

    /// Whether this member counts the time.
    pub fn is_primary(&self) -> bool {
        self.primary
    }

    /// A lease's record for the backend, without its keys.
    pub fn encode(&self, id: i64) -> Option<Bytes> {
        let lease = self.leases.get(&id)?;
        Some(
            LeaseRecord {
                ttl_secs: lease.ttl_secs,
                checkpoint_secs: lease.checkpoint_secs,
                owner: self.owners.get(lease.owner).cloned(),
            }
            .encode(),
        )
    }

    /// Restores a lease from its record. Its keys are attached later, from the index.
    pub fn decode(&mut self, id: i64, record: &[u8], now: Millis) -> Result<(), RecordError> {
        let record = LeaseRecord::decode(record)?;
        if id == 0 {
            return Err(RecordError::Id(id));
        }
        self.insert(id, record, now).ok_or(RecordError::Id(id))
    }
}

impl Lease {
    /// Sets the deadline to the checkpointed time or the TTL, plus `extend`. Does not update the
    /// queues.
    fn restart_countdown(&mut self, now: Millis, extend: Millis, interval_min: Millis) {
        let checkpoint_interval = checkpoint_interval(self.ttl_secs, interval_min);
        let remaining = Millis::from_secs(if self.checkpoint_secs == 0 {
            self.ttl_secs
        } else {
            self.checkpoint_secs
        })
        .plus(extend);
        self.proposed_secs = 0;
        self.deadline = now.plus(remaining);
        self.expiry_at = self.deadline;
        self.checkpoint_at = if remaining > checkpoint_interval {
            now.plus(checkpoint_interval)
        } else {
            NEVER
        };
    }
}

#[cfg(test)]
impl LeaseTable {
    /// Entries of all queues.
    pub(super) fn queued(&self) -> usize {
        self.expiry.len() + self.checkpoints.len()
    }

    /// At most `max` expired leases of all owners.
    pub(super) fn expired(&mut self, now: Millis, max: usize) -> Vec<i64> {
        let mut due = DueLeases::default();
        while due.expired.len() < max {
            let Some(owner) = self.expiry.due_owners(now).next() else {
                break;
            };
            self.examine_expiry(owner, now, &mut due);
        }
        due.expired
    }

    /// At most `max` due checkpoints of all owners.
    pub(super) fn due_checkpoints(&mut self, now: Millis, max: usize) -> Vec<(i64, i64)> {
        let mut due = DueLeases::default();
        while due.checkpoints.len() < max {
            let Some(owner) = self.checkpoints.due_owners(now).next() else {
                break;
            };
            self.examine_checkpoint(owner, now, &mut due);
        }
        due.checkpoints
    }
}
