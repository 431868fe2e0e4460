//! Measures a repeated operation, such as a sync. An operation in progress counts too, because one
//! that hangs would otherwise never be measured.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// What a [`Stopwatch`] has seen in one round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sample {
    /// The longest operation, including the one in progress.
    pub longest: Duration,
    /// The whole rounds that the operation in progress has lasted.
    pub stalled_rounds: u32,
}

impl Sample {
    /// The worse values of both.
    #[must_use]
    pub fn worst(self, other: Sample) -> Sample {
        Sample {
            longest: self.longest.max(other.longest),
            stalled_rounds: self.stalled_rounds.max(other.stalled_rounds),
        }
    }
}

/// Times a repeated operation. One thread starts and stops the stopwatch, and another takes a
/// [`Sample`] in each round.
#[derive(Debug, Default)]
pub struct Stopwatch(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    started_at: Option<Instant>,
    sample: Sample,
}

impl Stopwatch {
    /// Times an operation from `at`, which may be in the future. Does nothing if an operation is in
    /// progress.
    pub fn start(&self, at: Instant) {
        self.0.lock().started_at.get_or_insert(at);
    }

    /// Ends the operation.
    pub fn stop(&self) {
        let mut state = self.0.lock();
        let took = state.started_at.take().map(|at| at.elapsed());
        state.sample = Sample {
            longest: state.sample.longest.max(took.unwrap_or_default()),
            stalled_rounds: 0,
        };
    }

    /// Ends a round.
    pub fn sample(&self) -> Sample {
        let mut state = self.0.lock();
        let mut sample = std::mem::take(&mut state.sample);
        if let Some(at) = state.started_at {
            sample.longest = sample.longest.max(at.elapsed());
            state.sample.stalled_rounds = sample.stalled_rounds.saturating_add(1);
        }
        sample
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_counts_before_it_ends() {
        let (watch, second) = (Stopwatch::default(), Duration::from_secs(1));
        watch.start(Instant::now().checked_sub(second).unwrap());
        watch.start(Instant::now());
        for rounds in 0..3 {
            let sample = watch.sample();
            assert!(sample.longest >= second && sample.stalled_rounds == rounds);
        }
        watch.stop();
        let last = watch.sample();
        assert!(last.longest >= second && last.stalled_rounds == 0);
        assert_eq!(watch.sample(), Sample::default());
    }
}
