//! The request loops from which attacks are built. They continue after refusals and disconnections.
//!
//! A *scaled* count is multiplied by `--scale`. The *build-up* is the time in which an attack grows
//! to its full size.

use super::settings::Scale;
use crate::{
    client::{
        dialer::Dialer,
        grpc::{CONNECTION_WINDOW, Connection, Status, frame},
        thread::ClientThread,
    },
    servers::Identity,
};
use anyhow::Result;
use bytes::Bytes;
use prost::Message;
use std::{
    cell::Cell,
    fmt::Display,
    net::Ipv4Addr,
    rc::Rc,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    task::{JoinSet, spawn_local},
    time::sleep,
};

/// Source addresses from 127.0.0.2 on. Together they may open more than `--max-connections`.
const SOURCE_ADDRESSES: usize = 16;

/// More handshakes at once would all progress slowly, and time out together.
const CONCURRENT_HANDSHAKES: usize = 64;

/// Pause after a transport error, which can occur again without any work of the server.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// HTTP/2's initial window (RFC 9113 §6.9.2).
const SMALLEST_WINDOW: u32 = 65_535;

/// Calls `start` on a new thread, where the loops that it starts run until the thread is stopped.
pub(super) fn spawn(start: impl FnOnce() + Send + 'static) -> Result<ClientThread<()>> {
    ClientThread::spawn(
        async || Ok(()),
        async move |(), stop| {
            start();
            let _ = stop.await;
        },
    )
}

/// What an attack has achieved so far.
#[derive(Default)]
pub(super) struct AttackCounters {
    pub(super) ok: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) first_refusal: OnceLock<String>,
    /// Whether the attack has reached the server.
    pub(super) has_started: AtomicBool,
    /// Whether the attack has yet to reach its full size.
    pub(super) is_building_up: AtomicBool,
    /// The number of connections that the attack has yet to open.
    unopened: AtomicU64,
}

impl AttackCounters {
    pub(super) fn has_full_size(&self) -> bool {
        !self.is_building_up.load(Relaxed) && self.unopened.load(Relaxed) == 0
    }
}

/// Starts loops on the current `LocalSet`. Clones share their counters.
#[derive(Clone)]
pub(super) struct Attacker {
    pub(super) scale: Scale,
    dialers: Rc<[Dialer]>,
    /// The HTTP/2 receive window of each connection, in bytes.
    window: u32,
    tally: Arc<AttackCounters>,
    sequence: Rc<Cell<usize>>,
    /// Successes and refusals until the build-up ends.
    build_up_left: Rc<Cell<usize>>,
    handshakes: Rc<Semaphore>,
}

impl Attacker {
    pub(super) fn new(identity: &Identity, scale: Scale, tally: Arc<AttackCounters>) -> Self {
        Self {
            scale,
            dialers: identity.dialers.as_slice().into(),
            window: CONNECTION_WINDOW,
            tally,
            sequence: Rc::default(),
            build_up_left: Rc::default(),
            handshakes: Rc::new(Semaphore::new(CONCURRENT_HANDSHAKES)),
        }
    }

    /// An attacker whose unread responses stay in the server.
    pub(super) fn with_small_window(&self) -> Self {
        Self {
            window: SMALLEST_WINDOW,
            ..self.clone()
        }
    }

    /// A number that no earlier call has returned.
    pub(super) fn next_number(&self) -> usize {
        self.sequence.replace(self.sequence.get() + 1)
    }

    /// Declares that the attack has its full size after `count` (scaled) successes and refusals.
    pub(super) fn build_up(&self, count: usize) {
        self.build_up_left.set(self.scale.of(count));
        self.set_building_up(true);
    }

    pub(super) fn set_building_up(&self, is_building_up: bool) {
        self.tally.is_building_up.store(is_building_up, Relaxed);
    }

    pub(super) fn is_building_up(&self) -> bool {
        self.tally.is_building_up.load(Relaxed)
    }

    pub(super) fn count_ok(&self) {
        self.tally.has_started.store(true, Relaxed);
        self.count(&self.tally.ok);
    }

