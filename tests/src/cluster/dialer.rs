//! Finds the process that opened a loopback connection.

use std::fs;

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
fn inode(source: u16, listener: u16) -> Option<String> {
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
                (matches && inode != "0").then(|| inode.to_owned())
            })
        })
}
