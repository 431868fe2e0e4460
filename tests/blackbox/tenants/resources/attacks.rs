//! The calls that are made to each RPC and page. No response to them is ever read.

use super::requests::{Api, Encoded};
use flate2::{Compression, write::GzEncoder};
use serde_json::Value;
use std::io::Write;

/// The source of the table of pages. Black-box tests cannot use the server's crates.
const POLICIES: &str = include_str!("../../../../auth/src/policy.rs");
/// Nearly the limit of a request's headers.
const HEADER_BYTES: usize = 30_000;
/// How much a message may exceed `--max-request-bytes`.
const OVERHEAD_BYTES: usize = 512 << 10;
/// The name of the attack whose request is valid.
pub(super) const UNREAD: &str = "unread";

/// The protocol by which a call reaches the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Front {
    Grpc,
    Gateway,
    WebSocket,
    Page,
}

/// One call, of which many are made.
#[derive(Clone)]
pub(super) struct Attack {
    pub(super) name: String,
    pub(super) front: Front,
    pub(super) path: String,
    pub(super) header: Option<(&'static str, String)>,
    pub(super) body: Vec<u8>,
    /// Whether the request ends after the body.
    pub(super) ends: bool,
}

/// The paths of all RPCs and pages.
pub(super) fn endpoints(api: &Api) -> Vec<&str> {
    let (_, table) = POLICIES.split_once("pub const HTTP_POLICIES").unwrap();
    let (table, _) = table.split_once("];").unwrap();
    let pages: Vec<_> = table.split('"').skip(1).step_by(2).collect();
    assert!(pages.contains(&"/metrics"), "{pages:?}");
    let others = [
        "/v2/keys/k",
        "/v2/keys/k?wait=true",
        "/v2/members",
        "/unknown",
    ];
    let rpcs = api.rpcs.keys().map(String::as_str);
    rpcs.chain(pages).chain(others).collect()
}

/// The attacks on an RPC or a page, with long fields of `bytes`. `openapi` describes the gateway.
pub(super) fn on(endpoint: &str, api: &Api, openapi: &Value, bytes: usize) -> Vec<Attack> {
    let Some(request) = api.rpcs.get(endpoint) else {
        let page = Attack::new(Front::Page, endpoint);
        let mut long_query = page.with("a long query", Vec::new(), true);
        long_query.path += &format!("?exclude={}", "k".repeat(HEADER_BYTES));
        let unfinished = page.with("unfinished", vec![b'k'; bytes], false);
        return vec![page.with_long_token(), long_query, unfinished, page];
    };
    let mut fronts = vec![Attack::new(Front::Grpc, endpoint)];
    let mut paths = openapi["paths"].as_object().unwrap().iter();
    if let Some((path, _)) = paths.find(|(_, it)| it["post"]["summary"] == endpoint[1..]) {
        fronts.extend([Front::Gateway, Front::WebSocket].map(|front| Attack::new(front, path)));
    }
    let (plausible, padded) = (api.plausible(request), api.padded(request, bytes));
    let mut maximal = api.maximal(request, bytes, &mut Vec::new());
    maximal.extend(
        api.with_largest_numbers(request)
            .map(|it| ("numbers".to_owned(), it)),
    );
    let mut all = Vec::new();
    for call in fronts {
        let (unread, long) = (
            call.with(UNREAD, call.framed(&plausible), true),
            call.framed(&padded),
        );
        all.extend([
            unread.clone(),
            unread.with_long_token(),
            // The length prefix announces a long message, of which only a few bytes arrive.
            call.with("announced", long[..16].to_vec(), false),
            call.with("unfinished", long[..long.len() - 1].to_vec(), false),
        ]);
        if call.front == Front::Grpc {
            // A short message that decompresses to about the longest permitted size.
            let bomb = compressed(&api.padded(request, bytes + OVERHEAD_BYTES).protobuf);
            all.extend([
                call.with_gzip("compressed, unfinished", bomb.clone(), false),
                call.with_gzip(
                    "compressed, second",
                    [&unread.body[..], &bomb].concat(),
                    false,
                ),
                call.with_gzip("compressed", bomb, true),
            ]);
        }
        for (name, request) in &maximal {
            all.push(call.with(&format!("maximal {name}"), call.framed(request), true));
        }
    }
    all
}

impl Attack {
    pub(super) fn new(front: Front, path: &str) -> Attack {
        Attack {
            name: UNREAD.to_owned(),
            front,
            path: path.to_owned(),
            header: None,
            body: Vec::new(),
            ends: true,
        }
    }

    fn with(&self, name: &str, body: Vec<u8>, ends: bool) -> Attack {
        let name = name.to_owned();
        Attack {
            name,
            body,
            ends,
            ..self.clone()
        }
    }

    fn with_gzip(&self, name: &str, body: Vec<u8>, ends: bool) -> Attack {
        Attack {
            header: Some(("grpc-encoding", "gzip".to_owned())),
            ..self.with(name, body, ends)
        }
    }

    fn with_long_token(&self) -> Attack {
        Attack {
            header: Some(("authorization", "k".repeat(HEADER_BYTES))),
            ..self.with("a long token", self.body.clone(), true)
        }
    }

    fn framed(&self, request: &Encoded) -> Vec<u8> {
        let json = request.json.as_bytes();
        match self.front {
            Front::Grpc => prefixed(0, &request.protobuf),
            // A text frame whose mask is zero.
            Front::WebSocket => [
                &[0x81, 0xff][..],
                &(json.len() as u64).to_be_bytes(),
                &[0; 4],
                json,
            ]
            .concat(),
            Front::Gateway | Front::Page => json.to_vec(),
        }
    }
}

/// A gRPC message with its prefix: the `flag` for compression, and the length.
fn prefixed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

fn compressed(message: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(message).unwrap();
    prefixed(1, &encoder.finish().unwrap())
}