    pub(super) fn count_refusal(&self, reason: &impl Display) {
        self.tally
            .first_refusal
            .get_or_init(|| format!("{reason:#}"));
        self.count(&self.tally.refused);
    }

    fn count(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Relaxed);
        let left = self.build_up_left.get();
        self.build_up_left.set(left.saturating_sub(1));
        if left == 1 {
            self.set_building_up(false);
        }
    }

    /// Repeats `step` in `loops` (scaled) loops, spread over the members and source addresses.
    /// Errors count as refusals.
    pub(super) fn repeat_dialing(
        &self,
        loops: usize,
        step: impl AsyncFn(&Self, &Dialer) -> Result<()> + 'static,
    ) {
        let step = Rc::new(step);
        for (number, dialer) in (0..self.scale.of(loops)).zip(self.dialers.iter().cycle()) {
            let host = 2 + (number % SOURCE_ADDRESSES) as u8;
            let dialer = dialer.with_source(Ipv4Addr::new(127, 0, 0, host));
            let (attacker, step) = (self.clone(), step.clone());
            spawn_local(async move {
                loop {
                    if let Err(error) = step(&attacker, &dialer).await {
                        attacker.count_refusal(&error);
                        sleep(RETRY_DELAY).await;
                    }
                }
            });
        }
    }

    /// Repeats `step` in `loops` loops that share `connections` connections. Both are scaled.
    /// Each result counts as a success or a refusal.
    pub(super) fn repeat(
        &self,
        connections: usize,
        loops: usize,
        step: impl AsyncFn(&Self, &mut Connection) -> Result<()> + 'static,
    ) {
        let loops_each = self.scale.of(loops).div_ceil(self.scale.of(connections));
        let step = Rc::new(step);
        let count = self.scale.of(connections) as u64;
        self.tally.unopened.fetch_add(count, Relaxed);
        self.repeat_dialing(connections, async move |attacker, dialer| {
            let permit = attacker.handshakes.acquire().await;
            let connection = Box::pin(Connection::open_with_window(dialer, attacker.window)).await;
            drop(permit);
            // A refused connection also counts as opened, because some attacks ask for more
            // connections than the server allows.
            let unopened = &attacker.tally.unopened;
            unopened.store(unopened.load(Relaxed).saturating_sub(1), Relaxed);
            let connection = connection?;
            attacker.tally.has_started.store(true, Relaxed);
            let mut loops = JoinSet::new();
            for _ in 0..loops_each {
                loops.spawn_local(
                    attacker
                        .clone()
                        .repeat_until_closed(connection.clone(), step.clone()),
                );
            }
            // A loop ends only when the connection is closed. `repeat_dialing` then reconnects.
            loops.join_next().await;
            Ok(())
        });
    }

    async fn repeat_until_closed(
        self,
        mut connection: Connection,
        step: Rc<impl AsyncFn(&Self, &mut Connection) -> Result<()>>,
    ) {
        loop {
            let Err(error) = step(&self, &mut connection).await else {
                self.count_ok();
                continue;
            };
            self.count_refusal(&error);
            if !error.is::<Status>() {
                sleep(RETRY_DELAY).await;
                if !connection.is_open().await {
                    return;
                }
            }
        }
    }

    /// Keeps copies of one request in flight.
    pub(super) fn flood(
        &self,
        connections: usize,
        in_flight: usize,
        path: &'static str,
        request: &impl Message,
    ) {
        let request = frame(request);
        self.flood_with(connections, in_flight, path, move |_| request.clone());
    }

    /// Keeps requests in flight that `request` makes from a sequence number.
    pub(super) fn flood_with(
        &self,
        connections: usize,
        in_flight: usize,
        path: &'static str,
        request: impl Fn(usize) -> Bytes + 'static,
    ) {
        self.repeat(connections, in_flight, async move |attacker, connection| {
            connection
                .execute(path, request(attacker.next_number()))
                .await
        });
    }
}
