//! Values of the command line that several commands have.

use anyhow::{Result, ensure};
use std::{num::NonZeroUsize, time::Duration};

/// What competes for the server.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Mode {
    /// Users of one tenant
    Users,
    /// Different tenants
    Tenants,
}

impl Mode {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Users => "users",
            Self::Tenants => "tenants",
        }
    }
}

/// Parses a count of at least 1.
pub(crate) fn count(text: &str) -> Result<usize> {
    Ok(text.parse::<NonZeroUsize>()?.get())
}

/// Parses a rate or a factor.
pub(crate) fn positive(text: &str) -> Result<f64> {
    let number = text.parse()?;
    ensure!((1e-3..=1e6).contains(&number), "expected 0.001 to 1000000");
    Ok(number)
}

/// A parser of at least `minimum` seconds.
pub(crate) fn seconds(minimum: f64) -> impl Fn(&str) -> Result<Duration> + Clone {
    move |text| {
        let seconds = text.parse()?;
        ensure!(seconds >= minimum, "expected at least {minimum} seconds");
        Ok(Duration::try_from_secs_f64(seconds)?)
    }
}

/// Parses a time in milliseconds, which may have a fraction.
pub(crate) fn milliseconds(text: &str) -> Result<Duration> {
    Ok(Duration::try_from_secs_f64(text.parse::<f64>()? / 1e3)?)
}

/// Whether `name` is among the `given` names. Without names, everything is selected.
pub(crate) fn is_selected(given: &[String], name: &str) -> bool {
    given.is_empty() || given.iter().any(|given| given == name)
}
