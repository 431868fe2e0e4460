//! Harness for black-box tests, which run the real server binary and act as clients.
//!
//! This crate must not know more of the server than its binary, its flags, its wire protocol and,
//! for tests that damage files, the directory names in its data directory. With
//! `HOLDFAST_TEST_SERVER`, the same tests run against a real etcd, which verifies the tests
//! themselves. Tests of Holdfast's own features start with [`holdfast_only`].
//!
//! The main types:
//!
//! * [`Server`] and [`cluster::Cluster`] start processes. By default they have profile `strict` and
//!   three tenants: `default`, whose root administers the platform; `inside`, which the test uses;
//!   and `neighbour`, which the harness keeps changing to expose missing isolation.
//!
//! * [`SharedServer`] gives a test its own tenant on a server that concurrent tests share.
//!
//! * [`Raw`] has the gRPC clients of one connection, and [`wire`] builds requests for it.
//!
//! * [`AuthServer`] is a server or a shared tenant with password authentication.
//!
//! * [`security::Site`] is a temporary directory with a CA, for tests that choose certificates.
//!
//! * [`checker::Load`] sends requests while a test injects faults, and checks the responses.

#![expect(
    clippy::panic,
    reason = "test code: a panic is the report of a failure"
)]

// Only `.cargo/protoc` uses this dependency. The line keeps cargo from reporting it as unused.
use protoc as _;

mod anything;
#[cfg(all(feature = "all", target_os = "linux"))]
mod apply_barrier;
mod binary;
mod bucket;
mod calls;
mod cpu;
mod disk;
mod errors;
mod go;
mod http;
mod log;
mod memory;
mod options;
mod ports;
mod process;
mod proxy;
mod raw;
mod running;
mod screen;
mod server;
mod shared_server;
mod tenancy;
mod unread;
mod users;
mod watching;

pub mod access;
pub mod attacks;
pub mod checker;
mod clock;
pub mod cluster;
pub mod fault_disk;
pub mod history;
pub mod raft_message;
pub mod security;
pub mod wire;

pub use anything::all_methods;
#[cfg(all(feature = "all", target_os = "linux"))]
pub use apply_barrier::ApplyBarrier;
pub use binary::{is_reference, reference_etcd, server_binary};
pub use bucket::Bucket;
pub use calls::{Call, reason, watch_range, watch_refusal};
pub use clock::FakeClock;
pub use cpu::{cpu_time, put_delay};
pub use disk::{SmallDisk, ThinDisk, copy_folder};
#[cfg(feature = "all")]
pub use errors::refused_by;
pub use errors::{bad_token, denied, denied_or_bad_token, fails, refused, unidentified};
pub use go::go_build;
pub use http::{HttpResponse, http_get, http_request};
pub use log::Log;
pub use memory::{MIB, anonymous_rss_bytes, assert_peak_rss_below, peak_rss_bytes, rss_bytes};
pub use options::{ROOT_KEY, ServerOptions, encryption_key_flag};
pub use ports::free_port;
pub use process::Exit;
pub use proxy::{Proxy, Route};
pub use raw::{Metadata, MetadataChannel, Raw};
pub use running::{Running, on_path, outcome, require_program};
pub use screen::{SCREEN_WIDTHS, Screen};
pub use server::Server;
pub use shared_server::SharedServer;
pub use tenancy::register_ca;
pub use unread::unread_response;
pub use users::{AuthServer, Kind, Permission, ROOT_PASSWORD, password_of};
pub use watching::{RawWatch, event_text, watch_key, watch_prefix};

use std::time::{Duration, Instant};

/// Variables that replace the short default timeouts of `holdfastctl` by [`PATIENCE`].
pub const CTL_TIMEOUTS: [(&str, &str); 2] = [
    ("ETCDCTL_DIAL_TIMEOUT", "20s"),
    ("ETCDCTL_COMMAND_TIMEOUT", "20s"),
];

/// Timeout for anything that must happen. It is long, because debug builds may share two cores.
pub const PATIENCE: Duration = Duration::from_secs(20);

/// Skips the calling test, with a message, if the server under test is a real etcd.
#[macro_export]
macro_rules! holdfast_only {
    () => {
        if $crate::is_reference() {
            eprintln!("skipped: only Holdfast does this");
            return;
        }
    };
}

/// Fails the calling test unless it runs as root.
#[track_caller]
pub fn require_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}

/// Waits for `future` for at most [`PATIENCE`]. `what` describes it in the error message.
pub async fn soon<F: Future>(what: &str, future: F) -> F::Output {
    within(PATIENCE, what, future).await
}

/// Waits for `future` for at most `limit`. `what` describes it in the error message.
pub async fn within<F: Future>(limit: Duration, what: &str, future: F) -> F::Output {
    match tokio::time::timeout(limit, future).await {
        Ok(output) => output,
        Err(_) => panic!("{what}: not within {limit:?}"),
    }
}

/// Polls `probe` until it returns `Some`, for at most `limit`. For conditions without a
/// notification.
pub async fn eventually<T, F, Fut>(limit: Duration, what: &str, mut probe: F) -> T
where
    F: FnMut() -> Fut,
    Fut: Future<Output = Option<T>>,
{
    let deadline = Instant::now() + limit;
    loop {
        if let Some(value) = probe().await {
            return value;
        }
        assert!(Instant::now() < deadline, "{what}: not within {limit:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Whether to run the long variants of the tests (`HOLDFAST_FULL=1`).
pub fn full_size() -> bool {
    std::env::var("HOLDFAST_FULL").is_ok_and(|value| value != "0" && !value.is_empty())
}
