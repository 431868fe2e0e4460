//! Decides whether this member is healthy, by comparing its measurements with the reports of its
//! peers.
//!
//! A fixed threshold would declare all members sick when they share a fault or are overloaded, and
//! no member would take clients. So a member is sick only if a majority of other voters does
//! better. For example, a member whose syncs took 400 ms in 6 of the last 10 rounds is degraded if
//! a majority reports delays below 400 / 4 = 100 ms.

use crate::health::window::DelayWindow;
use crate::health::{Cause, HealthReport, Sample, Verdict};
use crate::health::{
    DEGRADED_RATIO, QUIET_ROUNDS, RECOVERY_ROUNDS, REPORT_ROUNDS, VERDICT_ROUNDS, WINDOW_ROUNDS,
};
use std::collections::BTreeMap;
use std::time::Duration;

/// What a member knows about another one.
#[derive(Clone, Copy, Debug, Default)]
pub struct Peer {
    /// The member's ID.
    pub id: u64,
    /// The probes of the link to it.
    pub round_trip: Sample,
    /// Its last report, unless the link is down or has stalled.
    pub report: Option<HealthReport>,
    /// Nothing listens at its URLs. A silent member, in contrast, may serve behind a partition.
    pub is_gone: bool,
}

impl Peer {
    /// Drops `report` if no probe has returned for long.
    pub fn new(id: u64, round_trip: Sample, report: Option<HealthReport>, is_gone: bool) -> Peer {
        let report = report.filter(|_| round_trip.stalled_rounds < VERDICT_ROUNDS);
        Peer {
            id,
            round_trip,
            report,
            is_gone,
        }
    }

    /// Its report, unless that is too old to show a fault that has hit all members.
    fn recent_report(&self) -> Option<HealthReport> {
        self.report
            .filter(|_| self.round_trip.stalled_rounds < REPORT_ROUNDS)
    }
}

/// The measurements of one round.
#[derive(Clone, Debug, Default)]
pub struct Round {
    /// Syncs on the raft log's disk.
    pub log_disk: Sample,
    /// Whether that disk is full.
    pub is_log_full: bool,
    /// Syncs on the store's disk.
    pub store_disk: Sample,
    /// Linearizable reads.
    pub read: Sample,
    /// The index of the last applied entry.
    pub applied: u64,
    /// How late this member's own timers were. Overload delays its other measurements alike.
    pub scheduling: Sample,
    /// The other voters.
    pub voters: Vec<Peer>,
    /// Whether this member votes, too.
    pub is_voter: bool,
    /// Whether this member has begun to serve clients. Until then it is never declared sick.
    pub has_started: bool,
    /// The leader's ID; 0 for none.
    pub leader: u64,
}

impl Round {
    /// Whether a sync hangs, whatever the state of the other members is.
    pub fn has_hung_disk(&self) -> bool {
        self.log_disk.worst(self.store_disk).stalled_rounds >= VERDICT_ROUNDS
    }

    fn quorum(&self) -> usize {
        let voters = self.voters.len() + usize::from(self.is_voter);
        voters / 2 + 1
    }

    /// Whether the other voters with this property are a majority without this member.
    fn has_majority(&self, is_counted: impl Fn(&Peer) -> bool) -> bool {
        let running = self.voters.iter().filter(|peer| !peer.is_gone);
        running.filter(|peer| is_counted(peer)).count() >= self.quorum()
    }

    fn longest_stall(&self) -> u32 {
        self.read
            .worst(self.log_disk)
            .worst(self.store_disk)
            .stalled_rounds
    }

    fn cause_of_stall(&self) -> Cause {
        let hangs = |sample: Sample| sample.stalled_rounds >= REPORT_ROUNDS;
        let leader = self.voters.iter().find(|peer| peer.id == self.leader);
        if hangs(self.log_disk) || self.is_log_full {
            Cause::LogDisk
        } else if hangs(self.store_disk) {
            Cause::StoreDisk
        } else if self.leader == 0 {
            Cause::NoLeader
        } else if leader.is_some_and(|leader| hangs(leader.round_trip)) {
            Cause::Links
        } else {
            Cause::Behind
        }
    }
}

