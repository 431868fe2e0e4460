//! The entry point of the audit log: start, stop, reload, and creation of plans and writers.

use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::{
    fmt, io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use crate::{
    AuditorConfig, Notice, Plan, Rules, SinkConfig, StartError, Stats, Subject, Writer,
    chain::NodeIdentity,
    collect::Collector,
    line,
    sink::{
        Disk, FileSink, FileSinkConfig, Notices, RealDisk, RetainingSink, Sink, SinkHandle,
        StreamSink, SyslogSink,
    },
    text,
};

/// The audit log of a node. Clones share one log. Dropping the last clone ends the log without a
/// stop line.
#[derive(Clone)]
pub struct Auditor(Arc<RunningAuditor>);

struct RunningAuditor {
    /// The configuration at startup. Reloaded rules, sinks and deadline are in the fields below.
    config: AuditorConfig,
    /// Fields that every line of this node contains, already rendered.
    fixed_fields: Vec<u8>,
    /// The rules in force; `None` without sinks, because nothing is recorded then.
    rules: ArcSwapOption<Rules>,
    /// See [`Auditor::generation`].
    generation: AtomicU64,
    collector: Arc<Collector>,
    /// The collector's thread; `None` after the stop.
    thread: Mutex<Option<JoinHandle<()>>>,
    notices: Notices,
    disk: Arc<dyn Disk>,
}

impl Auditor {
    /// Opens the sinks and starts the threads. Also returns notices for the operator.
    ///
    /// # Errors
    ///
    /// A file cannot be opened or continued, or a strict rule has no sink.
    pub fn start(config: AuditorConfig) -> Result<(Self, Vec<Notice>), StartError> {
        Self::start_on(config, Arc::new(RealDisk))
    }

    pub(crate) fn start_on(
        config: AuditorConfig,
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, Vec<Notice>), StartError> {
        let collector = Arc::new(Collector::new(
            config.writer_limit_bytes,
            config.deadline,
            config.fold_interval,
        ));
        let mut fixed_fields = br#","node":"#.to_vec();
        text::name(&mut fixed_fields, config.node.as_bytes());
        let inner = RunningAuditor {
            fixed_fields,
            rules: ArcSwapOption::new(active_rules(&config)),
            generation: AtomicU64::new(1),
            collector: Arc::clone(&collector),
            thread: Mutex::new(None),
            notices: Notices::default(),
            disk,
            config,
        };
        let config = &inner.config;
        validate_sinks(config)?;
        let mut sinks = Vec::new();
        for sink in &config.sinks {
            sinks.push(inner.open_sink(sink, config.deadline)?);
        }
        *collector.sinks.lock() = sinks;
        let rules = Some((1, config.rules.digest()));
        let mut fields = inner.fixed_fields.clone();
        if config.has_data {
            fields.extend_from_slice(br#","has_data":true"#);
        }
        let start_line = line::event("start", &fields, rules);
        collector.event_buffer.push_line(&start_line);
        let thread = thread::Builder::new()
            .name("hf-audit".to_owned())
            .spawn(move || collector.run())
            .map_err(StartError::Thread)?;
        *inner.thread.lock() = Some(thread);
        let notices = inner.notices.take();
        Ok((Self(Arc::new(inner)), notices))
    }

    /// Creates a writer. Each thread that serves requests should have its own.
    pub fn writer(&self) -> Writer {
        Writer::new(self.0.collector.add_buffer())
    }

    /// Determines what to record of a caller's requests for one RPC. `rpc` is the last part of the
    /// service name and the method name: `"KV/Put"`.
    pub fn plan(&self, subject: &Subject<'_>, rpc: &str) -> Plan {
        match &*self.0.rules.load() {
            Some(rules) => Plan::new(rules, &self.0.fixed_fields, subject, rpc),
            None => Plan::silent(),
        }
    }

    /// Generation of the rules. Each reload changes it, and plans of another generation are stale.
    pub fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::Acquire)
    }

    /// Replaces rules, sinks and deadline; all other settings stay as at startup. An unchanged sink
    /// continues without a gap (a syslog socket keeps its send timeout). New sinks are opened;
    /// removed sinks write their queue and close. Returns notices for the operator.
    ///
    /// # Errors
    ///
    /// The same as [`Auditor::start`], or auditing has stopped. After an error the old
    /// configuration stays in force.
    pub fn reload(&self, config: AuditorConfig) -> Result<Vec<Notice>, StartError> {
        self.0.reload(config)
    }

    /// Waits until every sink has written or dropped all earlier records. Returns false after the
    /// timeout. Does not wait for a sink whose write hangs.
    pub fn flush(&self, timeout: Duration) -> bool {
        wait_until_closed(
            &self.0.collector.wake_signal.flush(),
            Instant::now() + timeout,
        )
    }

    /// Records that the node stops, signs a last checkpoint, and ends the threads. Later records
    /// are lost. A sink that does not finish within `timeout` is abandoned.
    pub fn stop(&self, timeout: Duration) {
        self.0.stop(timeout);
    }

    /// Statistics for metrics.
    pub fn stats(&self) -> Stats {
        self.0.collector.stats()
    }

    /// New notices for the operator since the last call: sinks that fail, and sinks that recovered.
    pub fn notices(&self) -> Vec<Notice> {
        self.0.notices.take()
    }
}

