//! The attacks of `attack.html`, from a real browser.

use super::{origins::OPEN_STRICT, start_with};
use holdfast_harness::{
    PATIENCE, Running, ServerOptions, is_reference, require_program,
    wire::{everything, keys, put},
    within,
};
use std::{io, path::Path, process::Command};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

/// The browser can reach nothing but this machine.
const HOST_RULES: &str = "MAP evil.example 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";

/// Serves one connection to the attacker's host name. Requests below `/v3/` are forwarded to the
/// server at `port`, as after DNS rebinding. All others get the attacker's page.
async fn serve(browser: TcpStream, port: u16, reports: mpsc::Sender<String>) -> io::Result<()> {
    let mut browser = BufReader::new(browser);
    let mut first = String::new();
    browser.read_line(&mut first).await?;
    if first.contains(" /v3/") {
        let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
        server.write_all(first.as_bytes()).await?;
        // Ask the server to close the connection. Otherwise the browser could reuse it for its
        // report.
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            if browser.read_line(&mut line).await? == 0 {
                return Ok(());
            }
            let header = line.replace("Connection: keep-alive", "Connection: close");
            server.write_all(header.as_bytes()).await?;
        }
        return copy_bidirectional(&mut browser, &mut server)
            .await
            .map(drop);
    }
    // Skip the headers. The body of a report is one line with the attacks that could read.
    let mut lines = (&mut browser).lines();
    while lines
        .next_line()
        .await?
        .is_some_and(|line| !line.is_empty())
    {}
    if first.starts_with("POST /report ") {
        let _ = reports.send(lines.next_line().await?.unwrap()).await;
    }
    let page = include_str!("attack.html").replace("TARGET_PORT", &port.to_string());
    let head = "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nConnection: close\r\n\r\n";
    browser.write_all(format!("{head}{page}").as_bytes()).await
}

/// Opens the page beside a server with these flags, in which `ORIGIN` stands for that of the page.
/// Returns the attacks that could write, and those that could read.
async fn attack(chromium: &Path, flags: &[&str]) -> (String, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let origin = format!(
        "http://evil.example:{}",
        listener.local_addr().unwrap().port()
    );
    let flags: Vec<_> = flags
        .iter()
        .map(|flag| flag.replace("ORIGIN", &origin))
        .collect();
    let (server, _) = start_with(
        ServerOptions::etcd(),
        &flags.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    let raw = server.raw().await;
    raw.put(put("secret", "1")).await.unwrap();
    let (sender, mut reports) = mpsc::channel(1);
    let port = server.port();
    tokio::spawn(async move {
        while let Ok((browser, _)) = listener.accept().await {
            tokio::spawn(serve(browser, port, sender.clone()));
        }
    });
    let profile = tempfile::tempdir().unwrap();
    let browser = Running::start(
        Command::new(chromium)
            // Chromium's sandbox does not start as root.
            .args([
                "--headless",
                "--no-sandbox",
                "--disable-gpu",
                "--no-proxy-server",
            ])
            .args(["--disable-dev-shm-usage", "--remote-debugging-port=0"])
            .arg(format!("--host-resolver-rules={HOST_RULES}"))
            .arg(format!("--user-data-dir={}", profile.path().display()))
            .env("HOME", profile.path())
            .arg(origin),
    );
    let read = within(6 * PATIENCE, "the page's report", reports.recv()).await;
    drop(browser);
    // Each attack writes a key with its own name.
    let mut written = keys(&raw.range(everything()).await.unwrap());
    written.retain(|key| key != "secret");
    (written.join(" "), read.unwrap())
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn a_page_in_chromium_can_neither_write_nor_read_with_profile_strict() {
    let chromium = require_program("chromium");
    // With etcd's defaults, every attack succeeds. This shows that they are real.
    let (written, read) = attack(&chromium, &[]).await;
    assert_eq!(
        written,
        "form no-cors no-referrer preflight rebinding sandbox"
    );
    assert_eq!(read, "fetch rebinding rebinding-websocket websocket");
    if is_reference() {
        return;
    }
    let (written, read) = attack(&chromium, &OPEN_STRICT).await;
    assert_eq!((&*written, &*read), ("", ""));
    // A permitted page is served, except under its own host name and with the origin `null`.
    let (written, read) = attack(&chromium, &[&OPEN_STRICT[..], &["--cors=ORIGIN"]].concat()).await;
    // Releases of Chromium differ in the origin of a request without a referrer.
    let written = written.replace(" no-referrer", "");
    assert_eq!(
        (&*written, &*read),
        ("form no-cors preflight", "fetch websocket")
    );
}
