//! A client of the peer port that can send any certificate and any data.

use bytes::{Bytes, BytesMut};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use holdfast_certs::{
    ChannelBinding, ClientTls, ClientTlsSettings, Issued, LeafRequest, MemberKey, MemberStatement,
};
use holdfast_harness::security::{Dial, dial::Io, sample};
use holdfast_harness::{
    PATIENCE, Raw,
    cluster::{Cluster, ClusterOptions},
    eventually, soon,
    wire::{get, put},
};
use holdfast_proto::peer as pb;
use http::{HeaderMap, Request};
use prost::Message;
use std::{
    path::PathBuf,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

/// A cluster of three with profile `strict` and peer certificates, and the information that an
/// attacker needs.
pub(crate) struct Target {
    pub(crate) cluster: Cluster,
    pub(crate) cluster_id: u64,
    /// The member ids, by member index.
    pub(crate) ids: Vec<u64>,
    /// The random number of each member's data directory, by member index.
    pub(crate) instances: Vec<u64>,
    folder: tempfile::TempDir,
    /// Number of certificates written to `folder`, which makes their file names unique.
    written: AtomicUsize,
}

/// The result of a call.
#[derive(Debug)]
pub(crate) struct PeerResponse {
    /// The gRPC status code.
    pub(crate) code: u32,
    #[expect(dead_code, reason = "part of the report of a failure")]
    pub(crate) text: String,
    /// The reason of the refusal, as one word.
    pub(crate) refusal: Option<String>,
    pub(crate) body: Bytes,
}

impl PeerResponse {
    /// Decodes the only message of the response.
    pub(crate) fn message<T: Message + Default>(&self) -> T {
        assert_eq!(self.code, 0, "{self:?}");
        T::decode(self.body.slice(5..)).unwrap()
    }
}

/// Encodes a message with the gRPC prefix.
pub(crate) fn frame(message: &impl Message) -> Vec<u8> {
    framed(&message.encode_to_vec())
}

/// Adds the gRPC prefix to encoded bytes.
pub(crate) fn framed(bytes: &[u8]) -> Vec<u8> {
    let length = u32::try_from(bytes.len()).unwrap();
    [&[0], &length.to_be_bytes()[..], bytes].concat()
}

/// A connection to a peer port.
pub(crate) struct PeerConnection {
    send: SendRequest<Bytes>,
    /// Identifies the TLS session. A proof signs it, so that the proof is useless on another
    /// connection.
    channel: ChannelBinding,
}

/// An open call.
pub(crate) struct PeerCall {
    send: SendStream<Bytes>,
    /// Present until the response headers arrive. Then `head` has them, and `received` the body.
    response: Option<ResponseFuture>,
    received: Option<RecvStream>,
    head: HeaderMap,
}

impl PeerConnection {
    pub(crate) async fn open(dial: &Dial) -> Result<PeerConnection, String> {
        let io = dial.open().await?;
        let channel = match &io {
            Io::Plain(_) => ChannelBinding::PLAINTEXT,
            Io::Tls(stream) => ChannelBinding::of_client(stream).unwrap(),
        };
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(16 << 20);
        let (send, connection) = builder
            .handshake(io)
            .await
            .map_err(|error| error.to_string())?;
        tokio::spawn(async move {
            // Errors of the connection are reported by its calls.
            let _ = connection.await;
        });
        Ok(PeerConnection { send, channel })
    }

    /// Proves possession of a key to the member named in the Hello.
    pub(crate) async fn prove(&mut self, hello: &pb::Hello, key: &MemberKey) -> PeerResponse {
        let statement = MemberStatement {
            channel: self.channel,
            is_dialler: true,
            cluster: hello.cluster_id,
            member: hello.from_member,
        };
        let proof = pb::Proof {
            hello: Some(hello.clone()),
            key: key.public().to_vec().into(),
            signature: key.sign(&statement).into(),
        };
        self.unary("Prove", &proof).await
    }

    /// Starts a call.
    pub(crate) async fn begin(&mut self, method: &str) -> Result<PeerCall, String> {
        let request = Request::post(format!("https://peer/holdfast.peer.v1.Peer/{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .unwrap();
        let text = |error: h2::Error| error.to_string();
        let mut ready = self.send.clone().ready().await.map_err(text)?;
        let (response, send) = ready.send_request(request, false).map_err(text)?;
        Ok(PeerCall {
            send,
            response: Some(response),
            received: None,
            head: HeaderMap::new(),
        })
    }

    /// Sends a complete request and waits for the result.
    pub(crate) async fn call(
        &mut self,
        method: &str,
        body: Vec<u8>,
    ) -> Result<PeerResponse, String> {
        let mut call = self.begin(method).await?;
        // The call may be rejected before everything is sent.
        let _ = call.send_bytes(body).await;
        let _ = call.send.send_data(Bytes::new(), true);
        soon("the end of a call", call.end()).await
    }

    /// Sends a request with one message.
    pub(crate) async fn unary(&mut self, method: &str, message: &impl Message) -> PeerResponse {
        self.call(method, frame(message)).await.unwrap()
    }
}

impl PeerCall {
    /// Sends bytes as fast as flow control allows.
    pub(crate) async fn send_bytes(&mut self, bytes: impl Into<Bytes>) -> Result<(), String> {
        let mut bytes = bytes.into();
        while !bytes.is_empty() {
            self.send.reserve_capacity(bytes.len());
            let room = std::future::poll_fn(|context| self.send.poll_capacity(context));
            let room = match tokio::time::timeout(PATIENCE, room).await {
                Ok(Some(Ok(room))) => room,
                Ok(Some(Err(error))) => return Err(error.to_string()),
                Ok(None) => return Err("the stream has ended".to_owned()),
                Err(_) => return Err("nothing is taken".to_owned()),
            };
            let piece = bytes.split_to(room.min(bytes.len()));
            let sent = self.send.send_data(piece, false);
            sent.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    /// Sends a message.
    pub(crate) async fn send_message(&mut self, message: &impl Message) -> Result<(), String> {
        self.send_bytes(frame(message)).await
    }

    /// The next bytes of the response; `None` at its end.
    pub(crate) async fn receive(&mut self) -> Result<Option<Bytes>, String> {
        if let Some(result) = self.response.take() {
            let response = result.await.map_err(|error| error.to_string())?;
            let (parts, body) = response.into_parts();
            self.head = parts.headers;
            self.received = Some(body);
        }
        let Some(body) = &mut self.received else {
            return Ok(None);
        };
        match body.data().await {
            Some(Ok(bytes)) => {
                let _ = body.flow_control().release_capacity(bytes.len());
                Ok(Some(bytes))
            }
            Some(Err(error)) => Err(error.to_string()),
            None => Ok(None),
        }
    }

    /// Waits for the end of the call.
    pub(crate) async fn end(&mut self) -> Result<PeerResponse, String> {
        let mut body = BytesMut::new();
        while let Some(bytes) = self.receive().await? {
            body.extend_from_slice(&bytes);
        }
        let trailers = match &mut self.received {
            Some(received) => received
                .trailers()
                .await
                .map_err(|error| error.to_string())?,
            None => None,
        };
        // A call that fails at once has its status in the headers, and no trailers.
        let headers = trailers.as_ref().unwrap_or(&self.head);
        let field = |name: &str| Some(headers.get(name)?.to_str().ok()?.to_owned());
        Ok(PeerResponse {
            code: field("grpc-status")
                .and_then(|code| code.parse().ok())
                .ok_or("no status")?,
            text: field("grpc-message").unwrap_or_default(),
            refusal: field("holdfast-refusal"),
            body: body.freeze(),
        })
    }
}

impl Target {
    /// A cluster with a stable leader, even on a busy machine.
    pub(crate) async fn start() -> Target {
        Self::with(ClusterOptions::new().steady()).await
    }

    /// Starts the cluster, and asks each running member for its id and instance.
    pub(crate) async fn with(options: ClusterOptions) -> Target {
        // Forged messages refer to the end of the log, which must not move meanwhile.
        let cluster = Cluster::start(3, options.idle_neighbour());
        cluster.wait_healthy().await;
        let mut target = Target {
            cluster,
            cluster_id: 0,
            ids: Vec::new(),
            instances: Vec::new(),
            folder: tempfile::tempdir().unwrap(),
            written: AtomicUsize::new(0),
        };
        for index in target.cluster.running() {
            let own = target.member_certificate(index);
            let described = eventually(PATIENCE, "all are published", async || {
                let mut connection = target.connect(index, &own).await.ok()?;
                let request = pb::DescribeRequest {
                    protocol: 2,
                    about: 0,
                };
                let described: pb::DescribeResponse =
                    connection.unary("Describe", &request).await.message();
                let published = described.members.iter();
                let published = published.filter(|member| member.instance != 0).count();
                (published == target.cluster.running().len()).then_some(described)
            });
            let described = described.await;
            target.cluster_id = described.cluster_id;
            target.ids.push(described.member_id);
            target.instances.push(described.instance);
        }
        target
    }

    /// A certificate of the peer CA that names a member, as an attacker would have after stealing
    /// it.
    pub(crate) fn member_certificate(&self, index: usize) -> Issued {
        self.cluster.certificates().peer(&format!("m{index}"))
    }

    /// Issues a certificate of the peer CA.
    pub(crate) fn certificate(&self, request: &LeafRequest) -> Issued {
        self.cluster.certificates().peers().issue(request).unwrap()
    }

    /// Writes a certificate and its key to files.
    pub(crate) fn write(&self, shown: &Issued) -> (PathBuf, PathBuf) {
        let name = format!("shown-{}", self.written.fetch_add(1, Ordering::Relaxed));
        shown.write(self.folder.path(), &name).unwrap();
        let file = |kind: &str| self.folder.path().join(format!("{name}.{kind}"));
        (file("crt"), file("key"))
    }

    fn tls(&self, ca: PathBuf, shown: Option<&Issued>, alpn: &str) -> ClientTls {
        let mut settings = ClientTlsSettings {
            ca_file: Some(ca),
            alpn: vec![alpn.to_owned()],
            ..ClientTlsSettings::default()
        };
        if let Some(shown) = shown {
            let (certificate, key) = self.write(shown);
            settings.cert_file = Some(certificate);
            settings.key_file = Some(key);
        }
        ClientTls::load(&settings).unwrap()
    }

    /// The settings to connect to a member's peer port with the client certificate `shown`.
    pub(crate) fn dial(&self, index: usize, shown: Option<&Issued>) -> Dial {
        let ca = self.cluster.certificates().peer_ca_file();
        let port = self.cluster.member(index).peer_port();
        Dial::tls(port, self.tls(ca, shown, "h2"))
    }

    /// Connects to a member's peer port.
    pub(crate) async fn connect(
        &self,
        index: usize,
        shown: &Issued,
    ) -> Result<PeerConnection, String> {
        PeerConnection::open(&self.dial(index, Some(shown))).await
    }

    /// Connects with everything that is stored on a member's disk: its certificate and the key of
    /// its data directory.
    pub(crate) async fn connect_as(&self, from: usize, to: usize) -> PeerConnection {
        let certificate = self.member_certificate(from);
        let mut connection = self.connect(to, &certificate).await.unwrap();
        let seed =
            crate::security::stolen_keys::seed(self.cluster.member(from).data_dir(), "member-key");
        let key = MemberKey::from_seed(&seed).unwrap();
        let proven = connection.prove(&self.hello(from, to), &key).await;
        assert_eq!(proven.code, 0, "{proven:?}");
        connection
    }

    /// A valid Hello from one member to another.
    pub(crate) fn hello(&self, from: usize, to: usize) -> pb::Hello {
        pb::Hello {
            protocol: 2,
            cluster_id: self.cluster_id,
            from_member: self.ids[from],
            from_name: format!("m{from}"),
            from_instance: self.instances[from],
            to_member: self.ids[to],
            version: Some(pb::Version {
                level: u32::MAX,
                text: String::new(),
            }),
            profile: 0,
        }
    }

    /// Opens a message stream to a member with the stolen identity of another one.
    pub(crate) async fn open_stream_as(&self, from: usize, to: usize) -> PeerCall {
        let mut connection = self.connect_as(from, to).await;
        let mut call = connection.begin("Messages").await.unwrap();
        let first = pb::MessageBatch {
            hello: Some(self.hello(from, to)),
            ..pb::MessageBatch::default()
        };
        call.send_message(&first).await.unwrap();
        let ack = soon("a welcome", call.receive()).await.unwrap().unwrap();
        let ack = pb::Ack::decode(ack.slice(5..)).unwrap();
        assert_eq!(ack.welcome.unwrap().from_member, self.ids[to]);
        call
    }

    /// The value of a series on a member's metrics page; 0 if it does not exist.
    pub(crate) async fn sample(&self, index: usize, series: &str) -> f64 {
        let page = self.cluster.page(index, "/metrics").await.unwrap();
        sample(&page.text, series).unwrap_or(0.0)
    }

    /// How often a member has refused connections or calls for this reason.
    pub(crate) async fn refused(&self, index: usize, reason: &str) -> f64 {
        let series = format!("holdfast_peer_refused_total{{reason=\"{reason}\"}}");
        self.sample(index, &series).await
    }

    /// Number of Raft messages that a member has rejected.
    pub(crate) async fn refused_messages(&self, index: usize) -> f64 {
        self.sample(index, "holdfast_raft_messages_refused_total")
            .await
    }

    /// A client of the platform's `root`.
    pub(crate) fn raw(&self, index: usize) -> Raw {
        self.cluster.admin(index)
    }

    /// Checks that no process has exited and that all running members can write and read.
    ///
    /// `after` names the preceding attack, for failure messages.
    pub(crate) async fn assert_serving(&mut self, after: &str) {
        let running = self.cluster.running();
        for index in &running {
            let ended = self.cluster.wait_exit(*index, Duration::ZERO);
            assert!(!ended, "m{index} has ended after {after}");
        }
        let key = format!("after/{after}");
        for index in &running {
            let (key, value) = (key.clone(), index.to_string());
            let raw = self.cluster.raw(*index);
            let written = async || raw.put(put(&key, &value)).await.ok();
            let what = format!("m{index} writes after {after}");
            eventually(PATIENCE, &what, written).await;
        }
        for index in &running {
            let raw = self.cluster.raw(*index);
            let found = async || raw.range(get(&key)).await.ok();
            let what = format!("m{index} reads after {after}");
            let found = eventually(PATIENCE, &what, found).await;
            let last = running[running.len() - 1].to_string();
            assert_eq!(found.kvs[0].value, last.as_bytes(), "after {after}");
        }
        for index in &running {
            let ended = self.cluster.wait_exit(*index, Duration::ZERO);
            assert!(!ended, "m{index} has ended after {after}");
        }
        let panicked = running
            .iter()
            .any(|index| self.cluster.member(*index).log().contains("panicked at"));
        assert!(!panicked, "a panic after {after}");
    }
}
