//! Moves background threads to the class `SCHED_IDLE` for a while, and back.
//!
//! A thread with a higher niceness may keep its CPU for milliseconds after a request has arrived. A
//! *demoted* one gives way at once. But it starves if no CPU is ever idle, perhaps with a lock that
//! requests need. So a watchdog restores all threads as soon as one starves, and without the
//! permission to do that, no thread is demoted.

use crate::class::{Class, ThreadId, current_thread};
use crate::starvation::{ProgressMonitor, StarvationDetector};
use parking_lot::Mutex;
use std::cell::OnceCell;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::{self, JoinHandle, Thread};
use std::time::{Duration, Instant};
use std::{fs, io};

/// How often the watchdog looks while threads may be demoted, and while none may.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
const SLEEP_INTERVAL: Duration = Duration::from_millis(200);
/// How long no thread is demoted after one has starved.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
/// The backoff doubles if a thread starves again within this time after its end.
const RELAPSE_TIME: Duration = Duration::from_secs(2);

/// Whether threads may demote themselves.
static IS_PERMITTED: AtomicBool = AtomicBool::new(false);
/// Whether a thread that wants to should wake the watchdog.
static WANTS_WAKING: AtomicBool = AtomicBool::new(false);
static WATCHDOG: OnceLock<Thread> = OnceLock::new();
/// Threads that the watchdog does not know yet. No demoted thread takes this lock.
static NEW_THREADS: Mutex<Vec<Requester>> = Mutex::new(Vec::new());

thread_local! {
    static IS_DEMOTED: OnceCell<Arc<AtomicBool>> = const { OnceCell::new() };
}

/// Which threads may be demoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demote {
    /// None.
    Nothing,
    /// Those that ask for it with a [`Demotion`].
    OnRequest,
    /// Those, and the ones whose names the watchdog was given.
    AlsoNamed,
}

/// Demotes this thread on request, at most until this is dropped. Does nothing without a
/// [`DemotionWatchdog`].
///
/// The work must not poll tasks, which may start threads of a pool: these would inherit the idle class,
/// and nobody would restore them. It should hold locks that requests need only for microseconds.
#[derive(Debug)]
#[must_use]
pub struct Demotion {
    is_active: bool,
    stays_on_thread: PhantomData<*const ()>,
}

impl Demotion {
    /// Demotes this thread if that is wanted and permitted.
    pub fn begin(is_wanted: bool) -> Demotion {
        let mut demotion = Demotion {
            is_active: false,
            stays_on_thread: PhantomData,
        };
        demotion.set(is_wanted);
        demotion
    }

    /// Whether it was wanted and permitted when it was last set.
    pub fn is_active(&self) -> bool {
        self.is_active
    }

    /// Changes the wish. Long work calls this often, because the permission changes, too.
    pub fn set(&mut self, is_wanted: bool) {
        let is_active = is_wanted && IS_PERMITTED.load(SeqCst);
        if is_wanted
            && !is_active
            && WANTS_WAKING.swap(false, SeqCst)
            && let Some(watchdog) = WATCHDOG.get()
        {
            watchdog.unpark();
        }
        if is_active != self.is_active {
            self.is_active = is_active;
            // Fails only if the thread cannot be watched, and so is not demoted.
            let _ = IS_DEMOTED.with(|flag| change_own_class(flag, is_active));
        }
    }
}

impl Drop for Demotion {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// The flag is set whenever the thread may be in the idle class.
fn change_own_class(flag: &OnceCell<Arc<AtomicBool>>, to_idle: bool) -> io::Result<()> {
    match flag.get() {
        Some(flag) if to_idle => {
            flag.store(true, SeqCst);
            Class::Idle.assign(current_thread())
        }
        Some(flag) => (Class::Normal.assign(current_thread())).map(|()| flag.store(false, SeqCst)),
        None if to_idle => {
            let watched = Watched::open(current_thread())?;
            let is_demoted = Arc::downgrade(flag.get_or_init(Arc::default));
            NEW_THREADS.lock().push(Requester {
                watched,
                is_demoted,
            });
            change_own_class(flag, true)
        }
        None => Ok(()),
    }
}

struct Watched {
    thread: ThreadId,
    monitor: ProgressMonitor,
}

impl Watched {
    fn open(thread: ThreadId) -> io::Result<Watched> {
        ProgressMonitor::open(thread).map(|monitor| Watched { thread, monitor })
    }

