//! A DNS stub resolver for SRV records. The system's resolver looks up only addresses.
//!
//! It is configured by `/etc/resolv.conf`. As in glibc, servers are tried in turn, and truncated
//! responses are requested again over TCP.

use resolv_conf::Config;
use simple_dns::rdata::{OPT, RData};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, Question, RCODE, SimpleDnsError, TYPE, header_buffer,
};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

#[cfg(test)]
mod tests;

const CONFIG_PATH: &str = "/etc/resolv.conf";

const DNS_PORT: u16 = 53;

/// Size of a DNS message's header (RFC 1035 §4.1.1).
const HEADER_BYTES: usize = 12;

/// Maximum size of a UDP response that is announced with EDNS. It avoids fragmentation (DNS Flag
/// Day 2020).
const EDNS_RESPONSE_BYTES: u16 = 1232;

/// Size of the buffer for UDP responses. Some servers send more than was announced.
const UDP_BUFFER_BYTES: usize = 4096;

/// Maximum timeout for one server, and maximum attempts. With higher settings, a lookup would end
/// before all servers were asked.
const TIMEOUT_MAX_SECS: u32 = 5;
const ATTEMPTS_MAX: u32 = 5;

/// The reserved bit in the second byte of a header's flags. Some servers set it.
const RESERVED_FLAG: u8 = 0x40;

/// Maximum CNAME records to follow, in one response and by further queries.
const ALIASES_MAX: usize = 4;

