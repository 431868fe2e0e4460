//! The formats of etcd's JSON gateway: its paths, JSON to protobuf and back, and its errors.
//!
//! The descriptors of the API drive the translation, so a new field needs no code here. Neither
//! direction builds a tree of values. A request therefore takes no more memory than its text, and a
//! response of any size is translated in pieces.
//!
//! This module must not know sockets, callers or handlers.

mod decode;
mod encode;
mod errors;
mod integer;
mod openapi;
mod routes;
mod schema;
mod split;

pub use decode::{InvalidJson, decode};
pub use encode::{Encoder, InvalidResponse};
pub use errors::{error_body, error_line, http_status};
pub use openapi::openapi;
pub use routes::{Route, route, without_prefix};
pub use schema::MessageType;
pub use split::Splitter;