/// Keeps the recent measurements of this member, and computes its verdict after each round.
#[derive(Debug, Default)]
pub struct HealthEvaluator {
    min_delay: Duration,
    verdict: Verdict,
    log_disk: DelayWindow,
    store_disk: DelayWindow,
    scheduling: DelayWindow,
    links: BTreeMap<u64, DelayWindow>,
    applied: u64,
    /// The number of the current round. The following fields are round numbers, too.
    now: u64,
    /// The last round in which the applied index rose, and the link to the leader had not stalled.
    progressed_at: u64,
    /// Until this round, the report says that the member has stalled.
    stalled_until: u64,
    /// The end of the recovery period after the last fault.
    sick_until: u64,
    /// From this round on, the member is *quiet*: long enough without a fault to get the
    /// leadership.
    quiet_from: u64,
}

impl HealthEvaluator {
    /// Delays up to `min_delay` never make the member degraded.
    pub fn new(min_delay: Duration) -> HealthEvaluator {
        HealthEvaluator {
            min_delay,
            ..HealthEvaluator::default()
        }
    }

    /// Returns the verdict after this round, and the report for the peers.
    /// [`crate::health::TransferPolicy::count_round`] fills in the report's fields about
    /// leadership.
    pub fn evaluate(&mut self, round: &Round) -> (Verdict, HealthReport) {
        self.record(round);
        // After a fault, the member stays degraded for a while, but only if a majority can serve
        // without it. As in `current_fault`, a silent peer counts only while reads are stuck.
        let is_read_stuck = round.read.stalled_rounds > 0;
        let may_be_healthy = |peer: &Peer| peer.report.map_or(is_read_stuck, |it| !it.is_sick);
        let is_recovering = self.now < self.sick_until && round.has_majority(may_be_healthy);
        self.verdict = match (self.current_fault(round), self.verdict.cause()) {
            (Some(verdict), _) => {
                self.sick_until = self.round_after(RECOVERY_ROUNDS);
                verdict
            }
            (None, Some(cause)) if is_recovering => Verdict::Degraded(cause),
            (None, _) => Verdict::Healthy,
        };
        // A short hang of the log does not make the member sick. But raft's core gives up the
        // leadership for it, so the member must not count as quiet.
        if self.verdict.is_sick() || round.log_disk.stalled_rounds > 0 {
            self.quiet_from = self.round_after(QUIET_ROUNDS);
        }
        let delays = self.delays(round, REPORT_ROUNDS).map(|(_, delay)| delay);
        let delay = delays
            .into_iter()
            .fold(self.scheduling.nth_longest(REPORT_ROUNDS), Duration::max);
        let has_measured = self.now >= u64::from(WINDOW_ROUNDS);
        let report = HealthReport {
            delay_ms: has_measured.then_some(delay.as_millis() as u64),
            has_stalled: self.now < self.stalled_until,
            is_sick: self.verdict.is_sick(),
            is_quiet: has_measured && round.has_started && self.now >= self.quiet_from,
            ..HealthReport::default()
        };
        (self.verdict, report)
    }

    fn round_after(&self, rounds: u32) -> u64 {
        self.now + u64::from(rounds)
    }

