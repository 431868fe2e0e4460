//! Slow disks and links, for any server. `slow_sync.c` delays the syncs, and the harness's proxies
//! delay the traffic between members.

use super::Program;
use crate::arguments::milliseconds;
use anyhow::{Context, Result, ensure};
use holdfast_harness::cluster::{ClusterOptions, Link};
use std::{
    fs::{self, File},
    io::Write,
    path::PathBuf,
    process::Command,
    time::Duration,
};
use tempfile::TempDir;

/// The delays of healthy members. With `None`, the syncs or links are not intercepted at all.
#[derive(Clone, Copy, Default, clap::Args)]
pub(crate) struct Delays {
    /// Time that is added to each sync of each member
    #[arg(long = "sync-delay-ms", value_name = "MS", value_parser = milliseconds)]
    pub(crate) sync: Option<Duration>,
    /// Time that is added to each round trip between members; clients are not delayed
    #[arg(long = "round-trip-ms", value_name = "MS", value_parser = milliseconds)]
    pub(crate) round_trip: Option<Duration>,
}

/// One direction of a link with this round-trip time.
pub(super) fn link(round_trip: Duration) -> Link {
    Link {
        delay: round_trip / 2,
        ..Link::default()
    }
}

/// The program of `slow_sync.c`, and its control file for each member.
pub(super) struct SlowDisks(TempDir);

impl SlowDisks {
    /// Compiles at run time, so that the workspace also builds on systems without seccomp.
    pub(super) fn build() -> Result<Self> {
        let directory = TempDir::new()?;
        fs::write(
            directory.path().join("slow_sync.c"),
            include_str!("slow_sync.c"),
        )?;
        let status = Command::new("cc")
            .current_dir(&directory)
            .args(["-std=gnu23", "-O2", "-o", "slow_sync", "slow_sync.c"])
            .status()
            .context("cannot run cc, which is needed to delay syncs")?;
        ensure!(status.success(), "cannot compile slow_sync.c: {status}");
        Ok(Self(directory))
    }

    /// Lets all members run `program` with its delay of syncs.
    pub(super) fn wrap(
        &self,
        program: &Program,
        options: ClusterOptions,
    ) -> Result<ClusterOptions> {
        let mut options = options
            .binary(self.0.path().join("slow_sync"))
            .env("SLOW_SYNC_PROGRAM", &program.path.to_string_lossy());
        for member in 0..program.members {
            let control = self.control(member);
            File::create(&control)?;
            self.set_delay(member, program.delays.sync.unwrap_or_default())?;
            options = options.member_env(member, "SLOW_SYNC_CONTROL", &control.to_string_lossy());
        }
        Ok(options)
    }

    pub(super) fn set_delay(&self, member: usize, delay: Duration) -> Result<()> {
        // The file is mapped, so it must not be truncated.
        let mut control = File::options().write(true).open(self.control(member))?;
        Ok(control.write_all(&i64::try_from(delay.as_micros())?.to_ne_bytes())?)
    }

    fn control(&self, member: usize) -> PathBuf {
        self.0.path().join(format!("delay-{member}"))
    }
}
