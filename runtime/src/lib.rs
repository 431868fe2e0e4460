//! What all layers use: logs, metrics and traces, fair shares, threads, files and text formats.
//!
//! This crate must not know any other crate of Holdfast. Only [`streams`] and [`traces`] are
//! asynchronous; the synchronous crates must not use them.

pub mod codec;
pub mod diagnostics;
pub mod files;
pub mod go_syntax;
pub mod input;
pub mod logs;
pub mod metrics;
pub mod shares;
pub mod streams;
pub mod terminal;
pub mod threads;
pub mod traces;
