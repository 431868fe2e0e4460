//! Automatic compaction, by a tenant's limit, by `--auto-compaction-*`, or near a tenant's quota.
//!
//! Revisions have no timestamps, so each member samples them with its monotonic clock, and the
//! leader compacts. A restart or a lag makes revisions seem younger, which only keeps more history.

use holdfast_config::{AutoCompaction, Profile};
use holdfast_node::raft::propose::ProposeError;
use holdfast_node::raft::worker::Worker;
use holdfast_state::{Command, Refusal, RequestKind, Tenant, TenantLimit};
use holdfast_storage::TenantId;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

const HOUR: Duration = Duration::from_secs(3600);
/// Interval of compaction by number of revisions, as in etcd.
const REVISION_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// How soon a changed limit takes effect. A scan takes no lock of a tenant whose sample is not due.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// After this many tenants, the worker serves its connections.
const TENANTS_PER_YIELD: usize = 512;
/// The use of its quota from which a tenant counts as near it. Below the 90 % at which `holdfastctl
/// status` warns.
const NEAR_QUOTA_PERCENT: u64 = 80;
/// The revision of a new tenant, which has no history.
const FIRST_REVISION: i64 = 1;

/// When a tenant is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CompactionPolicy {
    /// Keeps the history of this duration.
    Periodic(Duration),
    /// Keeps this number of revisions.
    Revision(i64),
    /// Keeps an hour, but only near the quota, and if no client has compacted for an hour.
    NearQuota,
}

impl CompactionPolicy {
    /// The policy of a tenant whose [`TenantLimit::AutoCompactionSeconds`] is `seconds`. The limit
    /// overrides the flags. `None` if the tenant is not compacted automatically.
    fn of(
        seconds: Option<u64>,
        flags: AutoCompaction,
        profile: Profile,
    ) -> Option<CompactionPolicy> {
        match (seconds, flags) {
            (Some(0), _) => None,
            (Some(seconds), _) => Some(CompactionPolicy::Periodic(Duration::from_secs(seconds))),
            (None, AutoCompaction::Periodic(retention)) => {
                Some(CompactionPolicy::Periodic(retention))
            }
            (None, AutoCompaction::Revision(count)) => Some(CompactionPolicy::Revision(count)),
            (None, AutoCompaction::Off) => {
                (profile == Profile::Strict).then_some(CompactionPolicy::NearQuota)
            }
        }
    }

    /// The time between two samples.
    fn interval(self) -> Duration {
        match self {
            // A tenth of the retention, but at most a tenth of an hour
            // (docs/internals/etcd-behaviour.md §3.6).
            CompactionPolicy::Periodic(retention) => {
                (retention.min(HOUR) / 10).max(Duration::from_millis(100))
            }
            CompactionPolicy::Revision(_) => REVISION_INTERVAL,
            CompactionPolicy::NearQuota => HOUR / 10,
        }
    }
}

/// The state of a tenant at one moment.
struct TenantSample {
    revision: i64,
    compacted: i64,
    is_near_quota: bool,
    /// Whether the tenant is importing, rolling back, fenced or in quarantine.
    forbids_compaction: bool,
    is_suspended: bool,
    at: Instant,
}

impl TenantSample {
    fn of(tenant: &Tenant) -> TenantSample {
        let is_near = |quota| tenant.size_bytes() > quota / 100 * NEAR_QUOTA_PERCENT;
        TenantSample {
            revision: tenant.revision(),
            compacted: tenant.compacted(),
            is_near_quota: tenant.quota_bytes().is_some_and(is_near),
            forbids_compaction: !tenant.serving.permits(RequestKind::ServerWrite)
                || tenant.quarantine.is_active(),
            is_suspended: !tenant.serving.permits(RequestKind::Write),
            // Read last, so that the revision is at least this old.
            at: Instant::now(),
        }
    }
}

/// The samples that this member has taken of one tenant.
#[derive(Default)]
struct RevisionHistory {
    /// When each revision was first sampled. An idle tenant has one entry.
    revisions: VecDeque<(Instant, i64)>,
    sampled_at: Option<Instant>,
    compacted: i64,
    /// When this member last compacted.
    compacted_at: Option<Instant>,
    /// Since when clients could have compacted, but have not. A compaction by another leader counts
    /// like a client's.
    uncompacted_since: Option<Instant>,
}

impl RevisionHistory {
    fn wants_sample(&self, policy: CompactionPolicy, now: Instant) -> bool {
        self.sampled_at
            .is_none_or(|at| now - at >= policy.interval())
    }

