//! The command line.

use crate::presets::{PRESETS, Preset};
use anyhow::{Context, Result, bail};
use clap::builder::{PossibleValuesParser, TypedValueParser};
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
    /// Selects the faults, the operations and the sizes. See tests/endurance/README.md.
    #[arg(long, default_value = "all", value_parser = preset_parser())]
    pub(crate) preset: &'static Preset,
    /// How long faults and operations are drawn, such as 90s, 10m or 1h. The default is the
    /// preset's.
    #[arg(long, value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Number of tenants in both clusters together. The default is the preset's.
    #[arg(long)]
    tenants: Option<usize>,
    /// New directory for data, logs and reports.
    #[arg(long, default_value_os_t = format!("target/endurance/{}", now()).into())]
    pub(crate) out: PathBuf,
    /// Draw only these of the preset's faults and operations.
    #[arg(long, value_delimiter = ',', value_name = "KIND,…")]
    pub(crate) only: Vec<String>,
    /// Start with the new release, also if the preset has an upgrade.
    #[arg(long)]
    no_upgrade: bool,
}

impl Options {
    pub(crate) fn duration(&self) -> Duration {
        self.duration.unwrap_or(self.preset.duration)
    }

    pub(crate) fn tenants(&self) -> usize {
        self.tenants.unwrap_or(self.preset.tenants)
    }

    /// Whether the run begins on the previous release.
    pub(crate) fn upgrades(&self) -> bool {
        self.preset.upgrades && !self.no_upgrade
    }
}

fn preset_parser() -> impl TypedValueParser<Value = &'static Preset> {
    PossibleValuesParser::new(PRESETS.iter().map(|preset| preset.name)).try_map(|name| {
        let preset = PRESETS.iter().find(|preset| preset.name == name);
        preset.context("no preset has this name")
    })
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
