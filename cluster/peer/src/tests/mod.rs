//! Members on loopback that communicate with each other and with misbehaving clients.

mod calls;
mod cost;
mod messages;
mod names;
mod refusals;
mod snapshots;

use super::dial::{Connection, KeepAlive as Pings};
use super::*;
use crate::metrics::PeerMetrics;
use bytes::Bytes;
use holdfast_certs::{MemberKey, PeerTls};
use holdfast_doubles::TestPeers;
use holdfast_proto::peer as pb;
use parking_lot::Mutex;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};
use tonic::Status;

/// Timeout for everything that must happen. It is generous, because debug builds may share two
/// cores with other processes.
const TIMEOUT: Duration = Duration::from_secs(20);

/// For this tenant, the request for a hash gets no response.
const UNRESPONSIVE_TENANT: u32 = 8;

/// An event that a handler received.
#[derive(Debug, PartialEq)]
enum HandlerEvent {
    Received(u64, Vec<Bytes>),
    /// The key of this member was learned.
    Met(u64),
    RefusedInbound(Option<u64>),
    Connected(u64),
    /// Messages to this member were lost.
    Lost(u64),
    /// The process of this member has ended.
    Gone(u64),
    Refused(u64, Refusal),
    SnapshotSent(u64, bool),
}

type Begin = dyn Fn(u64, Bytes) -> Result<Box<dyn SnapshotSink>, Status> + Send + Sync;
type Check = dyn Fn(&Hello) -> Result<KnownMember, Refusal> + Send + Sync;

/// Records all events, and responds as the test requires.
struct Recorder {
    events: Mutex<Sender<HandlerEvent>>,
    check: Mutex<Box<Check>>,
    begin: Mutex<Arc<Begin>>,
    /// A test locks it to delay messages.
    gate: Mutex<()>,
}

impl PeerHandler for Recorder {
    fn check(&self, hello: &Hello) -> Result<KnownMember, Refusal> {
        (self.check.lock())(hello)
    }

    fn receive(&self, from: u64, messages: Vec<Bytes>, _: bool) {
        drop(self.gate.lock());
        self.record(HandlerEvent::Received(from, messages));
    }

    fn on_key_learned(&self, member: u64, _: &str) {
        self.record(HandlerEvent::Met(member));
    }

    fn on_inbound_refused(&self, refused: &RefusedPeer<'_>) {
        self.record(HandlerEvent::RefusedInbound(refused.member));
    }

    fn on_connected(&self, peer: u64) {
        self.record(HandlerEvent::Connected(peer));
    }

    fn on_messages_lost(&self, peer: u64) {
        self.record(HandlerEvent::Lost(peer));
    }

    fn on_refused(&self, peer: u64, refusal: Refusal) {
        self.record(HandlerEvent::Refused(peer, refusal));
    }

    fn on_process_ended(&self, peer: u64) {
        self.record(HandlerEvent::Gone(peer));
    }

    fn store_state(&self) -> StoreState {
        StoreState::default()
    }

    fn on_snapshot_sent(&self, to: u64, ok: bool) {
        self.record(HandlerEvent::SnapshotSent(to, ok));
    }

    fn begin_snapshot(&self, from: u64, message: Bytes) -> Result<Box<dyn SnapshotSink>, Status> {
        let begin = self.begin.lock().clone();
        begin(from, message)
    }

    fn keep_alive(&self, from: u64, request: KeepAlive) -> ResponseFuture<'_, Vec<i64>> {
        Box::pin(async move {
            if request.tenant == 9 {
                return Err(Status::permission_denied("etcdserver: permission denied"));
            }
            let ttl = |lease: &i64| lease + i64::try_from(from).unwrap_or(0);
            Ok(request.leases.iter().map(ttl).collect())
        })
    }

    fn time_to_live(&self, _: u64, request: TimeToLive) -> ResponseFuture<'_, Option<LeaseTimes>> {
        Box::pin(async move {
            Ok((request.lease == 5).then_some(LeaseTimes {
                granted_secs: 60,
                remaining_secs: 42,
            }))
        })
    }

    fn change_members(&self, _: u64, request: ChangeMembers) -> ResponseFuture<'_, u64> {
        Box::pin(async move {
            assert_eq!(request.change, MembershipChange::Learner);
            Ok(request.member + request.command.len() as u64)
        })
    }

    fn verify(&self, _: u64) -> ResponseFuture<'_, Option<VerifiedTenants>> {
        Box::pin(async { Ok(None) })
    }

    fn hash(&self, _: u64, at: HashAt) -> ResponseFuture<'_, Hashes> {
        Box::pin(async move {
            if at.tenant == UNRESPONSIVE_TENANT {
                std::future::pending::<()>().await;
            }
            Ok(Hashes {
                hash: 7,
                hash_revision: at.revision,
                compact_revision: 3,
                auth_hash: 8,
                applied_index: 9,
            })
        })
    }

    fn describe(&self) -> Description {
        Description {
            cluster: 7,
            member: 1,
            name: "one".to_owned(),
            instance: 101,
            version: PeerVersion::default(),
            strict: true,
            leader: 1,
            members: vec![DescribedMember {
                id: 1,
                name: "one".to_owned(),
                peer_urls: vec!["http://10.0.0.1:2380".to_owned()],
                ..DescribedMember::default()
            }],
            ..Description::default()
        }
    }
}

impl Recorder {
    fn record(&self, event: HandlerEvent) {
        // The test may have ended, so ignore errors.
        let _ = self.events.lock().send(event);
    }
}

