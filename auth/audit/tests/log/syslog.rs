//! Records as syslog messages.

use crate::{LONG_TIMEOUT, TestLog, TestNode, wait_until};
use holdfast_audit::{Auditor, SinkConfig, SyslogTarget};
use std::{net::UdpSocket, os::unix::net::UnixDatagram, time::Duration};

fn assert_message(message: &[u8]) {
    let text = std::str::from_utf8(message).unwrap();
    let (header, line) = text.split_once(" audit - {").unwrap();
    let parts: Vec<&str> = header.split(' ').collect();
    assert_eq!(parts.len(), 5, "{text}");
    assert_eq!(parts[0], "<86>1", "{text}");
    assert!(parts[1].ends_with('Z'), "{text}");
    assert_eq!(&parts[2..4], ["node-1", "holdfast"], "{text}");
    assert!(line.ends_with('}'), "{text}");
}

/// Receives and checks messages until one is the record of a request.
fn receive(mut receive: impl FnMut(&mut [u8]) -> std::io::Result<usize>) {
    let mut buffer = vec![0; 64 << 10];
    loop {
        let length = receive(&mut buffer).unwrap();
        assert_message(&buffer[..length]);
        if String::from_utf8_lossy(&buffer[..length]).contains(r#""type":"rpc""#) {
            return;
        }
    }
}

#[test]
fn a_unix_socket_gets_a_message_for_each_line() {
    let log = TestLog::new();
    let path = log.folder.path().join("log.sock");
    let server = UnixDatagram::bind(&path).unwrap();
    server.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
    let mut config = log.config();
    config.sinks = vec![SinkConfig::Syslog(SyslogTarget::Socket(path))];
    let (auditor, _) = Auditor::start(config).unwrap();
    TestNode::new(&auditor).put(1);
    receive(|buffer| server.recv(buffer));
    auditor.stop(LONG_TIMEOUT);
    assert_eq!(auditor.stats().sinks[0].written, 1);
}

#[test]
fn a_udp_port_gets_a_message_for_each_line() {
    let log = TestLog::new();
    let server = UdpSocket::bind("127.0.0.1:0").unwrap();
    server.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
    let mut config = log.config();
    config.sinks = vec![SinkConfig::Syslog(SyslogTarget::Udp {
        host: "127.0.0.1".to_owned(),
        port: server.local_addr().unwrap().port(),
    })];
    let (auditor, _) = Auditor::start(config).unwrap();
    TestNode::new(&auditor).put(1);
    receive(|buffer| server.recv(buffer));
    auditor.stop(LONG_TIMEOUT);
}

#[test]
fn a_stalled_daemon_blocks_no_other_sink_and_a_restarted_one_is_reconnected() {
    let log = TestLog::new();
    let path = log.folder.path().join("log.sock");
    let server = UnixDatagram::bind(&path).unwrap();
    server.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
    let syslog = SinkConfig::Syslog(SyslogTarget::Socket(path.clone()));
    let mut config = log.config();
    config.deadline = Duration::from_millis(50);
    config.sinks = vec![syslog.clone()];
    let (auditor, _) = Auditor::start(config).unwrap();
    // The socket keeps its short timeout; the new file sink has a long deadline.
    let mut both = log.config();
    both.sinks.push(syslog);
    auditor.reload(both).unwrap();
    let node = TestNode::new(&auditor);
    let mut id = 0;
    wait_until("the socket is full", || {
        for _ in 0..10 {
            node.put(id);
            id += 1;
        }
        let stats = auditor.stats();
        id >= 1_000 && stats.sinks[1].lost > 0 && stats.sinks[1].errors > 0
    });
    // The file has all records.
    assert!(auditor.flush(LONG_TIMEOUT));
    let stats = auditor.stats();
    assert_eq!(
        (stats.sinks[0].written, stats.sinks[0].lost),
        (id, 0),
        "{stats:?}"
    );

    // Restart the daemon.
    drop(server);
    std::fs::remove_file(&path).unwrap();
    let server = UnixDatagram::bind(&path).unwrap();
    server.set_read_timeout(Some(LONG_TIMEOUT)).unwrap();
    let mut buffer = vec![0; 64 << 10];
    // The first message has the number of lost records, although no request arrives.
    let length = server.recv(&mut buffer).unwrap();
    assert_message(&buffer[..length]);
    let text = String::from_utf8_lossy(&buffer[..length]).into_owned();
    assert!(text.contains(r#""type":"lost""#), "{text}");
    auditor.stop(LONG_TIMEOUT);
}
