//! Clients that write continuously and try the next member after a timeout.

use crate::{
    answer::Answer,
    error::BenchError,
    grpc::{CallError, Connection},
    server_process::failed,
    tls::Dialer,
};
use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use parking_lot::Mutex;
use std::{
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::MissedTickBehavior};

/// With [`CADENCE`], there is one write every 10 ms, which is the resolution of a measured gap.
pub(crate) const WRITERS: u32 = 50;

/// Request timeout, after which a client tries the next member.
pub(crate) const ATTEMPT: Duration = Duration::from_millis(500);

/// Interval between the writes of each client; the clients are evenly staggered. It equals the
/// request timeout, so that they stay staggered during an outage. Clients that write as fast as
/// possible would all time out at the same moments, and gaps would be measured in steps of half a
/// second.
const CADENCE: Duration = ATTEMPT;

/// Delay after a request that failed at once.
const PAUSE: Duration = Duration::from_millis(5);

/// An acknowledged write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Write {
    /// The start of the first attempt.
    pub(crate) begin: Instant,
    pub(crate) acknowledged: Instant,
}

/// All acknowledged writes, and the number of failed attempts.
#[derive(Default)]
pub(crate) struct Record {
    /// In the order of their acknowledgement.
    pub(crate) writes: Vec<Write>,
    pub(crate) failed: u64,
}

impl Record {
    /// The times of the acknowledgements, in order.
    pub(crate) fn acknowledged(&self) -> Vec<Instant> {
        self.writes.iter().map(|write| write.acknowledged).collect()
    }
}

/// The running clients, in a separate thread.
pub(crate) struct Writers {
    stop: watch::Sender<bool>,
    record: Arc<Mutex<Record>>,
    handle: JoinHandle<()>,
}

impl Writers {
    /// Starts the clients. Each has connections to all members; the first member differs between
    /// clients.
    pub(crate) fn start(dialers: &[Dialer]) -> Result<Self, BenchError> {
        let (stop, stopped) = watch::channel(false);
        let record = Arc::new(Mutex::new(Record::default()));
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed("start a runtime"))?;
        let writers: Vec<_> = (0..WRITERS)
            .map(|number| Writer {
                number,
                members: dialers
                    .iter()
                    .map(|dialer| (dialer.clone(), None))
                    .collect(),
                record: Arc::clone(&record),
                stopped: stopped.clone(),
            })
            .collect();
        let handle = thread::Builder::new()
            .name("writers".to_owned())
            .spawn(move || {
                runtime.block_on(async {
                    let writers = writers.into_iter().map(|writer| tokio::spawn(writer.run()));
                    for writer in writers.collect::<Vec<_>>() {
                        let _ = writer.await;
                    }
                });
            })
            .map_err(failed("start a thread"))?;
        Ok(Self {
            stop,
            record,
            handle,
        })
    }

    /// The times of the acknowledgements so far, in order.
    pub(crate) fn acknowledged(&self) -> Vec<Instant> {
        self.record.lock().acknowledged()
    }

    /// Stops all clients.
    pub(crate) fn stop(self) -> Record {
        self.stop.send_replace(true);
        // If the thread panicked, what it recorded is still valid.
        let _ = self.handle.join();
        std::mem::take(&mut *self.record.lock())
    }
}

struct Writer {
    number: u32,
    members: Vec<(Dialer, Option<Connection>)>,
    record: Arc<Mutex<Record>>,
    stopped: watch::Receiver<bool>,
}

impl Writer {
    async fn run(mut self) {
        let request = pb::PutRequest {
            key: Bytes::from(format!("/bench/failover/{}", self.number)),
            value: Bytes::from(vec![b'x'; 256]),
            ..Default::default()
        };
        for (dialer, slot) in &mut self.members {
            // A failed connection is opened again when this member is used next.
            *slot = Connection::open(dialer).await.ok();
        }
        let count = self.members.len().max(1);
        let mut at = usize::try_from(self.number).unwrap_or(0) % count;
        let mut turns = tokio::time::interval_at(
            (Instant::now() + CADENCE * self.number / WRITERS).into(),
            CADENCE,
        );
        // Skip writes that were due while a request was waiting.
        turns.set_missed_tick_behavior(MissedTickBehavior::Skip);
        loop {
            turns.tick().await;
            let begin = Instant::now();
            loop {
                if *self.stopped.borrow() {
                    return;
                }
                let Some(member) = self.members.get_mut(at) else {
                    return;
                };
                if attempt(member, &request).await {
                    break;
                }
                self.record.lock().failed += 1;
                at = (at + 1) % count;
            }
            let acknowledged = Instant::now();
            self.record.lock().writes.push(Write {
                begin,
                acknowledged,
            });
        }
    }
}

/// Sends one request to one member. Returns whether it was acknowledged in time.
async fn attempt(
    (dialer, slot): &mut (Dialer, Option<Connection>),
    request: &pb::PutRequest,
) -> bool {
    match tokio::time::timeout(ATTEMPT, put(dialer, slot, request)).await {
        Ok(Ok(())) => true,
        Ok(Err(error)) => {
            // After an error with a gRPC status, the connection is still usable.
            if !matches!(error, CallError::Status { .. }) {
                *slot = None;
            }
            tokio::time::sleep(PAUSE).await;
            false
        }
        Err(_) => false,
    }
}

async fn put(
    dialer: &Dialer,
    slot: &mut Option<Connection>,
    request: &pb::PutRequest,
) -> Result<(), CallError> {
    let connection = match slot {
        Some(connection) => connection,
        None => slot.insert(Connection::open(dialer).await?),
    };
    let rpc = connection.rpc("/etcdserverpb.KV/Put")?;
    let answer = connection.call(&rpc, request, Answer::scan).await?;
    if answer.revision == 0 {
        return Err(CallError::Wrong("a put returned no revision"));
    }
    Ok(())
}
