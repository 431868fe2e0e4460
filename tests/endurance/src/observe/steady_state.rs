//! Decides whether a member has reached a steady state under constant traffic.
//!
//! In the first third of the run, caches fill and dropped rows collect. The checks compare the
//! other two thirds. They use medians, because backups and compactions cause short peaks.

use super::samples::{Measure, SAMPLE_INTERVAL, Sample};
use anyhow::{Result, ensure};
use std::{ops::Range, time::Duration};

/// In a third of this, the clients write enough to start reclaiming and to cut the raft log.
pub(super) const DURATION_MIN: Duration = Duration::from_secs(3_600);

const STORE_SEGMENT_MIB: f64 = 8.0;
const LOG_SEGMENT_MIB: f64 = 32.0;

/// By how much a median may rise from one third to the next. The audit log is missing: it grows
/// until its files have 1.1 GiB, which takes longer than a run.
const GROWTH_MAX: [(Measure, f64); 5] = [
    (Measure::MemoryMib, 4.0),
    (Measure::OtherDescriptors, 8.0),
    // Clients choose a random member every few minutes.
    (Measure::Connections, 24.0),
    // Space is taken and freed in whole segments. The extra MiB is for the log's small files.
    (Measure::StoreMib, STORE_SEGMENT_MIB),
    (Measure::LogMib, LOG_SEGMENT_MIB + 1.0),
];

type Thirds = [Range<Duration>; 2];

/// Returns the figures of each check, as an error if the check has failed.
pub(super) fn check(samples: &[Sample], thirds: &Thirds) -> Vec<Result<String>> {
    let member = Comparison { samples, thirds };
    let mut results = Vec::from(GROWTH_MAX.map(|(measure, max)| member.is_flat(measure, max)));
    results.extend([
        member.falls(Measure::ReclaimableMib, STORE_SEGMENT_MIB),
        member.falls(Measure::LogInUseMib, LOG_SEGMENT_MIB / 2.0),
        member.reclaims_enough(),
        // A restart or a new store would hide a leak.
        member.is_constant(Measure::ProcessId),
        member.is_constant(Measure::SnapshotsInstalled),
    ]);
    results
}

struct Comparison<'a> {
    samples: &'a [Sample],
    thirds: &'a Thirds,
}

impl Comparison<'_> {
    fn values(&self, measure: Measure) -> Result<[Vec<f64>; 2]> {
        let [middle, last] = self.thirds.each_ref().map(|third| {
            let samples = self.samples.iter().filter(|it| third.contains(&it.at));
            let values = Vec::from_iter(samples.filter_map(|it| it.get(measure)));
            let covered = SAMPLE_INTERVAL * values.len() as u32;
            ensure!(
                covered > (third.end - third.start) / 2,
                "{measure:?} has too few samples"
            );
            Ok(values)
        });
        Ok([middle?, last?])
    }

    fn medians(&self, measure: Measure) -> Result<[f64; 2]> {
        Ok(self.values(measure)?.map(|mut values| {
            values.sort_by(f64::total_cmp);
            values[values.len() / 2]
        }))
    }

    fn is_flat(&self, measure: Measure, growth_max: f64) -> Result<String> {
        let [middle, last] = self.medians(measure)?;
        let text = format!("{measure:?} went from {middle:.1} to {last:.1}");
        ensure!(
            last - middle <= growth_max,
            "{text}, but may grow only by {growth_max}"
        );
        Ok(text)
    }

    /// An idle member is flat, too. So space must really have been freed in both thirds.
    fn falls(&self, measure: Measure, total_min: f64) -> Result<String> {
        let [middle, last]: [f64; 2] = self
            .values(measure)?
            .map(|values| values.windows(2).map(|it| (it[0] - it[1]).max(0.0)).sum());
        let text = format!("{measure:?} fell by a total of {middle:.1}, and then of {last:.1}");
        ensure!(
            middle.min(last) >= total_min,
            "{text}, but each must reach {total_min}"
        );
        Ok(text)
    }

    /// The limit of `docs/internals/storage.md`, and a replaced segment that awaits a checkpoint.
    fn reclaims_enough(&self) -> Result<String> {
        let [_, live] = self.medians(Measure::LiveMib)?;
        let [_, reclaimable] = self.medians(Measure::ReclaimableMib)?;
        let max = 0.4 * live + 16.0 + STORE_SEGMENT_MIB;
        let text = format!("ReclaimableMib is {reclaimable:.1} with {live:.1} MiB of live rows");
        ensure!(reclaimable <= max, "{text}, but may be only {max:.1}");
        Ok(text)
    }

    fn is_constant(&self, measure: Measure) -> Result<String> {
        let values = self.values(measure)?.concat();
        ensure!(
            values.iter().all(|it| *it == values[0]),
            "{measure:?} has changed"
        );
        Ok(format!("{measure:?} stayed {}", values[0]))
    }
}

