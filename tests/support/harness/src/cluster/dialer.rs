//! Finds the process that opened a loopback connection.

use bytes::{Buf, BufMut};
use socket2::{Socket, Type};
use std::{fs, io::Read, net::Ipv4Addr};

/// The index in `processes` of the process that connected from port `source` to port `listener`.
/// `None` if there is none, and on other systems than Linux.
pub(super) fn of(source: u16, listener: u16, processes: &[Option<u32>]) -> Option<usize> {
    let socket = format!("socket:[{}]", inode(source, listener)?);
    processes.iter().position(|process| {
        let Some(id) = process else { return false };
        let Ok(files) = fs::read_dir(format!("/proc/{id}/fd")) else {
            return false;
        };
        files.flatten().any(|file| {
            fs::read_link(file.path()).is_ok_and(|to| to.as_os_str() == socket.as_str())
        })
    })
}

/// The inode of the socket with the local port `source` and the remote port `listener`.
fn inode(source: u16, listener: u16) -> Option<u32> {
    // A kernel that does not find the listener lacks sock_diag.
    match query_kernel(listener, 0) {
        Some(_) => query_kernel(source, listener).filter(|inode| *inode != 0),
        None => search_tables(source, listener),
    }
}

/// Asks for the inode of one socket, with the messages of sock_diag(7).
fn query_kernel(local: u16, remote: u16) -> Option<u32> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const TYPE_OFFSET: usize = 4;
    const INODE_OFFSET: usize = 84;
    let mut request = Vec::new();
    // `nlmsghdr`: the length, the type, NLM_F_REQUEST, and no sequence number or sender.
    request.put_u32_ne(72);
    request.put_u16_ne(SOCK_DIAG_BY_FAMILY);
    request.put_u16_ne(1);
    request.put_u64(0);
    // `inet_diag_req_v2`: AF_INET, IPPROTO_TCP, no extensions, and all states.
    request.put_slice(&[2, 6, 0, 0]);
    request.put_u32(u32::MAX);
    // `inet_diag_sockid`: both ports, both addresses, any interface, and any cookie.
    request.put_u16(local);
    request.put_u16(remote);
    for _ in 0..2 {
        request.put_slice(&Ipv4Addr::LOCALHOST.octets());
        request.put_bytes(0, 12);
    }
    request.put_u32(0);
    request.put_u64(u64::MAX);
    let mut socket = Socket::new(
        AF_NETLINK.into(),
        Type::DGRAM,
        Some(NETLINK_SOCK_DIAG.into()),
    )
    .ok()?;
    socket.send(&request).ok()?;
    let mut response = [0; INODE_OFFSET + 4];
    let length = socket.read(&mut response).ok()?;
    let is_found =
        length == response.len() && (&response[TYPE_OFFSET..]).get_u16_ne() == SOCK_DIAG_BY_FAMILY;
    is_found.then(|| (&response[INODE_OFFSET..]).get_u32_ne())
}

/// Reads the list of all sockets. With tens of thousands of them, this takes a second of CPU time.
fn search_tables(source: u16, listener: u16) -> Option<u32> {
    let (local, remote) = (format!(":{source:04X}"), format!(":{listener:04X}"));
    // Go programs may use dual-stack sockets, which are listed in `tcp6`.
    ["/proc/self/net/tcp", "/proc/self/net/tcp6"]
        .iter()
        .find_map(|table| {
            let table = fs::read_to_string(table).ok()?;
            // Other tests leave tens of thousands of closed sockets, too many to parse each.
            memchr::memmem::find_iter(table.as_bytes(), &local).find_map(|at| {
                let mut fields = table[at..].split_ascii_whitespace();
                let matches = fields.next()?.ends_with(&local) && fields.next()?.ends_with(&remote);
                // Skip state, queues, timer, retransmissions, user and timeout. The inode is 0
                // after the socket was closed.
                let inode = fields.nth(6)?;
                inode.parse().ok().filter(|inode| matches && *inode != 0)
            })
        })
}
