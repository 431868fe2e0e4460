//! A DNS server on loopback, over UDP and TCP, with predefined responses.

use crate::bootstrap::discovery::Dns;
use crate::bootstrap::discovery::resolver::Resolver;
use hickory_resolver::system_conf::parse_resolv_conf;
use simple_dns::rdata::{A, CNAME, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord, TYPE};
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::task::JoinHandle;

/// Maximum size of a UDP response, unless the client announces a larger one (RFC 1035 §4.2.1).
const UDP_MAX: usize = 512;

/// The ID and the name of each query over UDP.
type Queries = Arc<Mutex<Vec<(u16, String)>>>;

pub(in crate::bootstrap::discovery) enum ZoneEntry {
    Data(Vec<RData<'static>>),
    /// A CNAME. With `whole`, the response also has the target's records, as from a recursive
    /// server.
    Alias {
        of: Name<'static>,
        whole: bool,
    },
    Code(RCODE),
    /// The query is never answered.
    Silence,
    /// A response with these raw bytes after the question. The header has the query's ID and this
    /// number of answer records.
    Bytes(u16, Vec<u8>),
}

#[derive(Clone, Default)]
pub(in crate::bootstrap::discovery) struct Zone(Arc<HashMap<(Name<'static>, TYPE), ZoneEntry>>);

impl Zone {
    pub(in crate::bootstrap::discovery) fn with(
        mut self,
        owner: &str,
        kind: TYPE,
        entry: ZoneEntry,
    ) -> Self {
        let records = Arc::get_mut(&mut self.0).expect("is not served yet");
        records.insert((name(owner), kind), entry);
        self
    }

    /// Adds SRV records with these targets and ports.
    pub(in crate::bootstrap::discovery) fn srv(self, owner: &str, targets: &[(&str, u16)]) -> Self {
        let targets = targets
            .iter()
            .map(|(target, port)| srv(name(target), *port));
        let entry = ZoneEntry::Data(targets.collect());
        self.with(owner, TYPE::SRV, entry)
    }

    pub(in crate::bootstrap::discovery) fn address(self, owner: &str, address: [u8; 4]) -> Self {
        let address = RData::A(A::from(Ipv4Addr::from(address)));
        self.with(owner, TYPE::A, ZoneEntry::Data(vec![address]))
    }

    pub(in crate::bootstrap::discovery) fn alias(self, owner: &str, of: &str, whole: bool) -> Self {
        let of = name(of);
        self.with(owner, TYPE::SRV, ZoneEntry::Alias { of, whole })
    }

    fn respond_to(&self, query: &Packet<'_>) -> Option<Vec<u8>> {
        let mut message = response(query);
        let qname = message.questions[0].qname.clone();
        let add = |message: &mut Packet<'_>, owner: &Name<'static>, data: &[RData<'static>]| {
            let records = data
                .iter()
                .map(|data| ResourceRecord::new(owner.clone(), CLASS::IN, 60, data.clone()));
            message.answers.extend(records);
        };
        match self.0.get(&(qname.clone(), TYPE::SRV)) {
            None => *message.rcode_mut() = RCODE::NameError,
            Some(ZoneEntry::Code(code)) => *message.rcode_mut() = *code,
            Some(ZoneEntry::Silence) => return None,
            Some(ZoneEntry::Data(data)) => add(&mut message, &qname, data),
            Some(ZoneEntry::Alias { of, whole }) => {
                add(&mut message, &qname, &[RData::CNAME(CNAME(of.clone()))]);
                if let Some(ZoneEntry::Data(data)) = self.0.get(&(of.clone(), TYPE::SRV))
                    && *whole
                {
                    add(&mut message, of, data);
                }
            }
            Some(ZoneEntry::Bytes(count, bytes)) => {
                let mut text = message.build_bytes_vec().expect("encodes");
                text[6..8].copy_from_slice(&count.to_be_bytes());
                text.extend(bytes);
                return Some(text);
            }
        }
        Some(message.build_bytes_vec_compressed().expect("encodes"))
    }

    /// Replaces the system's resolver for addresses.
    async fn look_up_host(self, host: String) -> io::Result<Vec<IpAddr>> {
        match self.0.get(&(name(&host), TYPE::A)) {
            Some(ZoneEntry::Data(data)) => Ok(data
                .iter()
                .filter_map(|data| match data {
                    RData::A(address) => Some(Ipv4Addr::from(address.address).into()),
                    _ => None,
                })
                .collect()),
            Some(ZoneEntry::Silence) => std::future::pending().await,
            _ => Err(io::Error::other("Name or service not known")),
        }
    }
}

/// A response without records.
fn response(query: &Packet<'_>) -> Packet<'static> {
    let mut message = Packet::new_reply(query.id());
    let question = query.questions.first().expect("a question");
    message.questions.push(question.clone().into_owned());
    message
}

pub(in crate::bootstrap::discovery) fn name(text: &str) -> Name<'static> {
    Name::new(text).expect("a name").into_owned()
}

pub(in crate::bootstrap::discovery) fn srv(target: Name<'static>, port: u16) -> RData<'static> {
    RData::SRV(SRV {
        priority: 0,
        weight: 0,
        port,
        target,
    })
}

/// A resolver that uses these servers, and other settings as in `resolv.conf`.
pub(in crate::bootstrap::discovery) fn resolver(
    servers: &[SocketAddr],
    settings: &str,
) -> Resolver {
    let text = "nameserver 127.0.0.1\n".repeat(servers.len()) + settings;
    let (mut config, options) = parse_resolv_conf(text).expect("valid");
    config.domain = None;
    for (server, address) in config.name_servers.iter_mut().zip(servers) {
        for connection in &mut server.connections {
            connection.port = address.port();
        }
    }
    Resolver::new(config, options).expect("a resolver")
}

/// Serves a zone until it is dropped.
pub(in crate::bootstrap::discovery) struct Responder {
    pub(in crate::bootstrap::discovery) address: SocketAddr,
    zone: Zone,
    /// Number of queries over TCP.
    over_tcp: Arc<AtomicUsize>,
    queried_names: Queries,
    tasks: [JoinHandle<()>; 2],
}

impl Responder {
    pub(in crate::bootstrap::discovery) async fn start(zone: Zone) -> Self {
        let over_tcp = Arc::new(AtomicUsize::new(0));
        let queried_names = Arc::new(Mutex::new(Vec::new()));
        let (tcp, udp) = loop {
            let tcp = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            let address = tcp.local_addr().expect("an address");
            // Another process may use the same port for UDP.
            if let Ok(udp) = UdpSocket::bind(address).await {
                break (tcp, udp);
            }
        };
        let address = udp.local_addr().expect("an address");
        let by_udp = {
            let (zone, queried_names) = (zone.clone(), queried_names.clone());
            tokio::spawn(serve_udp(udp, zone, queried_names))
        };
        let by_tcp = tokio::spawn(serve_tcp(tcp, zone.clone(), over_tcp.clone()));
        Self {
            address,
            zone,
            over_tcp,
            queried_names,
            tasks: [by_udp, by_tcp],
        }
    }

    /// A resolver that uses only this server, and other settings as in `resolv.conf`.
    pub(in crate::bootstrap::discovery) fn resolver(&self, settings: &str) -> Resolver {
        resolver(&[self.address], settings)
    }

    /// Discovery that uses only this server and the addresses in its zone.
    pub(in crate::bootstrap::discovery) fn dns(&self, lookup_timeout: Duration) -> Dns {
        let zone = self.zone.clone();
        Dns {
            resolver: self.resolver("search ."),
            host_lookup: Box::new(move |host| Box::pin(zone.clone().look_up_host(host))),
            lookup_timeout,
        }
    }

    pub(in crate::bootstrap::discovery) fn queries_over_tcp(&self) -> usize {
        self.over_tcp.load(Ordering::Relaxed)
    }

    /// The queried names in order, without retransmissions.
    pub(in crate::bootstrap::discovery) fn queried_names(&self) -> Vec<String> {
        let queried_names = self.queried_names.lock().expect("not poisoned");
        queried_names.iter().map(|(_, name)| name.clone()).collect()
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

async fn serve_udp(socket: UdpSocket, zone: Zone, queried_names: Queries) {
    let mut query = [0; UDP_MAX];
    loop {
        let (length, from) = socket.recv_from(&mut query).await.expect("a query");
        let query = Packet::parse(&query[..length]).expect("a query");
        {
            let mut queried_names = queried_names.lock().expect("not poisoned");
            let entry = (query.id(), format!("{}.", query.questions[0].qname));
            if !queried_names.contains(&entry) {
                queried_names.push(entry);
            }
        }
        let Some(mut encoded) = zone.respond_to(&query) else {
            continue;
        };
        let announced = query.opt().map(|opt| usize::from(opt.udp_packet_size));
        if encoded.len() > announced.unwrap_or(UDP_MAX) {
            let mut truncated = response(&query);
            truncated.set_flags(PacketFlag::TRUNCATION);
            encoded = truncated.build_bytes_vec().expect("encodes");
        }
        socket.send_to(&encoded, from).await.expect("sent");
    }
}

async fn serve_tcp(listener: TcpListener, zone: Zone, queries: Arc<AtomicUsize>) {
    loop {
        let (stream, _) = listener.accept().await.expect("a connection");
        tokio::spawn(serve_stream(stream, zone.clone(), queries.clone()));
    }
}

async fn serve_stream(mut stream: TcpStream, zone: Zone, queries: Arc<AtomicUsize>) {
    while let Ok(length) = stream.read_u16().await {
        let mut query = vec![0; usize::from(length)];
        if stream.read_exact(&mut query).await.is_err() {
            return;
        }
        queries.fetch_add(1, Ordering::Relaxed);
        let Some(mut encoded) = zone.respond_to(&Packet::parse(&query).expect("a query")) else {
            continue;
        };
        // The maximum length of a DNS message.
        encoded.truncate(usize::from(u16::MAX));
        let length = u16::try_from(encoded.len()).expect("was cut");
        if stream.write_u16(length).await.is_err() || stream.write_all(&encoded).await.is_err() {
            return;
        }
    }
}
