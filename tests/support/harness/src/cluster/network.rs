//! Proxies between the members of a cluster, with fault injection.
//!
//! Each member advertises the port of a proxy, which forwards connections to the port on which the
//! member listens. [`super::dialer`] finds the member that opened a connection. So each direction
//! between two members can fail separately, also with TLS.

use super::dialer;
#[cfg(target_os = "linux")]
use super::timer::sleep_until;
use std::{
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};
#[cfg(not(target_os = "linux"))]
use tokio::time::sleep_until;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    runtime::Runtime,
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};

/// Read size. Small, so that a limited bandwidth is distributed evenly.
const CHUNK_BYTES: usize = 16 * 1024;
/// Buffered chunks per direction of a connection. If the buffer is full, the sender waits.
const BUFFERED_CHUNKS_MAX: usize = 256;
/// Linux's minimum, `TCP_RTO_MIN`.
const RETRANSMISSION_TIMEOUT: Duration = Duration::from_millis(200);

/// The faults in one direction between two members. The default has no faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// No data arrives. It is buffered and delivered when the fault ends, as with TCP
    /// retransmission.
    pub cut: bool,
    /// Existing and new connections are reset.
    pub refused: bool,
    /// Additional latency.
    pub delay: Duration,
    /// The bandwidth of each connection.
    pub bytes_per_second: Option<u64>,
    /// The share of chunks that arrive only after TCP's retransmission timeout. As with a lost
    /// packet, later data of the connection waits for them. Fast retransmit is not modelled.
    pub loss_percent: u32,
}

impl Link {
    /// The time that one chunk takes.
    fn draw_delay(&self) -> Duration {
        if self.loss_percent > 0 && rand::random_ratio(self.loss_percent, 100) {
            self.delay + RETRANSMISSION_TIMEOUT
        } else {
            self.delay
        }
    }
}

type Links = Vec<Vec<Link>>;

/// The proxies of all members. They stop on drop.
pub struct Network {
    shared: Arc<Shared>,
    _stop: oneshot::Sender<()>,
    runtime: tokio::runtime::Handle,
}

struct Shared {
    /// The faults by sender and receiver.
    links: watch::Sender<Links>,
    processes: Mutex<Vec<Option<u32>>>,
}

impl Network {
    /// A network without members.
    #[expect(clippy::new_without_default, reason = "it starts a thread")]
    pub fn new() -> Self {
        let shared = Arc::new(Shared {
            links: watch::Sender::default(),
            processes: Mutex::default(),
        });
        let runtime: Runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel();
        // In a separate thread, because the test's runtime may be blocked while a member starts.
        thread::spawn(move || {
            // An error means that the sender was dropped, which is the stop signal.
            runtime.block_on(async { drop(stopped.await) });
        });
        Self {
            shared,
            _stop: stop,
            runtime: handle,
        }
    }

    /// Adds a proxy for a member that listens on `target`. Returns the proxy's port.
    pub fn add(&self, target: u16) -> u16 {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
        listener.set_nonblocking(true).expect("a socket option");
        let port = listener.local_addr().expect("it is bound").port();
        let to = {
            let mut processes = self.shared.processes.lock().expect("no panic with it");
            processes.push(None);
            processes.len() - 1
        };
        self.change(|links| {
            for row in links.iter_mut() {
                row.push(Link::default());
            }
            links.push(vec![Link::default(); to + 1]);
        });
        let shared = self.shared.clone();
        self.runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).expect("a listener");
            while let Ok((stream, source)) = listener.accept().await {
                tokio::spawn(serve(shared.clone(), stream, source, port, to, target));
            }
        });
        port
    }

    /// Sets the current process id of a member.
    pub fn set_pid(&self, member: usize, id: Option<u32>) {
        self.shared.processes.lock().expect("no panic with it")[member] = id;
    }

    fn change(&self, change: impl FnOnce(&mut Links)) {
        self.shared.links.send_modify(change);
    }

    /// Sets the faults of one direction.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.change(|links| links[from][to] = link);
    }

    /// Changes some faults of one direction, and keeps the others.
    pub fn update(&self, from: usize, to: usize, update: impl FnOnce(&mut Link)) {
        self.change(|links| update(&mut links[from][to]));
    }

    /// Sets the faults in both directions between a member and all others.
    pub fn set_all_links(&self, member: usize, link: Link) {
        self.change(|links| {
            for other in (0..links.len()).filter(|other| *other != member) {
                links[member][other] = link;
                links[other][member] = link;
            }
        });
    }

    /// Drops all traffic between a member and all others.
    pub fn isolate(&self, member: usize) {
        let cut = Link {
            cut: true,
            ..Link::default()
        };
        self.set_all_links(member, cut);
    }

    /// Drops everything that is sent to a member.
    pub fn deafen(&self, member: usize) {
        self.change(|links| {
            for other in (0..links.len()).filter(|other| *other != member) {
                links[other][member].cut = true;
            }
        });
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.change(|links| {
            for row in links.iter_mut() {
                row.fill(Link::default());
            }
        });
    }
}

