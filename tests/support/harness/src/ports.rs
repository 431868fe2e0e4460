//! Free loopback ports.

use rand::RngExt;
use std::{
    collections::{HashSet, VecDeque},
    net::{Ipv4Addr, TcpListener, UdpSocket},
    sync::{Mutex, PoisonError},
};

/// Range of ports below the kernel's ephemeral ports (32768 and up). A stopped server can then
/// reuse its port, even while a test opens thousands of connections.
const PORT_MIN: u16 = 10_000;
const PORT_MAX: u16 = 32_000;

/// Ports returned by [`free_port`] in this process. They are not returned again, because a test may
/// stop its server for a while and restart it on the same port.
static RETURNED_PORTS: Mutex<Option<HashSet<u16>>> = Mutex::new(None);

/// More ports than one test uses at a time, and far fewer than the limit of open files.
const RESERVED_MAX: usize = 64;

/// Keeps other test processes from choosing `port`, by holding the UDP port of the same number.
/// cargo-nextest runs each test in its own process. Returns false if another process holds it.
fn reserve(port: u16) -> bool {
    static RESERVED: Mutex<VecDeque<UdpSocket>> = Mutex::new(VecDeque::new());
    let Ok(socket) = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)) else {
        return false;
    };
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    reserved.push_front(socket);
    reserved.truncate(RESERVED_MAX);
    true
}

/// Returns an unused loopback port, a different one at each call. Another process may take it
/// before the caller does; in that case, the caller must retry.
pub fn free_port() -> u16 {
    let mut given = RETURNED_PORTS
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let given = given.get_or_insert_default();
    if given.len() > usize::from(PORT_MAX - PORT_MIN) / 2 {
        // In long runs, the first ports are no longer in use.
        given.clear();
    }
    let mut random = rand::rng();
    for _ in 0..1_000 {
        let port = random.random_range(PORT_MIN..PORT_MAX);
        if !given.contains(&port)
            && reserve(port)
            && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        {
            given.insert(port);
            return port;
        }
    }
    panic!("no free loopback port");
}
