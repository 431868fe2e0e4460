//! The settings that all attacks share.

use crate::{
    arguments::{count, positive, seconds},
    servers::ServerArguments,
};
use anyhow::{Context, Result};
use std::time::Duration;

/// The password of all users that have one. It is useless without a client certificate.
pub(super) const PASSWORD: &str = "password of the benchmark";

/// The server's default of `--memory-budget-bytes`.
const DEFAULT_MEMORY_BUDGET_BYTES: u64 = 1 << 30;

/// Memory that a member may use beyond `--memory-budget-bytes`.
const MEMORY_MARGIN_BYTES: u64 = 256 << 20;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Placement {
    /// Both use all members
    Together,
    /// B uses one follower, and A the other members
    Apart,
}

/// A factor for the sizes of attacks.
#[derive(Clone, Copy)]
pub(super) struct Scale(pub(super) f64);

impl Scale {
    /// The scaled count. It is 0 only if `count` is.
    pub(super) fn of(self, count: usize) -> usize {
        (count as f64 * self.0).ceil() as usize
    }
}

#[derive(clap::Args)]
pub(super) struct Settings {
    #[command(flatten)]
    pub(super) servers: ServerArguments,
    /// Which members A and B use
    #[arg(long, default_value = "together")]
    pub(super) placement: Placement,
    /// Length of each attack at its full size
    #[arg(long = "seconds", value_name = "SECONDS")]
    #[arg(default_value = "5", value_parser = seconds(2.0))]
    pub(super) duration: Duration,
    /// Factor for the numbers of keys, watches, leases, connections and requests
    #[arg(long, default_value = "1", value_parser = |text: &str| positive(text).map(Scale))]
    pub(super) scale: Scale,
    /// For `weights`: puts in flight of each user or tenant
    #[arg(long, default_value = "1024", value_parser = count)]
    pub(super) in_flight: usize,
}

impl Settings {
    /// Length of the measurement without an attack.
    pub(super) fn calm_duration(&self) -> Duration {
        self.duration * 2 / 5
    }

    /// The highest resident memory that a member may reach.
    pub(super) fn memory_limit_bytes(&self) -> Result<u64> {
        let flags = self.servers.server_flags.as_deref().unwrap_or_default();
        let Some((_, rest)) = flags.rsplit_once("-memory-budget-bytes") else {
            return Ok(DEFAULT_MEMORY_BUDGET_BYTES + MEMORY_MARGIN_BYTES);
        };
        let mut words = rest.trim_start_matches('=').split_whitespace();
        let budget = words.next().unwrap_or_default().parse::<u64>();
        let budget = budget.context("--memory-budget-bytes must be a number of bytes")?;
        Ok(budget.saturating_add(MEMORY_MARGIN_BYTES))
    }
}