/// Why a lookup failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum LookupError {
    #[error("DNS has no such name")]
    NoName,
    #[error("DNS has no such record")]
    NoRecords,
    #[error("more than {ALIASES_MAX} CNAME records follow each other")]
    Aliases,
    #[error("the name is too long for DNS")]
    InvalidName,
    #[error("the DNS server answers {0}")]
    ServerError(&'static str),
    #[error("protocol error: {0}")]
    Protocol(&'static str),
    #[error("no answer from a DNS server")]
    Timeout,
    #[error("the DNS server cannot be reached: {0}")]
    Unreachable(#[from] io::Error),
}

impl LookupError {
    /// Whether a DNS response says that there are no records. Otherwise the lookup failed.
    pub(super) fn is_no_records(&self) -> bool {
        matches!(self, Self::NoName | Self::NoRecords)
    }
}

impl From<SimpleDnsError> for LookupError {
    fn from(error: SimpleDnsError) -> Self {
        Self::Protocol(match error {
            SimpleDnsError::InsufficientData => "unexpected end of the response",
            _ => "the response is not a valid DNS message",
        })
    }
}

/// The part of an SRV record that discovery uses.
#[derive(Debug, PartialEq)]
pub(super) struct Srv {
    /// The host without a final dot. Characters that are invalid in host names are escaped as in
    /// zone files. Empty for the root.
    pub(super) target: String,
    pub(super) port: u16,
}

/// The records of a response.
enum Records {
    Srv(Vec<Srv>),
    /// The name is an alias, and the response lacks the records of its target.
    Alias(Name<'static>),
}

pub(super) struct Resolver {
    pub(super) servers: Vec<SocketAddr>,
    /// Index of the server that answered last. It is the first to be queried next time.
    preferred: AtomicUsize,
    /// Domains to append to names.
    search: Vec<String>,
    /// Names with fewer dots are first looked up in the search domains.
    ndots: usize,
    /// For each server and attempt.
    timeout: Duration,
    attempts: u32,
    use_edns: bool,
    use_tcp_only: bool,
}

impl Resolver {
    /// Reads the system's configuration.
    ///
    /// # Errors
    /// The file cannot be read, or has no DNS server.
    pub(super) fn from_system() -> Result<Self, String> {
        let text = std::fs::read(CONFIG_PATH)
            .map_err(|error| format!("cannot read {CONFIG_PATH}: {error}"))?;
        let (config, errors) = Config::parse_with_errors(&text);
        for error in errors {
            tracing::warn!(%error, "ignoring an invalid line of {CONFIG_PATH}");
        }
        if config.nameservers.is_empty() {
            return Err(format!("{CONFIG_PATH} has no valid \"nameserver\" line"));
        }
        Ok(Self::new(&config))
    }

    pub(super) fn new(config: &Config) -> Self {
        let servers = config.nameservers.iter();
        let mut search: Vec<String> = config.get_last_search_or_domain().map(Into::into).collect();
        if search.is_empty() {
            search.extend(config.get_system_domain());
        }
        // The name itself is always looked up.
        search.retain(|domain| domain != ".");
        Self {
            servers: servers.map(server_address).collect(),
            preferred: AtomicUsize::new(0),
            search,
            ndots: usize::try_from(config.ndots).unwrap_or(usize::MAX),
            timeout: Duration::from_secs(config.timeout.clamp(1, TIMEOUT_MAX_SECS).into()),
            attempts: config.attempts.clamp(1, ATTEMPTS_MAX),
            use_edns: config.edns0,
            use_tcp_only: config.use_vc,
        }
    }

    /// Looks up SRV records, also in the search domains. Has no total timeout.
    ///
    /// # Errors
    /// No name has records. If a lookup failed, its error is returned.
    pub(super) async fn srv(&self, name: &str) -> Result<Vec<Srv>, LookupError> {
        let without_search = Name::new(name).ok();
        let mut failure: Option<LookupError> = None;
        let mut is_slow = false;
        for name in self.candidates(name) {
            // Names in other search domains would take as long.
            if is_slow && Some(&name) != without_search.as_ref() {
                continue;
            }
            match self.follow(name).await {
                Ok(records) => return Ok(records),
                Err(error) => {
                    is_slow |= matches!(error, LookupError::Timeout | LookupError::Unreachable(_));
                    if failure.as_ref().is_none_or(LookupError::is_no_records) {
                        failure = Some(error);
                    }
                }
            }
        }
        Err(failure.unwrap_or(LookupError::InvalidName))
    }

    /// The names to look up, in this order.
    fn candidates(&self, name: &str) -> Vec<Name<'static>> {
        let mut names: Vec<String> = self
            .search
            .iter()
            .map(|domain| format!("{name}.{domain}"))
            .collect();
        let has_enough_dots = name.matches('.').count() >= self.ndots;
        let position = if has_enough_dots { 0 } else { names.len() };
        names.insert(position, name.to_owned());
        let parsed = names.iter().filter_map(|name| Name::new(name).ok());
        parsed.map(Name::into_owned).collect()
    }

    /// Looks up SRV records, and follows aliases if the servers do not.
    async fn follow(&self, mut name: Name<'static>) -> Result<Vec<Srv>, LookupError> {
        for _ in 0..=ALIASES_MAX {
            match self.query(&name).await? {
                Records::Srv(records) => return Ok(records),
                Records::Alias(target) => name = target,
            }
        }
        Err(LookupError::Aliases)
    }

    /// Queries the servers in turn, until one answers.
    async fn query(&self, name: &Name<'_>) -> Result<Records, LookupError> {
        let preferred = self.preferred.load(Ordering::Relaxed);
        let mut failure = LookupError::Timeout;
        for _ in 0..self.attempts {
            for offset in 0..self.servers.len() {
                let index = (preferred + offset) % self.servers.len();
                let query = self.query_server(self.servers[index], name);
                match tokio::time::timeout(self.timeout, query).await {
                    Err(_) => {}
                    Ok(Err(error)) if !error.is_no_records() => failure = error,
                    Ok(answer) => {
                        self.preferred.store(index, Ordering::Relaxed);
                        return answer;
                    }
                }
            }
        }
        Err(failure)
    }

    async fn query_server(
        &self,
        server: SocketAddr,
        name: &Name<'_>,
    ) -> Result<Records, LookupError> {
        let query = Query::new(name, self.use_edns)?;
        if !self.use_tcp_only {
            let response = query.send_udp(server).await?;
            if !header_buffer::has_flags(&response, PacketFlag::TRUNCATION)? {
                return records(&response, name);
            }
        }
        records(&query.send_tcp(server).await?, name)
    }
}

/// The address of a server. A link-local one may name its network interface.
fn server_address(ip: &resolv_conf::ScopedIp) -> SocketAddr {
    let found = (ip.to_string(), DNS_PORT).to_socket_addrs();
    let found = found.ok().and_then(|mut found| found.next());
    found.unwrap_or_else(|| SocketAddr::new(ip.into(), DNS_PORT))
}

struct Query {
    id: u16,
    bytes: Vec<u8>,
    /// End of the question in `bytes`.
    question_end: usize,
}

impl Query {
    fn new(name: &Name<'_>, use_edns: bool) -> Result<Self, LookupError> {
        let invalid = |_| LookupError::InvalidName;
        let id = rand::random();
        let mut packet = Packet::new_query(id);
        packet.set_flags(PacketFlag::RECURSION_DESIRED);
        packet.questions.push(Question::new(
            name.clone(),
            TYPE::SRV.into(),
            CLASS::IN.into(),
            false,
        ));
        let mut bytes = packet.build_bytes_vec().map_err(invalid)?;
        let question_end = bytes.len();
        if use_edns {
            *packet.opt_mut() = Some(OPT {
                opt_codes: Vec::new(),
                udp_packet_size: EDNS_RESPONSE_BYTES,
                version: 0,
            });
            bytes = packet.build_bytes_vec().map_err(invalid)?;
        }
        Ok(Self {
            id,
            bytes,
            question_end,
        })
    }

    /// Returns the first datagram that answers this query. Waits without a timeout.
    async fn send_udp(&self, server: SocketAddr) -> Result<Vec<u8>, LookupError> {
        let any: IpAddr = match server {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // The system chooses a random port. A connected socket gets datagrams only from the server.
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(server).await?;
        socket.send(&self.bytes).await?;
        let mut response = vec![0; UDP_BUFFER_BYTES];
        loop {
            let length = socket.recv(&mut response).await?;
            // Others may be forged.
            if self.is_answered_by(&response[..length]) {
                response.truncate(length);
                return Ok(response);
            }
        }
    }

    async fn send_tcp(&self, server: SocketAddr) -> Result<Vec<u8>, LookupError> {
        let mut stream = TcpStream::connect(server).await?;
        let length = u16::try_from(self.bytes.len()).map_err(|_| LookupError::InvalidName)?;
        let query = [&length.to_be_bytes(), self.bytes.as_slice()].concat();
        stream.write_all(&query).await?;
        let length = stream.read_u16().await?;
        let mut response = vec![0; length.into()];
        stream.read_exact(&mut response).await?;
        if self.is_answered_by(&response) {
            Ok(response)
        } else {
            Err(LookupError::Protocol("the response is for another query"))
        }
    }

    /// Whether the response has this query's ID and question. Some servers report errors without
    /// the question.
    fn is_answered_by(&self, response: &[u8]) -> bool {
        let question = HEADER_BYTES..self.question_end;
        let is_same = |theirs: &[u8]| theirs.eq_ignore_ascii_case(&self.bytes[question.clone()]);
        let is_error = matches!(header_buffer::rcode(response), Ok(code) if code != RCODE::NoError);
        header_buffer::id(response) == Ok(self.id)
            && header_buffer::has_flags(response, PacketFlag::RESPONSE) == Ok(true)
            && match header_buffer::questions(response) {
                Ok(0) => is_error && response.len() == HEADER_BYTES,
                Ok(1) => response.get(question.clone()).is_some_and(is_same),
                _ => false,
            }
    }
}

/// The SRV records of `name` or of its alias.
fn records(response: &[u8], name: &Name<'_>) -> Result<Records, LookupError> {
    match header_buffer::rcode(response)? {
        RCODE::NoError => {}
        RCODE::NameError => return Err(LookupError::NoName),
        RCODE::ServerFailure => return Err(LookupError::ServerError("Server Failure")),
        RCODE::Refused => return Err(LookupError::ServerError("Query Refused")),
        RCODE::FormatError => return Err(LookupError::ServerError("Format Error")),
        _ => return Err(LookupError::ServerError("with an unexpected error code")),
    }
    let mut response = response.to_vec();
    // The parser refuses the reserved flag, and unknown records even in the sections after the
    // answers, whose numbers are set to 0.
    if let Some([_, _, _, flags, _, _, _, _, after_answers @ ..]) = response.get_mut(..HEADER_BYTES)
    {
        *flags &= !RESERVED_FLAG;
        after_answers.fill(0);
    }
    let answers = Packet::parse(&response)?.answers;
    let mut owner = name;
    for aliases in 0..=ALIASES_MAX {
        let mut alias = None;
        let mut found = Vec::new();
        for record in answers.iter().filter(|record| record.name == *owner) {
            match &record.rdata {
                RData::SRV(srv) => found.push(Srv {
                    target: host(&srv.target),
                    port: srv.port,
                }),
                RData::CNAME(target) => alias = Some(&target.0),
                _ => {}
            }
        }
        match alias {
            _ if !found.is_empty() => return Ok(Records::Srv(found)),
            Some(target) => owner = target,
            None if aliases > 0 => return Ok(Records::Alias(owner.clone().into_owned())),
            None => return Err(LookupError::NoRecords),
        }
    }
    Err(LookupError::Aliases)
}

/// Formats a name for [`Srv::target`].
fn host(name: &Name<'_>) -> String {
    let mut text = String::new();
    for (index, label) in name.as_bytes().enumerate() {
        if index > 0 {
            text.push('.');
        }
        for &byte in label {
            if byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_') {
                text.push(byte.into());
            } else {
                text += &format!("\\{byte:03}");
            }
        }
    }
    text
}