/// A member in a test.
struct Node {
    net: PeerNet,
    handler: Arc<Recorder>,
    events: Receiver<HandlerEvent>,
    metrics: PeerMetrics,
    address: SocketAddr,
    tls: bool,
    id: u64,
}

fn me(id: u64) -> LocalMember {
    LocalMember {
        begins_strict: None,
        cluster: 7,
        member: id,
        name: name(id).to_owned(),
        instance: 100 + id,
        version: PeerVersion {
            level: 1,
            text: "3.7.1".to_owned(),
        },
        key: key(id),
    }
}

fn key(id: u64) -> MemberKey {
    MemberKey::from_seed(&[id as u8; 32]).expect("a key")
}

fn name(id: u64) -> &'static str {
    match id {
        1 => "one",
        2 => "two",
        _ => "three",
    }
}

fn plain() -> Security {
    Security {
        tls: None,
        plaintext: true,
        resolver: Resolver::default(),
        dials_from: None,
    }
}

fn strict(peers: &TestPeers, name: &str) -> Security {
    let tls = PeerTls::load(peers.settings(name)).expect("certificates");
    Security {
        tls: Some(Arc::new(tls)),
        plaintext: false,
        resolver: Resolver::default(),
        dials_from: None,
    }
}

fn refuse_snapshots(_: u64, _: Bytes) -> Result<Box<dyn SnapshotSink>, Status> {
    Err(Status::unimplemented("no snapshots here"))
}

impl Node {
    /// Starts a member on any free port.
    fn new(me: LocalMember, security: Security) -> Node {
        Node::at("127.0.0.1:0".parse().expect("address"), me, security)
    }

    fn at(address: SocketAddr, me: LocalMember, security: Security) -> Node {
        let socket = TcpListener::bind(address).expect("a port");
        socket.set_nonblocking(true).expect("not blocking");
        let address = socket.local_addr().expect("address");
        let tls = security.tls.is_some();
        let (sender, events) = channel();
        let handler = Arc::new(Recorder {
            events: Mutex::new(sender),
            check: Mutex::new(Box::new(|hello| {
                Ok(KnownMember {
                    name: Some(name(hello.from).to_owned()),
                    key: Some(key(hello.from).public()),
                    ..KnownMember::default()
                })
            })),
            begin: Mutex::new(Arc::new(refuse_snapshots)),
            gate: Mutex::default(),
        });
        let metrics = PeerMetrics::detached();
        let id = me.member;
        let net = PeerNet::new(PeerOptions {
            me,
            security,
            read_timeout: Duration::from_secs(5),
            write_timeout: Duration::from_secs(5),
            late_after: Duration::from_secs(1),
            request_timeout: Duration::from_secs(7),
            metrics: metrics.clone(),
        })
        .expect("a net");
        let listener = PeerListener { socket, tls };
        net.run(vec![listener], handler.clone()).expect("a thread");
        Node {
            net,
            handler,
            events,
            metrics,
            address,
            tls,
            id,
        }
    }

    fn url(&self) -> String {
        let scheme = if self.tls { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }

    fn peer(&self) -> PeerAddress {
        PeerAddress {
            id: self.id,
            urls: vec![self.url()],
        }
    }

    /// Waits for an event for which `wanted` returns a value.
    fn wait<T>(&self, what: &str, mut wanted: impl FnMut(HandlerEvent) -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            match self.events.recv_timeout(left) {
                Ok(event) => {
                    if let Some(wanted) = wanted(event) {
                        return wanted;
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    panic!("member {} was never told: {what}", self.id)
                }
            }
        }
    }

    fn wait_for(&self, expected: &HandlerEvent) {
        self.wait(&format!("{expected:?}"), |event| {
            (event == *expected).then_some(())
        });
    }

    /// Waits for this number of messages from a member.
    fn received(&self, from: u64, count: usize) -> Vec<Bytes> {
        let mut all = Vec::new();
        self.wait(
            &format!("{count} messages of {from}"),
            |event| match event {
                HandlerEvent::Received(sender, messages) if sender == from => {
                    all.extend(messages);
                    (all.len() >= count).then_some(())
                }
                _ => None,
            },
        );
        all
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.net.stop();
    }
}

/// Two members that know each other.
fn pair(security: [Security; 2]) -> [Node; 2] {
    let [first, second] = security;
    let one = Node::new(me(1), first);
    let two = Node::new(me(2), second);
    one.net.set_members(&[two.peer()]);
    two.net.set_members(&[one.peer()]);
    one.wait_for(&HandlerEvent::Connected(2));
    two.wait_for(&HandlerEvent::Connected(1));
    [one, two]
}

/// Runs a client that is not a member. Its connections use a separate thread, so that the client
/// may block.
fn client<T>(client: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("runtime");
    runtime.block_on(async {
        tokio::time::timeout(TIMEOUT, client)
            .await
            .expect("the client ends")
    })
}

/// Connects as member 2 and proves its key.
async fn connect(node: &Node) -> Connection {
    let mut connection = Connection::open(&plain(), &node.url(), Some(Pings::within(TIMEOUT)))
        .await
        .expect("a connection");
    let proof = me(2).prove(node.id, connection.peer_identity.channel(), true);
    let response = connection.requests.call("Prove", &proof, |_| Ok(())).await;
    let response: pb::Proof = response.expect("its proof");
    assert_eq!(response.key, key(node.id).public()[..]);
    connection
}