    fn record(&mut self, round: &Round) {
        self.now += 1;
        let leader = round.voters.iter().find(|peer| peer.id == round.leader);
        let leader_responds =
            leader.is_none_or(|leader| leader.round_trip.stalled_rounds < VERDICT_ROUNDS);
        if std::mem::replace(&mut self.applied, round.applied) < round.applied && leader_responds {
            self.progressed_at = self.now;
        }
        self.log_disk.push(round.log_disk.longest);
        self.store_disk.push(round.store_disk.longest);
        self.scheduling.push(round.scheduling.longest);
        self.links
            .retain(|id, _| round.voters.iter().any(|peer| peer.id == *id));
        for peer in &round.voters {
            self.links
                .entry(peer.id)
                .or_default()
                .push(peer.round_trip.longest);
        }
        if round.longest_stall() >= REPORT_ROUNDS || !round.has_started {
            self.stalled_until = self.round_after(WINDOW_ROUNDS);
        }
    }

    /// For each cause, the delay that was reached or exceeded in `rounds` rounds of the window.
    fn delays(&self, round: &Round, rounds: u32) -> [(Cause, Duration); 3] {
        // The delay of the links is the time to reach the fastest quorum, which may include this
        // member.
        let mut links = Vec::from_iter(self.links.values().map(|link| link.nth_longest(rounds)));
        links.extend(round.is_voter.then_some(Duration::ZERO));
        links.sort_unstable();
        let to_majority = links.get(round.quorum() - 1).copied().unwrap_or_default();
        [
            (Cause::LogDisk, self.log_disk.nth_longest(rounds)),
            (Cause::StoreDisk, self.store_disk.nth_longest(rounds)),
            (Cause::Links, to_majority),
        ]
    }

    /// The verdict if the member has a fault now; `None` otherwise. Ignores the recovery period.
    fn current_fault(&self, round: &Round) -> Option<Verdict> {
        if !round.has_started {
            return None;
        }
        // A silent peer may serve behind a partition. One that responds, but has not reported yet,
        // does not count, because it may have the same fault.
        let may_serve = |peer: &Peer| {
            peer.report
                .map_or(peer.round_trip.stalled_rounds > 0, |it| !it.has_stalled)
        };
        // A member that still reads is part of a majority, so a silent peer serves no client. A
        // hung disk then counts only if the peers report that they serve.
        let serves = |peer: &Peer| peer.recent_report().is_some_and(|it| !it.has_stalled);
        // A read that only waits behind entries is overload, unless the member is catching up.
        let is_overloaded = self.now < self.progressed_at + u64::from(REPORT_ROUNDS)
            && !self.verdict.is_unavailable();
        let cannot_read = round.read.stalled_rounds >= VERDICT_ROUNDS && !is_overloaded;
        if (cannot_read && round.has_majority(may_serve))
            || (round.has_hung_disk() && round.has_majority(serves))
        {
            return Some(Verdict::Unavailable(round.cause_of_stall()));
        }
        // A bad link to the leader counts for this member only if the leader's other links are
        // good.
        let leader = round.voters.iter().find(|peer| peer.id == round.leader);
        let to_leader = leader.and_then(|leader| {
            let delay = self.links.get(&leader.id)?.nth_longest(VERDICT_ROUNDS);
            is_much_faster(leader, delay).then_some((Cause::Links, delay))
        });
        // Delays that this member's own late timers explain are overload, not a fault.
        let min_delay = self
            .min_delay
            .max(DEGRADED_RATIO * self.scheduling.nth_longest(REPORT_ROUNDS));
        let mut delays = self
            .delays(round, VERDICT_ROUNDS)
            .into_iter()
            .chain(to_leader);
        let (cause, _) = delays.find(|(_, delay)| {
            *delay > min_delay && round.has_majority(|peer| is_much_faster(peer, *delay))
        })?;
        Some(Verdict::Degraded(cause))
    }
}

/// Whether `peer` is healthy, and reports a delay below `delay / DEGRADED_RATIO`.
fn is_much_faster(peer: &Peer, delay: Duration) -> bool {
    let reported = peer
        .recent_report()
        .filter(|it| !it.is_sick)
        .and_then(|it| it.delay_ms);
    reported.is_some_and(|millis| Duration::from_millis(millis) < delay / DEGRADED_RATIO)
}
