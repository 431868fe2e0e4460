//! The JSON gateway (`/v3/…`) and the Lock and Election services.
//!
//! The expected responses are those of etcd 3.7, against which these tests also run
//! (`HOLDFAST_TEST_SERVER`). `HOLDFAST_FULL=1` makes the floods longer.

#[cfg(feature = "all")]
mod authorization;
#[cfg(feature = "all")]
mod bombs;
#[cfg(feature = "all")]
mod checklist;
#[cfg(feature = "all")]
mod chromium;
mod client;
#[cfg(feature = "all")]
mod credentials;
#[cfg(feature = "all")]
mod differential;
#[cfg(feature = "all")]
pub(crate) mod elections;
#[cfg(feature = "all")]
mod encoding;
#[cfg(feature = "all")]
mod floods;
pub(crate) mod locks;
#[cfg(feature = "all")]
mod origins;
#[cfg(feature = "all")]
mod own_services;
#[cfg(feature = "all")]
mod paths;
#[cfg(feature = "all")]
mod random_requests;
#[cfg(feature = "all")]
mod records;
mod requests;
#[cfg(feature = "all")]
mod retention;
#[cfg(feature = "all")]
mod shared_address;
#[cfg(feature = "all")]
mod streams;
#[cfg(feature = "all")]
mod tenants;
#[cfg(feature = "all")]
mod waiters;
#[cfg(feature = "all")]
mod websocket;

use base64::{Engine, engine::general_purpose::STANDARD};
use client::Client;
use holdfast_doubles::TestLeaf;
use holdfast_harness::{
    AuthServer, ROOT_PASSWORD, Server, ServerOptions, password_of, security::Site,
};
use serde_json::Value;

const MIB: usize = 1 << 20;

/// Bytes as JSON spells them.
fn b64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// The bytes of a JSON string in base64.
fn bytes_of(value: &Value) -> Vec<u8> {
    STANDARD.decode(value.as_str().unwrap()).unwrap()
}

/// The body of a request that names only a key.
fn key(key: &str) -> String {
    format!(r#"{{"key":"{}"}}"#, b64(key))
}

/// The body of a put.
fn pair(key: &str, value: &str) -> String {
    format!(r#"{{"key":"{}","value":"{}"}}"#, b64(key), b64(value))
}

/// The message that creates a watch of one key.
fn watch(name: &str) -> String {
    format!(r#"{{"create_request":{}}}"#, key(name))
}

/// Starts a plaintext server with these flags.
fn start(flags: &[&str]) -> (Server, Client) {
    start_with(ServerOptions::new(), flags)
}

fn start_with(options: ServerOptions, flags: &[&str]) -> (Server, Client) {
    let add = |options: ServerOptions, flag: &&str| options.flag(*flag);
    let server = Server::start_with(flags.iter().fold(options, add));
    let client = Client::plain(server.port());
    (server, client)
}

/// A CA whose server certificate is also valid for a client with this name. etcd's gateway needs
/// that, because it calls its own gRPC port.
fn site_with_server_named(common_name: &str) -> Site {
    Site::with_server(&TestLeaf {
        common_name: common_name.to_owned(),
        client_auth: true,
        ..TestLeaf::server(&["localhost", "127.0.0.1"])
    })
}

/// The token of `root`, or of a user of [`AuthServer::add_user`].
async fn token_of(auth_server: &AuthServer, user: &str) -> String {
    let password = match user {
        "root" => ROOT_PASSWORD.to_owned(),
        _ => password_of(user),
    };
    let nobody = auth_server.anonymous();
    nobody.authenticate(user, &password).await.unwrap()
}
