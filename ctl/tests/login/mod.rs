//! Tests of passwords and tokens, with a server that records them.

mod advertised;
use crate::grpc;
mod hostile;
mod server;
mod terminal;
mod tokens;
