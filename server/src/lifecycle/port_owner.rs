//! Finds the process that has a listener's address, in Linux's `/proc`. On other systems, and for
//! processes of other users, it finds nothing.

use holdfast_config::{Host, UrlEndpoint};
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;

/// The state of a listening socket in `/proc/net/tcp`.
const TCP_LISTEN: &str = "0A";
/// The flags of a listening socket in `/proc/net/unix`.
const UNIX_LISTEN: &str = "00010000";

/// A process with a socket.
pub(crate) struct PortOwner {
    pub(crate) pid: u32,
    /// The name of its program, without control characters.
    pub(crate) name: String,
}

/// The process that listens on `endpoint`, or on an address that overlaps it.
pub(crate) fn find(endpoint: &UrlEndpoint) -> Option<PortOwner> {
    let sockets: Vec<String> = match endpoint {
        UrlEndpoint::Tcp { host, port } => lines("/proc/net/tcp")
            .chain(lines("/proc/net/tcp6"))
            .filter_map(|line| tcp_socket(&line, host, *port))
            .collect(),
        UrlEndpoint::Socket { path } => lines("/proc/net/unix")
            .filter_map(|line| unix_socket(&line, path))
            .collect(),
    };
    if sockets.is_empty() {
        return None;
    }
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let mut files = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        files.find(|file| {
            let target = fs::read_link(file.path()).unwrap_or_default();
            sockets.iter().any(|socket| target == Path::new(socket))
        })?;
        let name = fs::read_to_string(process.path().join("comm")).ok()?;
        let name = name.replace(char::is_control, "");
        Some(PortOwner { pid, name })
    })
}

fn lines(path: &str) -> impl Iterator<Item = String> + use<> {
    let file = File::open(path).into_iter();
    file.flat_map(|file| BufReader::new(file).split(b'\n').map_while(Result::ok))
        .map(|line| String::from_utf8_lossy(&line).into_owned())
}

/// The socket of this line, as `/proc/PID/fd` names it, if it conflicts with `host` and `port`.
fn tcp_socket(line: &str, host: &Host, port: u16) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (address, own_port) = fields.get(1)?.split_once(':')?;
    if *fields.get(3)? != TCP_LISTEN || u16::from_str_radix(own_port, 16).ok()? != port {
        return None;
    }
    let address = ip_address(address)?.to_canonical();
    let overlaps = match host {
        Host::Ip(ip) => ip.is_unspecified() || *ip == address,
        // The only name that a listener can have is localhost. That does not include 127.0.0.2.
        Host::Name(_) => address == Ipv4Addr::LOCALHOST || address == Ipv6Addr::LOCALHOST,
    };
    let inode = fields.get(9)?;
    (overlaps || address.is_unspecified()).then(|| format!("socket:[{inode}]"))
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn ip_address(hexadecimal: &str) -> Option<IpAddr> {
    let mut bytes = Vec::new();
    for at in (0..hexadecimal.len()).step_by(8) {
        let word = u32::from_str_radix(hexadecimal.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => Some(v4.into()),
        Err(bytes) => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}

fn unix_socket(line: &str, path: &Path) -> Option<String> {
    let rest = line.strip_suffix(path.to_str()?)?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    match fields[..] {
        [_, _, _, UNIX_LISTEN, _, _, inode] => Some(format!("socket:[{inode}]")),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn a_listener_on_another_loopback_address_does_not_own_localhost() {
        let listener = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let owner = |host| find(&UrlEndpoint::Tcp { host, port }).map(|owner| owner.pid);
        let own = Some(std::process::id());
        assert_eq!(owner(Host::Ip([127, 0, 0, 2].into())), own);
        assert_ne!(owner(Host::Name("localhost".into())), own);
    }
}
