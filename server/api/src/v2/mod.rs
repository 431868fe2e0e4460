//! etcd's v2 API (`/v2/keys`, `/v2/members`), translated to requests of the v3 API.
//!
//! [`respond`] takes an HTTP request and calls a [`Store`] for it. `docs/reference/v2-api.md`
//! describes how nodes are stored, and what differs from etcd.
//!
//! This module must not know sockets, users or the server. The store authorizes every call.
//!
//! Nothing runs in the background. A lease is revoked only if it certainly has no keys, so not
//! after a transaction whose outcome is unknown.

mod error;
mod form;
mod leases;
mod members;
mod node;
mod path;
mod plan;
mod read;
mod request;
mod response;
mod store;
mod tree;
mod wait;
mod write;

pub use response::{Body, Response};
pub use store::{Store, WatchStream};

use bytes::Bytes;
use error::Error;
use http::Method;
use http::request::Parts;
use request::Operation;
use tree::Tree;

/// The methods of `/v2/keys`.
const KEY_METHODS: [Method; 5] = [
    Method::HEAD,
    Method::GET,
    Method::PUT,
    Method::POST,
    Method::DELETE,
];

/// Whether a URL's path belongs to the v2 API.
pub fn serves(path: &str) -> bool {
    path.starts_with("/v2/")
}

/// Responds to a request. The nodes are the v3 keys that begin with `prefix` and a slash.
///
/// If the future is dropped during a write, a lease without keys may remain until it expires.
pub async fn respond<S: Store>(store: S, prefix: &str, head: &Parts, body: &[u8]) -> Response {
    let cluster_id = store.cluster_id();
    let path = head.uri.path();
    let node = path.strip_prefix("/v2/keys");
    let mut response = match node.filter(|node| node.is_empty() || node.starts_with('/')) {
        Some(_) if !KEY_METHODS.contains(&head.method) => {
            response::method_not_allowed("HEAD,GET,PUT,POST,DELETE")
        }
        Some(node) => {
            let response = keys(Tree::new(store, prefix), node, head, body).await;
            response.unwrap_or_else(|error| error.response())
        }
        None => members::respond(&store, &head.method, path).await,
    };
    response::set_header(
        &mut response,
        "x-etcd-cluster-id",
        format!("{cluster_id:x}"),
    );
    if head.method == Method::HEAD {
        *response.body_mut() = Body::Whole(Bytes::new());
    }
    response
}

/// The response to a request that fails before [`respond`], for example at its login.
pub fn refusal(status: tonic::Status) -> Response {
    Error::from(status).response()
}

async fn keys<S: Store>(
    tree: Tree<S>,
    node: &str,
    head: &Parts,
    body: &[u8],
) -> Result<Response, Error> {
    match request::parse(node, head, body)? {
        Operation::Read(read) => read::get(&tree, &read).await,
        Operation::Wait(wait) => wait::start(tree, wait).await,
        Operation::Write(write) => write::execute(&tree, &write).await,
    }
}