    /// Records a sample, and returns the revision to compact at now, if any.
    fn due_revision(&mut self, policy: CompactionPolicy, sample: &TenantSample) -> Option<i64> {
        let now = sample.at;
        self.sampled_at = Some(now);
        if sample.compacted != self.compacted || sample.forbids_compaction || sample.is_suspended {
            self.uncompacted_since = None;
        }
        self.compacted = sample.compacted;
        if sample.forbids_compaction {
            // An import repeats the compactions of its source, and a migration compares both.
            return None;
        }
        let revision = match policy {
            CompactionPolicy::Revision(keep) => sample.revision - keep,
            CompactionPolicy::Periodic(retention) => {
                // Compact once per retention period, but at least once per hour, as etcd does.
                let is_due = self
                    .compacted_at
                    .is_none_or(|at| now - at >= retention.min(HOUR));
                self.newest_older_than(sample, retention)
                    .filter(|_| is_due)?
            }
            CompactionPolicy::NearQuota if sample.is_suspended => return None,
            CompactionPolicy::NearQuota => {
                let since = *self.uncompacted_since.get_or_insert(now);
                let is_due = sample.is_near_quota && now - since >= HOUR;
                self.newest_older_than(sample, HOUR).filter(|_| is_due)?
            }
        };
        (revision > sample.compacted.max(FIRST_REVISION)).then_some(revision)
    }

    /// Records the sample's revision, and returns the newest that is at least `retention` old.
    fn newest_older_than(&mut self, sample: &TenantSample, retention: Duration) -> Option<i64> {
        let revisions = &mut self.revisions;
        if revisions
            .back()
            .is_none_or(|(_, last)| *last != sample.revision)
        {
            revisions.push_back((sample.at, sample.revision));
        }
        let old_count = revisions.partition_point(|(at, _)| sample.at - *at >= retention);
        revisions.drain(..old_count.checked_sub(1)?);
        revisions.front().map(|(_, revision)| *revision)
    }

    /// Records that this member has compacted at the revision that
    /// [`RevisionHistory::due_revision`] returned.
    fn record_compaction(&mut self, revision: i64) {
        (self.compacted, self.compacted_at) = (revision, self.sampled_at);
    }
}