    fn restore(&mut self) {
        // After its end, another process may have its number.
        if self.monitor.is_runnable().is_ok() {
            let _ = Class::Normal.assign(self.thread);
        }
        self.monitor.reset();
    }
}

/// A thread that has used a [`Demotion`].
struct Requester {
    watched: Watched,
    /// Ends with the thread.
    is_demoted: Weak<AtomicBool>,
}

impl Requester {
    fn is_demoted(&self) -> bool {
        (self.is_demoted.upgrade()).is_some_and(|flag| flag.load(SeqCst))
    }
}

/// The thread `hf-demotion`, which demotes and restores others until this is dropped. A process can
/// start only one.
pub struct DemotionWatchdog {
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DemotionWatchdog {
    /// `decide` is called up to 50 times a second, and must take no lock that a demoted thread may hold.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        names: &'static [&'static str],
        decide: impl Fn() -> Demote + Send + 'static,
    ) -> io::Result<DemotionWatchdog> {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let stop = is_stopped.clone();
        let run = move || match check_permission() {
            Ok(()) if WATCHDOG.set(thread::current()).is_ok() => watch(names, decide, &stop),
            Ok(()) => {}
            Err(error) => report_when_needed(&error, decide, &stop),
        };
        let thread = thread::Builder::new().name("hf-demotion".into());
        Ok(DemotionWatchdog {
            is_stopped,
            thread: Some(thread.spawn(run)?),
        })
    }
}

impl Drop for DemotionWatchdog {
    fn drop(&mut self) {
        self.is_stopped.store(true, SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // A panic aborts the process.
            let _ = thread.join();
        }
    }
}

/// Demotes and restores a thread that does nothing else.
fn check_permission() -> io::Result<()> {
    if Class::current() != Some(Class::Normal) {
        return Err(io::Error::other("the process is not in SCHED_OTHER"));
    }
    let (started, number) = std::sync::mpsc::channel();
    let (_end, ended) = std::sync::mpsc::channel::<()>();
    thread::Builder::new().spawn(move || {
        let _ = (started.send(current_thread()), ended.recv());
    })?;
    let thread = number.recv().map_err(io::Error::other)?;
    ProgressMonitor::open(thread)?;
    Class::Idle.assign(thread)?;
    Class::Normal.assign(thread)
}

fn report_when_needed(error: &io::Error, decide: impl Fn() -> Demote, is_stopped: &AtomicBool) {
    while cfg!(target_os = "linux") && !is_stopped.load(SeqCst) {
        if decide() != Demote::Nothing {
            tracing::info!(
                %error,
                "background work may delay requests by milliseconds: moving it to SCHED_IDLE and back needs an RLIMIT_NICE of 20"
            );
            return;
        }
        thread::park_timeout(SLEEP_INTERVAL);
    }
}

fn watch(names: &'static [&'static str], decide: impl Fn() -> Demote, is_stopped: &AtomicBool) {
    let mut threads = Threads {
        names,
        demoted: Demote::Nothing,
        named: Vec::new(),
        requesters: Vec::new(),
        detector: StarvationDetector::default(),
    };
    let mut backoff = Backoff::default();
    while !is_stopped.load(SeqCst) {
        let now = Instant::now();
        if threads.is_any_starving(now) {
            threads.demote(Demote::Nothing);
            let seconds = backoff.begin(now).as_secs_f64();
            tracing::debug!(
                seconds,
                "no idle CPU time: background work keeps its priority"
            );
        }
        // After the check, because it may wait for the allocator.
        threads.update_requesters();
        let is_backing_off = backoff.lasts(now);
        threads.demote(match is_backing_off {
            true => Demote::Nothing,
            false => decide(),
        });
        let is_watching = threads.demoted != Demote::Nothing;
        WANTS_WAKING.store(!is_watching && !is_backing_off, SeqCst);
        thread::park_timeout(match is_watching {
            true => CHECK_INTERVAL,
            false => SLEEP_INTERVAL,
        });
    }
    threads.update_requesters();
    threads.demote(Demote::Nothing);
}

