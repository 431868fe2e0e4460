//! The command line.

use anyhow::{Result, bail};
use holdfast_harness::security::jwt::now;
use std::{path::PathBuf, time::Duration};

/// Runs two clusters under traffic, faults and operations, and checks what clients see.
///
/// HOLDFAST_BIN names the server under test, and HOLDFAST_PREVIOUS_BIN that of the previous
/// release. The first needs its holdfastctl beside it.
#[derive(Clone, clap::Parser)]
pub(crate) struct Options {
    /// Seed of all choices. The timing of processes still differs between runs.
    #[arg(long, env = "HOLDFAST_SEED", default_value_t = rand::random::<u32>().into())]
    #[arg(hide_default_value = true)]
    pub(crate) seed: u64,
    /// How long faults and operations are drawn, such as 90s, 10m or 1h.
    #[arg(long, default_value = "1h", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Number of tenants in both clusters together.
    #[arg(long, default_value_t = 100)]
    pub(crate) tenants: usize,
    /// New directory for data, logs and reports.
    #[arg(long, default_value_os_t = format!("target/endurance/{}", now()).into())]
    pub(crate) out: PathBuf,
    /// Run only traffic on the new release, and check that it reaches a steady state.
    #[arg(long, conflicts_with = "only")]
    pub(crate) no_faults: bool,
    /// Draw only these kinds of faults and operations.
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    pub(crate) only: Vec<String>,
    /// Start with the new release and its format level.
    #[arg(long)]
    no_upgrade: bool,
}

impl Options {
    /// Whether the run begins on the previous release.
    pub(crate) fn upgrades(&self) -> bool {
        !self.no_upgrade && !self.no_faults
    }
}

fn parse_duration(text: &str) -> Result<Duration> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit_seconds = match &text[number.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3600,
        unit => bail!("the unit {unit} is none of s, m and h"),
    };
    Ok(Duration::from_secs(unit_seconds) * number.parse()?)
}
