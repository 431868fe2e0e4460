//! Fuzz targets for all code that parses unauthenticated input, and for all code that reads data
//! from disk.
//!
//! A target is a function that accepts any bytes and must return. It panics if the tested code
//! violates one of the properties listed in the target's module. libFuzzer runs the targets through
//! the programs in `fuzz_targets/` (see `tests/fuzz/README.md`). `tests/smoke.rs` runs them on the
//! committed inputs, with every toolchain.

mod certificate;
mod input;
mod targets;

pub mod seeds;

/// A target: accepts any bytes and panics if a property is violated. Returns whether the tested
/// code accepted the input.
pub type Target = fn(&[u8]) -> bool;

/// All targets by name. Each has a program in `fuzz_targets/` and a directory in `corpus/`.
pub const TARGETS: &[(&str, Target)] = &[
    ("auth_records", targets::auth_records::run),
    ("backup", targets::backup::run),
    ("client_port", targets::client_port::run),
    ("command", targets::command::run),
    ("framing", targets::framing::run),
    ("grpc_message", targets::grpc_message::run),
    ("headers", targets::headers::run),
    ("http2", targets::http2::run),
    ("http2_differential", targets::http2_differential::run),
    ("json", targets::json::run),
    ("jwks", targets::jwks::run),
    ("peer_frames", targets::peer_frames::run),
    ("peer_messages", targets::peer_messages::run),
    ("raft_log", targets::raft_log::run),
    ("snapshot", targets::snapshot::run),
    ("tls_chain", targets::tls_chain::run),
    ("tls_identity", targets::tls_identity::run),
    ("token", targets::token::run),
    ("transfers", targets::transfers::run),
];

/// The target with this name.
pub fn target(name: &str) -> Option<Target> {
    TARGETS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, target)| *target)
}

/// The main function of a program in `fuzz_targets/`: passes each input of libFuzzer to a target.
#[cfg(feature = "libfuzzer")]
#[macro_export]
macro_rules! program {
    ($name:literal) => {
        libfuzzer_sys::fuzz_target!(|data: &[u8]| {
            static TARGET: std::sync::LazyLock<$crate::Target> =
                std::sync::LazyLock::new(|| $crate::target($name).expect("a target of that name"));
            (*TARGET)(data);
        });
    };
}
