//! A key that is refused for a moment does not end a starting member.

use super::KeyFile;
use super::key_service::Member;
use holdfast_harness::{holdfast_only, security::Site};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, thread};

/// Answers one request as a transit engine that does not encrypt, or as a Vault without that mount.
fn answer(mut stream: &TcpStream, is_mounted: bool) {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).unwrap_or(0) > 2 {}
    let mut lines = head.lines();
    let length = lines.find_map(|line| line.strip_prefix("content-length: "));
    let body = reader.take(length.unwrap_or("0").parse().unwrap());
    let request: Value = serde_json::from_reader(body).unwrap_or_default();
    let text = |field: &str| request[field].as_str().unwrap_or_default();
    let (status, response) = if is_mounted {
        let data = json!({
            "latest_version": 1,
            "ciphertext": format!("vault:v1:{}", text("plaintext")),
            "plaintext": text("ciphertext").trim_start_matches("vault:v1:"),
        });
        (200, json!({ "data": data }))
    } else {
        (404, json!({ "errors": ["no handler for route"] }))
    };
    // The member may have been killed.
    let _ = write!(
        stream,
        "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{response}"
    );
}

#[test]
fn a_member_starts_although_vault_lacks_its_mount_for_a_moment() {
    holdfast_only!();
    let (site, refusals) = (Site::new(), Arc::new(AtomicU32::new(0)));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    fs::write(site.path("token"), "token").unwrap();
    let source = format!(
        "vault:http://{}/transit/key?token-file={}",
        listener.local_addr().unwrap(),
        site.path("token").display()
    );
    let remaining = refusals.clone();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let one_less = |count: u32| count.checked_sub(1);
            let refused = remaining.try_update(Ordering::SeqCst, Ordering::SeqCst, one_less);
            answer(&stream, refused.is_err());
        }
    });
    for setting in ["--encryption-key", "--backup-key"] {
        let site = Site::new();
        let mut member = Member::start(&site, &[&format!("{setting}={source}")]);
        member.tls_server.server.kill();
        // The killed member may have left one request.
        refusals.store(3, Ordering::SeqCst);
        member.restart_during(|wait_logged| wait_logged("no handler for route"));
    }
}

#[test]
fn a_member_starts_although_its_key_file_lacks_its_key_for_a_moment() {
    holdfast_only!();
    let (site, keys) = (Site::new(), KeyFile::new(&[1]));
    let mut member = Member::start(&site, &[&keys.flag()]);
    keys.set(&[2]);
    member.restart_during(|wait_logged| {
        wait_logged("a key was refused");
        keys.set(&[2, 1]);
    });
}