/// Compacts each tenant by its policy. Runs as one task and never returns.
pub(crate) async fn run(worker: Arc<Worker>) {
    let node = &worker.node;
    let policy_of =
        |seconds| CompactionPolicy::of(seconds, node.config.auto_compaction, node.identity.profile);
    let pause = policy_of(None).map_or(SCAN_INTERVAL, |flags| flags.interval().min(SCAN_INTERVAL));
    let mut histories: HashMap<TenantId, RevisionHistory> = HashMap::new();
    loop {
        let (tenants, now) = (node.state.tenants.all(), Instant::now());
        if histories.len() > tenants.len() {
            histories.retain(|id, _| node.state.tenants.get(*id).is_some());
        }
        for (count, tenant) in (1_usize..).zip(tenants) {
            if count.is_multiple_of(TENANTS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
            let Some(policy) = policy_of(tenant.limit(TenantLimit::AutoCompactionSeconds)) else {
                continue;
            };
            let history = histories.entry(tenant.id).or_default();
            // Followers take samples, too, so that a new leader knows the age of revisions.
            if history.wants_sample(policy, now)
                && let Some(revision) = history.due_revision(policy, &TenantSample::of(&tenant))
                && node.raft.status.leads()
                && compact(&worker, &tenant, policy, revision).await
            {
                history.record_compaction(revision);
            }
        }
        tokio::time::sleep(pause).await;
    }
}

/// Proposes a compaction, and returns whether it succeeded.
async fn compact(
    worker: &Worker,
    tenant: &Tenant,
    policy: CompactionPolicy,
    revision: i64,
) -> bool {
    let (name, command) = (tenant.name(), Command::Compact { revision });
    let result = worker.dispatch_internal(tenant, &command).await;
    match &result {
        Ok(_) if policy == CompactionPolicy::NearQuota => tracing::warn!(
            tenant = %name, revision,
            "compacted automatically near the quota, keeping the last hour; the tenant's limit auto-compaction-seconds changes or disables this"
        ),
        Ok(_) => tracing::info!(tenant = %name, revision, "compacted automatically"),
        Err(ProposeError::Refused(Refusal::Compacted)) => {}
        Err(error) => {
            tracing::warn!(tenant = %name, revision, %error, "cannot compact automatically");
        }
    }
    result.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::RangeInclusive;

    /// A leader with a simulated clock. Its tenant is near its quota, at revision 100 + minute.
    struct Leader {
        history: RevisionHistory,
        started_at: Instant,
        compacted: i64,
    }

    impl Leader {
        fn new() -> Leader {
            Leader {
                history: RevisionHistory::default(),
                started_at: Instant::now(),
                compacted: -1,
            }
        }

        /// Returns the minute and the revision of each compaction.
        fn run(
            &mut self,
            policy: CompactionPolicy,
            minutes: RangeInclusive<u64>,
            change: fn(&mut TenantSample),
        ) -> Vec<(u64, i64)> {
            let mut compactions = Vec::new();
            for minute in minutes {
                let mut sample = TenantSample {
                    revision: 100 + minute as i64,
                    compacted: self.compacted,
                    is_near_quota: true,
                    forbids_compaction: false,
                    is_suspended: false,
                    at: self.started_at + Duration::from_secs(60 * minute),
                };
                change(&mut sample);
                if self.history.wants_sample(policy, sample.at)
                    && let Some(revision) = self.history.due_revision(policy, &sample)
                {
                    self.history.record_compaction(revision);
                    self.compacted = revision;
                    compactions.push((minute, revision));
                }
            }
            compactions
        }
    }

    const HOURLY: CompactionPolicy = CompactionPolicy::Periodic(HOUR);

    #[test]
    fn the_limit_precedes_the_flags_and_only_profile_strict_has_a_default() {
        let (off, flags) = (AutoCompaction::Off, AutoCompaction::Revision(5));
        for profile in [Profile::Strict, Profile::Etcd] {
            assert_eq!(
                CompactionPolicy::of(Some(3600), flags, profile),
                Some(HOURLY)
            );
            assert_eq!(CompactionPolicy::of(Some(0), flags, profile), None);
            assert_eq!(CompactionPolicy::of(Some(0), off, profile), None);
            assert_eq!(
                CompactionPolicy::of(None, flags, profile),
                Some(CompactionPolicy::Revision(5))
            );
        }
        assert_eq!(
            CompactionPolicy::of(None, off, Profile::Strict),
            Some(CompactionPolicy::NearQuota)
        );
        assert_eq!(CompactionPolicy::of(None, off, Profile::Etcd), None);
    }

    #[test]
    fn periodic_compaction_keeps_the_retention() {
        assert_eq!(HOURLY.interval(), Duration::from_secs(360));
        assert_eq!(
            Leader::new().run(HOURLY, 0..=120, |_| ()),
            [(60, 100), (120, 160)]
        );
    }

    #[test]
    fn revision_compaction_keeps_the_count() {
        let (mut leader, policy) = (Leader::new(), CompactionPolicy::Revision(10));
        assert_eq!(leader.run(policy, 0..=4, |s| s.revision = 10), []);
        assert_eq!(leader.run(policy, 5..=20, |s| s.revision = 15), [(5, 5)]);
    }

    #[test]
    fn a_longer_retention_takes_effect_at_once() {
        let (mut leader, longer) = (Leader::new(), CompactionPolicy::Periodic(2 * HOUR));
        assert_eq!(leader.run(HOURLY, 0..=90, |_| ()), [(60, 100)]);
        assert_eq!(leader.run(longer, 91..=150, |_| ()), [(150, 130)]);
    }

    #[test]
    fn only_a_tenant_near_its_quota_is_compacted_and_keeps_an_hour() {
        let (mut leader, policy) = (Leader::new(), CompactionPolicy::NearQuota);
        assert_eq!(leader.run(policy, 0..=179, |s| s.is_near_quota = false), []);
        assert_eq!(
            leader.run(policy, 180..=186, |_| ()),
            [(180, 220), (186, 226)]
        );
    }

    #[test]
    fn near_quota_compaction_waits_an_hour_after_a_client_compaction_or_restart() {
        let (mut leader, policy) = (Leader::new(), CompactionPolicy::NearQuota);
        assert_eq!(leader.run(policy, 0..=59, |_| ()), []);
        // A client compacts just before the hour is over.
        leader.compacted = 2;
        assert_eq!(leader.run(policy, 60..=120, |_| ()), [(120, 160)]);
        // The member restarts, and so loses its samples.
        leader.history = RevisionHistory::default();
        assert_eq!(leader.run(policy, 130..=190, |_| ()), [(190, 230)]);
    }

    #[test]
    fn near_quota_compaction_ignores_the_time_in_which_clients_cannot_compact() {
        let states: [fn(&mut TenantSample); 2] =
            [|s| s.forbids_compaction = true, |s| s.is_suspended = true];
        for state in states {
            let (mut leader, policy) = (Leader::new(), CompactionPolicy::NearQuota);
            assert_eq!(leader.run(policy, 0..=29, |_| ()), []);
            assert_eq!(leader.run(policy, 30..=119, state), []);
            assert_eq!(leader.run(policy, 120..=180, |_| ()), [(180, 220)]);
        }
    }

    #[test]
    fn no_setting_compacts_during_an_import() {
        for policy in [HOURLY, CompactionPolicy::Revision(10)] {
            assert_eq!(
                Leader::new().run(policy, 0..=180, |s| s.forbids_compaction = true),
                []
            );
        }
    }

    #[test]
    fn an_idle_tenant_costs_one_sample_and_at_most_one_compaction() {
        let mut leader = Leader::new();
        assert_eq!(leader.run(HOURLY, 0..=600, |s| s.revision = 7), [(60, 7)]);
        assert_eq!(leader.history.revisions.len(), 1);
        leader.history = RevisionHistory::default();
        assert_eq!(leader.run(HOURLY, 601..=900, |s| s.revision = 7), []);
    }
}
