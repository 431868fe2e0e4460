//! What all layers need to report a problem: a rate limit for log lines, and the text of an error
//! with its causes. This module writes nothing itself.

mod error_chain;
mod log_limiter;

pub use error_chain::{causes, root_cause, with_causes};
pub use log_limiter::LogLimiter;
