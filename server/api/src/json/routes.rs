//! The paths of the gateway.

use crate::json::schema::{MessageType, Schema};
use holdfast_proto::Rpc;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// What is served at a path.
#[derive(Debug)]
pub struct Route {
    /// The RPC that is called.
    pub rpc: Rpc,
    /// The type of its requests.
    pub request: &'static MessageType,
    /// The type of its responses.
    pub response: &'static MessageType,
    /// Whether the client may send several requests.
    pub streams_requests: bool,
    /// Whether the responses are a stream of lines.
    pub streams_responses: bool,
}

/// Each path below `/v3/`, and its RPC.
fn paths() -> impl Iterator<Item = (&'static str, Rpc)> {
    let paths_of = |rpc: &'static Rpc| rpc.row().gateway_paths.iter().map(|path| (*path, *rpc));
    Rpc::ALL.iter().flat_map(paths_of)
}

pub(crate) static ROUTES: LazyLock<BTreeMap<&str, Route>> = LazyLock::new(|| {
    let schema = Schema::get();
    let routes = paths().filter_map(|(path, rpc)| {
        let method = schema.method(rpc.row().path)?;
        let route = Route {
            rpc,
            request: schema.message(method.request),
            response: schema.message(method.response),
            streams_requests: method.streams_requests,
            streams_responses: method.streams_responses,
        };
        Some((path, route))
    });
    routes.collect()
});

/// The rest of a URL's path after `/v3/` or `/v3beta/`; `None` if it is not the gateway's.
pub fn without_prefix(path: &str) -> Option<&str> {
    path.strip_prefix("/v3/")
        .or_else(|| path.strip_prefix("/v3beta/"))
}

/// The route at a result of [`without_prefix`].
pub fn route(path: &str) -> Option<&'static Route> {
    ROUTES.get(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_of_the_table_is_distinct_and_has_a_schema() {
        assert_eq!(ROUTES.len(), paths().count());
    }
}