/// Forwards one connection to member `to`.
async fn serve(
    shared: Arc<Shared>,
    stream: TcpStream,
    source: SocketAddr,
    port: u16,
    to: usize,
    target: u16,
) {
    let Some(from) = find_source_member(&shared, source.port(), port).await else {
        return;
    };
    let mut links = shared.links.subscribe();
    let passes = links.wait_for(|links| !links[from][to].cut);
    if passes.await.is_err() {
        return;
    }
    let refused = |links: &Links| links[from][to].refused || links[to][from].refused;
    if refused(&links.borrow()) {
        reset(&stream);
        return;
    }
    let Ok(onward) = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await else {
        reset(&stream);
        return;
    };
    // Disable Nagle's algorithm, because small messages must not be delayed. If this fails, the
    // connection is broken and the first read reports it.
    let _ = stream.set_nodelay(true);
    let _ = onward.set_nodelay(true);
    let (near_read, near_write) = stream.into_split();
    let (far_read, far_write) = onward.into_split();
    let there = forward_direction(near_read, far_write, shared.links.subscribe(), from, to);
    let back = forward_direction(far_read, near_write, shared.links.subscribe(), to, from);
    let ending = links.wait_for(refused);
    tokio::select! {
        // An error in one direction closes the connection. After an end of stream, the other
        // direction continues.
        result = async { tokio::try_join!(there, back) } => drop(result),
        _ = ending => {}
    }
}

/// The member that opened a connection. Retries, because the process id of a new process is set a
/// moment after its start.
async fn find_source_member(shared: &Shared, source: u16, port: u16) -> Option<usize> {
    for _ in 0..20 {
        let processes = shared.processes.lock().expect("no panic with it").clone();
        // The search must not delay the other connections.
        let search = tokio::task::spawn_blocking(move || dialer::of(source, port, &processes));
        if let Some(found) = search.await.ok()? {
            return Some(found);
        }
        sleep(Duration::from_millis(10)).await;
    }
    None
}

/// Closes the connection with a reset instead of an end of stream.
fn reset(stream: &TcpStream) {
    // If this fails, the connection is still closed.
    let _ = stream.set_zero_linger();
}

/// Forwards one direction of a connection until it ends.
async fn forward_direction(
    mut reader: OwnedReadHalf,
    mut writer: OwnedWriteHalf,
    mut links: watch::Receiver<Links>,
    from: usize,
    to: usize,
) -> std::io::Result<()> {
    let (sender, mut pieces) = mpsc::channel::<(Instant, Vec<u8>)>(BUFFERED_CHUNKS_MAX);
    let delays = links.clone();
    let reading = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = reader.read(&mut buffer).await?;
            let chunk = buffer[..length].to_vec();
            let due = Instant::now() + delays.borrow()[from][to].draw_delay();
            // An empty chunk marks the end of the stream. It is delayed like any other chunk.
            if sender.send((due, chunk)).await.is_err() || length == 0 {
                return Ok(());
            }
        }
    };
    let writing = async move {
        while let Some((due, chunk)) = pieces.recv().await {
            sleep_until(due).await;
            if links.wait_for(|links| !links[from][to].cut).await.is_err() {
                break;
            }
            if chunk.is_empty() {
                break;
            }
            let rate = links.borrow()[from][to].bytes_per_second;
            if let Some(rate) = rate {
                let length = u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                let takes = Duration::from_micros(length * 1_000_000 / rate.max(1));
                // Wait for the transmission time, or until the bandwidth changes.
                let _ = timeout(
                    takes,
                    links.wait_for(|links| links[from][to].bytes_per_second != Some(rate)),
                )
                .await;
            }
            writer.write_all(&chunk).await?;
        }
        writer.shutdown().await
    };
    tokio::try_join!(reading, writing).map(|_| ())
}