impl RunningAuditor {
    fn open_sink(
        &self,
        config: &SinkConfig,
        deadline: Duration,
    ) -> Result<Arc<SinkHandle>, StartError> {
        let to_start_error = |source| StartError::Sink {
            sink: config.to_string(),
            source,
        };
        let sink: Box<dyn Sink> = match config {
            SinkConfig::File(file) => {
                let sink = FileSink::open(FileSinkConfig {
                    file: file.clone(),
                    identity: NodeIdentity {
                        version: self.config.version.clone(),
                        node: self.config.node.clone(),
                        cluster: self.config.cluster.clone(),
                        public: self.config.key.public(),
                    },
                    key: self.config.key.clone(),
                    checkpoint_every: self.config.checkpoint_every,
                    retry_after: self.config.retry_after,
                    has_room: self.config.has_room,
                    disk: Arc::clone(&self.disk),
                    notices: self.notices.clone(),
                });
                let sink = sink.map_err(to_start_error)?;
                match self.config.retention_period {
                    Some(period) => {
                        Box::new(RetainingSink::open(sink, period).map_err(to_start_error)?)
                    }
                    None => Box::new(sink),
                }
            }
            SinkConfig::Stdout => Box::new(StreamSink::stdout().map_err(to_start_error)?),
            SinkConfig::Syslog(target) => {
                Box::new(SyslogSink::new(target.clone(), &self.config.node, deadline))
            }
        };
        self.spawn_sink_thread(config.clone(), sink)
            .map_err(to_start_error)
    }

    fn spawn_sink_thread(
        &self,
        config: SinkConfig,
        sink: Box<dyn Sink>,
    ) -> io::Result<Arc<SinkHandle>> {
        SinkHandle::start(
            config,
            sink,
            self.config.sink_limit_bytes,
            self.config.retry_after,
            self.notices.clone(),
        )
    }

