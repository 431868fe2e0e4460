//! Finds out whether threads want a CPU and get none.

use crate::class::ThreadId;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

/// How long a runnable thread may get no CPU at all. This limits the wait for a lock that it holds.
const STANDSTILL_MAX: Duration = Duration::from_millis(60);
/// Runnable threads must together get a tenth of a CPU in this time. Not each of them: they also
/// compete with each other.
const PERIOD: Duration = Duration::from_millis(500);
const CPU_TIME_MIN: Duration = Duration::from_millis(50);

/// The progress of a thread that was runnable in two consecutive samples.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    /// Its CPU time between them.
    cpu_time: Duration,
    /// For how long it has had none.
    standstill: Duration,
}

/// Samples one thread of this process. Its files stay open, so that this needs neither memory nor a
/// free file descriptor.
pub(crate) struct ProgressMonitor {
    stat: File,
    schedstat: File,
    /// Its CPU time, and since when it has had that, if it was runnable in the last sample.
    last: Option<(Duration, Instant)>,
}

impl ProgressMonitor {
    pub(crate) fn open(thread: ThreadId) -> io::Result<ProgressMonitor> {
        let open = |name| File::open(format!("/proc/self/task/{thread}/{name}"));
        Ok(ProgressMonitor {
            stat: open("stat")?,
            schedstat: open("schedstat")?,
            last: None,
        })
    }

    /// Fails if the thread has ended.
    pub(crate) fn sample(&mut self, now: Instant) -> io::Result<Option<Progress>> {
        let last = self.last.take();
        if !self.is_runnable()? {
            return Ok(None);
        }
        let cpu_time = self.cpu_time()?;
        let unchanged = last.filter(|(before, _)| *before == cpu_time);
        let since = unchanged.map_or(now, |(_, since)| since);
        self.last = Some((cpu_time, since));
        Ok(last.map(|(before, _)| Progress {
            cpu_time: cpu_time.saturating_sub(before),
            standstill: now.saturating_duration_since(since),
        }))
    }

    /// Forgets the last sample.
    pub(crate) fn reset(&mut self) {
        self.last = None;
    }

    /// Fails if the thread has ended.
    pub(crate) fn is_runnable(&self) -> io::Result<bool> {
        // proc_pid_stat(5): the state follows the name, which is in parentheses and has up to 15 bytes.
        let mut buffer = [0; 48];
        let length = self.stat.read_at(&mut buffer, 0)?;
        let after_name = buffer[..length].rsplit(|byte| *byte == b')').next();
        Ok(after_name.is_some_and(|fields| fields.starts_with(b" R")))
    }

    /// The first number of the file is in nanoseconds.
    fn cpu_time(&self) -> io::Result<Duration> {
        let mut buffer = [0; 24];
        let length = self.schedstat.read_at(&mut buffer, 0)?;
        let text = str::from_utf8(&buffer[..length]).unwrap_or_default();
        let nanos = text.split(' ').next().and_then(|word| word.parse().ok());
        nanos
            .map(Duration::from_nanos)
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    }
}

/// Judges the progress of a group of threads.
#[derive(Default)]
pub(crate) struct StarvationDetector {
    /// Since when one of them has always been runnable, and their CPU time since then.
    period: Option<(Instant, Duration)>,
}

impl StarvationDetector {
    /// Takes the progress of all threads since the last call.
    pub(crate) fn is_starving(
        &mut self,
        now: Instant,
        threads: impl Iterator<Item = Progress>,
    ) -> bool {
        let period = self.period.take();
        let Some(all) = threads.reduce(|a, b| Progress {
            cpu_time: a.cpu_time + b.cpu_time,
            standstill: a.standstill.max(b.standstill),
        }) else {
            return false;
        };
        let (begun, cpu_time) = match period {
            Some((begun, before)) if before + all.cpu_time < CPU_TIME_MIN => {
                (begun, before + all.cpu_time)
            }
            _ => (now, Duration::ZERO),
        };
        self.period = Some((begun, cpu_time));
        all.standstill >= STANDSTILL_MAX || now >= begun + PERIOD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After how many milliseconds threads starve. `percents` gets the time of a sample, and returns
    /// the share of a CPU of each runnable thread. One without any has never had any.
    fn starve_after(percents: impl Fn(u64) -> Vec<u64>) -> Option<u64> {
        let (mut detector, begun) = (StarvationDetector::default(), Instant::now());
        (0..10_000).step_by(20).find(|millis| {
            let passed = Duration::from_millis(*millis);
            let threads = percents(*millis).into_iter().map(|percent| Progress {
                cpu_time: Duration::from_micros(200 * percent),
                standstill: passed * u32::from(percent == 0),
            });
            detector.is_starving(begun + passed, threads)
        })
    }

    #[test]
    fn threads_starve_with_less_than_a_tenth_of_a_cpu_together() {
        assert_eq!(starve_after(|_| vec![4, 5]), Some(500));
        assert_eq!(starve_after(|_| vec![4, 5, 2]), None);
    }

    #[test]
    fn a_thread_without_any_cpu_starves_whatever_the_others_get() {
        assert_eq!(starve_after(|_| vec![100, 0]), Some(60));
    }

    #[test]
    fn a_thread_that_sleeps_does_not_starve() {
        assert_eq!(
            starve_after(|now| vec![1; (now % 400).min(1) as usize]),
            None
        );
    }
}