/// When a thread last starved, and how long none is demoted after that.
#[derive(Default)]
struct Backoff(Option<(Instant, Duration)>);

impl Backoff {
    fn begin(&mut self, now: Instant) -> Duration {
        let length = match self.0 {
            Some((at, length)) if now < at + length + RELAPSE_TIME => (2 * length).min(BACKOFF_MAX),
            _ => BACKOFF_MIN,
        };
        self.0 = Some((now, length));
        length
    }

    fn lasts(&self, now: Instant) -> bool {
        self.0.is_some_and(|(at, length)| now < at + length)
    }
}

struct Threads {
    names: &'static [&'static str],
    demoted: Demote,
    /// The named threads, while they are demoted.
    named: Vec<Watched>,
    requesters: Vec<Requester>,
    detector: StarvationDetector,
}

impl Threads {
    /// A named thread that has ended counts, too: its successor may have inherited the idle class.
    fn is_any_starving(&mut self, now: Instant) -> bool {
        let (mut has_ended, is_watching) = (false, self.demoted != Demote::Nothing);
        let named = self.named.iter_mut().filter_map(|named| {
            let progress = named.monitor.sample(now);
            has_ended |= progress.is_err();
            progress.ok()?
        });
        let requesters = self.requesters.iter_mut().filter_map(|requester| {
            if !(is_watching && requester.is_demoted()) {
                requester.watched.monitor.reset();
                return None;
            }
            requester.watched.monitor.sample(now).ok()?
        });
        self.detector.is_starving(now, named.chain(requesters)) || has_ended
    }

    fn update_requesters(&mut self) {
        self.requesters.append(&mut NEW_THREADS.lock());
        self.requesters
            .retain(|requester| requester.is_demoted.strong_count() > 0);
    }

    fn demote(&mut self, wanted: Demote) {
        IS_PERMITTED.store(wanted != Demote::Nothing, SeqCst);
        if wanted == Demote::Nothing {
            // At each call, because a thread may demote itself just after the permission has ended.
            let demoted = self.requesters.iter_mut().filter(|r| r.is_demoted());
            demoted.for_each(|requester| requester.watched.restore());
        }
        if wanted == std::mem::replace(&mut self.demoted, wanted) {
            return;
        }
        // These first: the search allocates memory, and a starving thread may hold the allocator's lock.
        self.named.drain(..).for_each(|mut named| named.restore());
        let found = threads_named(self.names).filter_map(|thread| Watched::open(thread).ok());
        if wanted == Demote::AlsoNamed {
            self.named.extend(found);
            self.named
                .retain(|named| Class::Idle.assign(named.thread).is_ok());
        } else {
            found.for_each(|mut named| named.restore());
        }
    }
}

/// Libraries do not tell which threads they have started.
fn threads_named(names: &[&str]) -> impl Iterator<Item = ThreadId> {
    let entries = fs::read_dir("/proc/self/task").into_iter().flatten();
    entries.flatten().filter_map(|entry| {
        let name = fs::read_to_string(entry.path().join("comm")).ok()?;
        let thread = entry.file_name().to_str()?.parse().ok();
        thread.filter(|_| names.contains(&name.trim_end()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_grows_only_while_threads_keep_starving() {
        let (mut backoff, mut now) = (Backoff::default(), Instant::now());
        let mut next = |after: Duration| {
            let length = backoff.begin(now);
            assert!(backoff.lasts(now + length / 2) && !backoff.lasts(now + length));
            now += length + after;
            length
        };
        let lengths = [RELAPSE_TIME / 2; 10].map(&mut next);
        assert_eq!(lengths[..3], [1, 2, 4].map(|factor| factor * BACKOFF_MIN));
        assert_eq!([RELAPSE_TIME; 2].map(next), [BACKOFF_MAX, BACKOFF_MIN]);
    }
}