    fn reload(&self, config: AuditorConfig) -> Result<Vec<Notice>, StartError> {
        validate_sinks(&config)?;
        // Held during the whole reload, so that only one runs at a time.
        let thread = self.thread.lock();
        if thread.is_none() {
            return Err(StartError::Off);
        }
        let old_sinks = self.collector.sinks.lock().clone();
        let has_destination = |handle: &SinkHandle, sink_config: &SinkConfig| {
            let current = handle.config.lock();
            current.has_same_destination(sink_config)
        };
        // Keep each sink whose destination stays, and open the new ones. If one cannot be opened,
        // close those that this reload has opened.
        let mut sinks = Vec::new();
        let mut opened = Vec::new();
        for sink_config in &config.sinks {
            match old_sinks
                .iter()
                .find(|handle| has_destination(handle, sink_config))
            {
                Some(handle) => sinks.push(Arc::clone(handle)),
                None => match self.open_sink(sink_config, config.deadline) {
                    Ok(handle) => {
                        opened.push(Arc::clone(&handle));
                        sinks.push(handle);
                    }
                    Err(error) => {
                        for handle in opened {
                            drop(handle.close());
                        }
                        return Err(error);
                    }
                },
            }
        }
        // No step below can fail.
        for (handle, sink_config) in sinks.iter().zip(&config.sinks) {
            if *handle.config.lock() != *sink_config {
                handle.configure(sink_config.clone());
            }
        }
        *self.collector.deadline.lock() = config.deadline;
        let generation = self.generation.load(Ordering::Acquire) + 1;
        let line = line::event(
            "rules",
            &self.fixed_fields,
            Some((generation, config.rules.digest())),
        );
        self.collector.event_buffer.push_line(&line);
        self.rules.store(active_rules(&config));
        *self.collector.sinks.lock() = sinks.clone();
        // Close the old sinks only now: the collector may still be handing them a block.
        for handle in &old_sinks {
            if !sinks.iter().any(|kept| Arc::ptr_eq(kept, handle)) {
                drop(handle.close());
            }
        }
        self.generation.store(generation, Ordering::Release);
        drop(thread);
        Ok(self.notices.take())
    }

    fn stop(&self, timeout: Duration) {
        let Some(thread) = self.thread.lock().take() else {
            return;
        };
        let deadline = Instant::now() + timeout;
        self.collector.close();
        let line = line::event("stop", &self.fixed_fields, None);
        self.collector.event_buffer.push_line(&line);
        self.collector.event_buffer.close();
        // Wait until the sinks have released all records, then end the collector.
        wait_until_closed(&self.collector.wake_signal.flush(), deadline);
        self.collector.wake_signal.stop();
        // The collector never blocks, so this join is short.
        if thread.join().is_err() {
            self.notices.push(Notice::Failed {
                sink: "all".to_owned(),
                error: "the audit thread stopped unexpectedly".to_owned(),
            });
        }
        let sinks = std::mem::take(&mut *self.collector.sinks.lock());
        let closed: Vec<_> = sinks.iter().map(|sink| sink.close()).collect();
        for closed in closed {
            wait_until_closed(&closed, deadline);
        }
        // Keep the sinks: metrics can be read after the stop.
        *self.collector.sinks.lock() = sinks;
    }
}

#[cfg(test)]
impl Auditor {
    /// Adds a sink that cannot be configured, for tests.
    pub(crate) fn add_sink(&self, sink: Box<dyn Sink>) {
        let inner = &self.0;
        let handle = inner.spawn_sink_thread(SinkConfig::Stdout, sink).unwrap();
        inner.collector.sinks.lock().push(handle);
    }
}

impl Drop for RunningAuditor {
    fn drop(&mut self) {
        self.collector.close();
        self.collector.event_buffer.close();
        self.collector.wake_signal.stop();
        if let Some(thread) = self.thread.lock().take() {
            // The collector's last round hands over all remaining lines. A panic there has been
            // reported already.
            drop(thread.join());
        }
        for sink in self.collector.sinks.lock().iter() {
            drop(sink.close());
        }
    }
}

impl fmt::Debug for Auditor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Auditor").field(&self.stats()).finish()
    }
}

fn active_rules(config: &AuditorConfig) -> Option<Arc<Rules>> {
    (!config.sinks.is_empty()).then(|| Arc::new(config.rules.clone()))
}

fn validate_sinks(config: &AuditorConfig) -> Result<(), StartError> {
    if config.sinks.is_empty() && config.rules.has_strict() {
        return Err(StartError::StrictWithoutSink);
    }
    for (index, sink) in config.sinks.iter().enumerate() {
        if config.sinks[..index]
            .iter()
            .any(|other| other.has_same_destination(sink))
        {
            return Err(StartError::DuplicateSink(sink.to_string()));
        }
    }
    Ok(())
}

/// Waits until the sender is dropped; returns false after `deadline`.
fn wait_until_closed(receiver: &mpsc::Receiver<()>, deadline: Instant) -> bool {
    let timeout = deadline.saturating_duration_since(Instant::now());
    matches!(
        receiver.recv_timeout(timeout),
        Err(RecvTimeoutError::Disconnected)
    )
}
