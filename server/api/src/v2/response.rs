//! HTTP responses.

use crate::v2::node::{Action, Node};
use bytes::Bytes;
use futures::stream::BoxStream;
use holdfast_proto::etcdserverpb::ResponseHeader;
use http::{HeaderValue, StatusCode};
use std::fmt::Display;

/// A response of the v2 API.
pub type Response = http::Response<Body>;

/// The body of a [`Response`].
pub enum Body {
    /// All of it.
    Whole(Bytes),
    /// One line for each event. The headers must be sent without waiting for the first one.
    Events(BoxStream<'static, Bytes>),
}

pub(crate) fn json_string(text: &str) -> String {
    // Serializing a string cannot fail.
    serde_json::to_string(text).unwrap_or_default()
}

pub(crate) fn set_header(response: &mut Response, name: &'static str, value: impl Display) {
    if let Ok(value) = HeaderValue::try_from(value.to_string()) {
        response.headers_mut().insert(name, value);
    }
}

fn typed(status: StatusCode, kind: &str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    set_header(&mut response, "content-type", kind);
    // Browsers must not take a stored value for a web page.
    set_header(&mut response, "x-content-type-options", "nosniff");
    response
}

pub(crate) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response {
    typed(
        status,
        "text/plain; charset=utf-8",
        Body::Whole(body.into()),
    )
}

pub(crate) fn json(status: StatusCode, body: String) -> Response {
    typed(status, "application/json", Body::Whole(line(body)))
}

pub(crate) fn line(text: String) -> Bytes {
    (text + "\n").into()
}

pub(crate) fn method_not_allowed(allowed: &str) -> Response {
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    set_header(&mut response, "allow", allowed);
    response
}

/// The response to a request for keys that has succeeded.
pub(crate) fn success(status: StatusCode, header: &ResponseHeader, body: Body) -> Response {
    let mut response = typed(status, "application/json", body);
    set_header(&mut response, "x-etcd-index", header.revision);
    // The index of the log would show what other tenants do.
    set_header(&mut response, "x-raft-index", header.revision);
    set_header(&mut response, "x-raft-term", header.raft_term);
    response
}

/// A change of a node, as its writer and waiting clients see it.
pub(crate) struct Event {
    pub(crate) action: Action,
    pub(crate) revision: i64,
    /// The new node, or the one that was removed.
    pub(crate) node: Node,
    pub(crate) previous: Option<Node>,
}

impl Event {
    pub(crate) fn json(self, now_ms: i64) -> String {
        let node = match self.action.removes() {
            true => self.node.removed_json(self.revision),
            // An updated directory keeps its index, but the event has the new one.
            false => Node {
                modified_index: self.revision,
                ..self.node.written_at(self.revision)
            }
            .json(now_ms),
        };
        let previous = self.previous.map(|previous| previous.json(now_ms));
        let previous = previous.map_or(String::new(), |json| format!(",\"prevNode\":{json}"));
        let action = self.action.name();
        format!("{{\"action\":\"{action}\",\"node\":{node}{previous}}}")
    }
}
