//! The restores, and the other commands that read a backup (`docs/operations/restore.md`).
//!
//! Each command reads a `source`, which is a snapshot file (`snapshot`) or one timeline of an
//! archive (`archive`), and prints its `summary`. Only then does it change something:
//!
//! * `tenant` uploads one tenant's keys to a running tenant, as its root.
//! * `cluster` writes the data directory of a member.
//! * `site` sends tenants to the fleet port of another cluster.
//! * `export` writes one tenant as a snapshot file.
//!
//! Only this process reads the backup, with the caller's key. It never writes to it.

mod archive;
mod cluster;
mod downloads;
mod export;
mod found;
mod later;
mod list;
mod member;
mod site;
mod snapshot;
mod source;
mod summary;
mod tenant;
mod verify;

use std::{fmt::Display, path::Path, time::UNIX_EPOCH};

use holdfast_runtime::terminal::escape_controls;
use parking_lot::Mutex;

use crate::{Exit, Failure, output, signals::until_interrupted};
pub(crate) use cluster::cluster;
pub(crate) use export::export;
pub(crate) use list::list;
pub(crate) use site::site;
pub(crate) use tenant::tenant;
pub(crate) use verify::verify;

/// Each failure only ends up as a sentence for the user.
type Error = Box<dyn std::error::Error + Send + Sync>;

/// Tenants that are read or sent at once.
const WORKERS: usize = 4;
const DRY_RUN_MESSAGE: &str =
    "This was a dry run, which checks the backup but not the target: nothing has changed.";

/// Runs blocking work. At a signal, this returns without waiting for it, so that the caller removes
/// its temporary files and the process ends.
async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Failure> {
    until_interrupted(async {
        let (done, result) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().spawn(move || done.send(work()).is_ok());
        thread.map_err(failure)?;
        result.await.map_err(failure)?.map_err(failure)
    })
    .await
}

/// Applies `work` to all items on [`WORKERS`] threads, and returns the results in the same order.
fn in_parallel<I: Send, T: Send>(items: Vec<I>, work: impl Fn(I) -> T + Sync) -> Vec<T> {
    let (queue, results) = (
        Mutex::new(items.into_iter().enumerate()),
        Mutex::new(Vec::new()),
    );
    let run = || {
        for (position, item) in std::iter::from_fn(|| queue.lock().next()) {
            let result = work(item);
            results.lock().push((position, result));
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..WORKERS {
            // Fewer threads only take longer.
            let _ = std::thread::Builder::new().spawn_scoped(scope, run);
        }
        run();
    });
    let mut results = results.into_inner();
    results.sort_unstable_by_key(|(position, _)| *position);
    results.into_iter().map(|(_, result)| result).collect()
}

/// A runtime for the requests of one thread.
fn runtime() -> std::io::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
}

/// Prints whole lines, which may have names from a backup. A closed output stops no restore.
fn print(lines: impl AsRef<str>) {
    let text = escape_controls(lines.as_ref().trim_end().as_bytes());
    let _ = output::write_stdout(format!("{text}\n").as_bytes());
}

fn failure(error: impl Display) -> Failure {
    Failure::new(Exit::Error, error.to_string())
}

fn failed_at(path: &Path, error: impl Display) -> Error {
    format!("{}: {error}", path.display()).into()
}

/// The present time in milliseconds since 1970.
fn now_ms() -> u64 {
    let elapsed = UNIX_EPOCH.elapsed().unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}
