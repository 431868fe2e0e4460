//! `holdfastctl console` in a real Chromium, on Holdfast and on a real etcd
//! (`docs/operations/monitoring.md`).

mod access;
mod attacks;
mod audit;
mod browser;
mod editing;
mod faults;
mod pages;
mod picture;
mod size;
mod tenants;
mod tour;
mod truth;

use browser::Browser;
use bytes::Bytes;
use holdfast_harness::{
    AuthServer, PATIENCE, ROOT_PASSWORD, Raw, Running, Server, ServerOptions,
    cluster::{Cluster, Tenant},
    reference_etcd,
    security::holdfastctl,
};
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

/// Long timeouts, for a loaded machine.
const TIMEOUTS: [&str; 2] = ["--dial-timeout=60s", "--command-timeout=60s"];

/// A running `holdfastctl console`.
struct Console {
    running: Running,
    /// The link with the token.
    link: String,
    /// Address and port.
    host: String,
}

impl Console {
    fn command(endpoint: &str, user: &str, password: &str) -> Command {
        let mut command = Command::new(holdfastctl());
        command
            .args(["console", "--endpoints", endpoint])
            .args(TIMEOUTS);
        command.env("ETCDCTL_USER", format!("{user}:{password}"));
        command
    }

    fn start(command: &mut Command) -> Self {
        let running = Running::start(command);
        let line = running.output.wait_after(0, "http://", PATIENCE);
        let link = line.unwrap().trim().to_owned();
        let host = link.split('/').nth(2).unwrap().to_owned();
        Self {
            running,
            link,
            host,
        }
    }

    fn as_root(server: &Server) -> Self {
        Self::start(&mut Self::command(
            &server.endpoint(),
            "root",
            ROOT_PASSWORD,
        ))
    }

    /// Connects to the first member with the certificate of a user.
    fn with_certificate(cluster: &Cluster, tenant: Tenant, user: &str) -> Self {
        let mut command = Self::command(&cluster.member(0).endpoint(), "", "");
        let flags = cluster.certificates().client_flags(tenant, user);
        Self::start(command.env_remove("ETCDCTL_USER").args(flags))
    }

    /// Sends a request as a program would, and returns the whole response.
    fn send(&self, method: &str, path: &str, headers: &[&str], body: &str) -> String {
        let mut request = format!(
            "{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n",
            body.len()
        );
        if !headers.iter().any(|header| header.starts_with("Host:")) {
            request += &format!("Host: {}\r\n", self.host);
        }
        request.extend(headers.iter().map(|header| format!("{header}\r\n")));
        let mut stream = TcpStream::connect(&self.host).unwrap();
        stream.set_read_timeout(Some(4 * PATIENCE)).unwrap();
        stream
            .write_all(format!("{request}\r\n{body}").as_bytes())
            .unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// The address without the port.
    fn ip(&self) -> &str {
        self.host.split_once(':').unwrap().0
    }

    fn interrupt(&mut self) {
        let pid = rustix::process::Pid::from_child(&self.running.process);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        assert!(self.running.process.wait().unwrap().success());
    }

    fn token_path(&self) -> &str {
        self.link.split_once(&self.host).unwrap().1
    }

    /// Uses the token without a browser.
    fn sign_in(&self) -> Session<'_> {
        let response = self.send("GET", self.token_path(), &[], "");
        Session {
            console: self,
            cookie: format!("Cookie: {}", between(&response, "set-cookie: ", ";")),
            base: between(&response, "Path=", ";").to_owned(),
        }
    }
}

struct Session<'a> {
    console: &'a Console,
    /// The whole header.
    cookie: String,
    /// The path of the pages, with both slashes.
    base: String,
}

impl Session<'_> {
    fn get(&self, page: &str) -> String {
        let path = format!("{}{page}", self.base);
        self.console.send("GET", &path, &[&self.cookie], "")
    }
}

#[track_caller]
fn between<'a>(text: &'a str, before: &str, after: &str) -> &'a str {
    let found = text
        .split_once(before)
        .and_then(|(_, rest)| rest.split_once(after));
    found.unwrap_or_else(|| panic!("no {before} in {text}")).0
}

/// The name of a server program, and the options that start it.
type ServerKind = (&'static str, ServerOptions);

fn holdfast() -> ServerKind {
    ("Holdfast", ServerOptions::platform())
}

fn etcd() -> ServerKind {
    let options = ServerOptions::etcd().binary(reference_etcd());
    ("etcd", options.flag("--bcrypt-cost=4"))
}

fn kinds() -> [ServerKind; 2] {
    [holdfast(), etcd()]
}

/// A server with authentication, its console for root, and the first page in the browser.
async fn open_as_root(browser: &mut Browser, options: ServerOptions) -> (AuthServer, Console) {
    let auth_server = AuthServer::start_with(options).await;
    let console = Console::as_root(&auth_server.server);
    browser.open(&console.link);
    (auth_server, console)
}

/// A new login of root. etcd's tokens can become invalid when users or roles change.
async fn root(auth_server: &AuthServer) -> Raw {
    let anonymous = auth_server.anonymous();
    anonymous.login("root", ROOT_PASSWORD).await.unwrap()
}

async fn put(raw: &Raw, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
    let request = PutRequest {
        key: Bytes::copy_from_slice(key.as_ref()),
        value: Bytes::copy_from_slice(value.as_ref()),
        ..Default::default()
    };
    raw.put(request).await.unwrap();
}

async fn stored(raw: &Raw, key: impl AsRef<[u8]>) -> Option<holdfast_proto::mvccpb::KeyValue> {
    let request = RangeRequest {
        key: Bytes::copy_from_slice(key.as_ref()),
        ..Default::default()
    };
    raw.range(request).await.unwrap().kvs.pop()
}

async fn grant_lease(raw: &Raw, id: i64) {
    let request = holdfast_proto::etcdserverpb::LeaseGrantRequest { id, ttl: 3_600 };
    raw.grant(request).await.unwrap();
}
