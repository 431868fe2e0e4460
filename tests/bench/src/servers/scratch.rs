//! The directory of a run, and the cleanup when the run is interrupted.

use crate::{client::thread::runtime, process::kill_children};
use anyhow::{Context, Result, anyhow};
use std::{
    fs,
    io::{self, Write},
    panic,
    path::Path,
    process, thread,
};
use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};

/// File system type of tmpfs in `statfs(2)`.
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// The parent of all temporary directories of this process. It is deleted on drop.
pub(crate) struct Scratch {
    _directory: TempDir,
}

impl Scratch {
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        let directory = TempDir::with_prefix_in("holdfast-bench-", parent)
            .with_context(|| format!("cannot create a directory in {}", parent.display()))?;
        tempfile::env::override_temp_dir(directory.path())
            .map_err(|other| anyhow!("this run already uses {}", other.display()))?;
        clean_up_on_panic(directory.path());
        clean_up_on_signal(directory.path())?;
        if rustix::fs::statfs(parent).is_ok_and(|found| found.f_type == TMPFS_MAGIC) {
            println!(
                "WARNING: {} is in memory, where a sync costs nothing. THE FIGURES ARE NOT VALID. \
                 Set --dir to a directory on a disk.",
                parent.display()
            );
        }
        Ok(Self {
            _directory: directory,
        })
    }
}

/// The harness reports failures by panics, which run no destructors in a release build.
fn clean_up_on_panic(directory: &Path) {
    let (directory, print) = (directory.to_owned(), panic::take_hook());
    panic::set_hook(Box::new(move |panic| {
        print(panic);
        clean_up_and_exit(&directory);
    }));
}

fn clean_up_on_signal(directory: &Path) -> Result<()> {
    let runtime = runtime()?;
    for kind in [
        SignalKind::interrupt(),
        SignalKind::terminate(),
        SignalKind::hangup(),
    ] {
        let _context = runtime.enter();
        let (mut signal, directory) = (signal(kind)?, directory.to_owned());
        runtime.spawn(async move {
            signal.recv().await;
            // After a hangup, `eprintln!` would panic.
            let _ = writeln!(io::stderr(), "stopped by signal {}", kind.as_raw_value());
            clean_up_and_exit(&directory);
        });
    }
    thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

fn clean_up_and_exit(directory: &Path) {
    kill_children();
    if let Err(error) = fs::remove_dir_all(directory) {
        eprintln!("cannot remove {}: {error}", directory.display());
    }
    process::exit(2);
}
