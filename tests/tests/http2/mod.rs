//! HTTP/2 of the client port, frame by frame: known attacks, rare but valid frames, and h2spec.

/// Skips the calling test, with a message, unless the server has Holdfast's own HTTP/2 engine.
macro_rules! own_engine_only {
    () => {
        if !$crate::http2::is_own_engine() {
            eprintln!("skipped: only Holdfast's own HTTP/2 engine does this");
            return;
        }
    };
}

mod attacks;
pub(crate) mod client;
pub(crate) mod frames;
mod gzip;
mod h2spec;
mod lifetime;
mod memory;
mod requests;
pub(crate) mod target;
mod threads;

fn is_own_engine() -> bool {
    !holdfast_tests::is_h2_engine() && !holdfast_tests::is_reference()
}