#[cfg(test)]
mod tests {
    use super::{Measure::*, *};

    /// The failures of a steady member, of which one measure is replaced by a function of the
    /// minute.
    fn failures(measure: Measure, value: fn(f64) -> Option<f64>) -> Vec<String> {
        let samples = Vec::from_iter((0..360).map(|step| {
            let minute = f64::from(step) / 6.0;
            let constant = [
                ProcessId,
                SnapshotsInstalled,
                Connections,
                OtherDescriptors,
                LiveMib,
                LogMib,
            ];
            let mut sample = Sample {
                at: SAMPLE_INTERVAL * step,
                values: constant.map(|it| (it, 50.0)).into(),
            };
            let periodic = [MemoryMib, StoreMib, ReclaimableMib, LogInUseMib];
            sample
                .values
                .extend(periodic.map(|it| (it, minute % 5.0 * 8.0)));
            sample.values.remove(&measure);
            sample.values.extend(value(minute).map(|it| (measure, it)));
            sample
        }));
        let thirds = [1, 2].map(|it| DURATION_MIN * it / 3..DURATION_MIN * (it + 1) / 3);
        let errors = check(&samples, &thirds).into_iter().filter_map(Result::err);
        errors.map(|error| error.to_string()).collect()
    }

    #[track_caller]
    fn fails(measure: Measure, value: fn(f64) -> Option<f64>, expected: &str) {
        let found = failures(measure, value);
        assert!(
            matches!(&found[..], [one] if one.contains(expected)),
            "{found:?}"
        );
    }

    #[test]
    fn growth_in_the_first_third_and_a_short_peak_are_flat() {
        let memory = |minute: f64| {
            Some(if minute > 58.0 {
                500.0
            } else {
                minute.min(20.0)
            })
        };
        assert_eq!(failures(MemoryMib, memory), [""; 0]);
    }

    #[test]
    fn a_leak_is_not_flat() {
        fails(MemoryMib, |minute| Some(minute / 4.0), "may grow only");
        fails(
            OtherDescriptors,
            |minute| Some(minute / 2.0),
            "may grow only",
        );
        fails(StoreMib, |minute| Some(minute / 2.0), "may grow only");
        fails(LogMib, |minute| Some(minute * 2.0), "may grow only");
    }

    #[test]
    fn a_member_that_frees_too_little_is_not_steady() {
        fails(ReclaimableMib, |_| Some(1.0), "each must reach");
        fails(LogInUseMib, Some, "each must reach");
        fails(
            ReclaimableMib,
            |minute| Some(50.0 + minute % 5.0),
            "may be only",
        );
    }

    #[test]
    fn a_restart_or_missing_samples_prove_no_steady_state() {
        fails(
            ProcessId,
            |minute| Some((minute / 40.0).floor()),
            "has changed",
        );
        fails(
            MemoryMib,
            |minute| (minute < 45.0).then_some(1.0),
            "too few samples",
        );
    }
}
