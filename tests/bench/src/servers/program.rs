//! The server binaries of a run, and their settings.

use super::Delays;
use crate::arguments::count;
use anyhow::{Context, Result};
use std::{
    env,
    path::{self, Path, PathBuf},
    process::Command,
};

#[derive(clap::Args)]
pub(crate) struct ServerArguments {
    /// The Holdfast binary [default: the one beside this program]
    #[arg(long, value_name = "PATH")]
    holdfast: Option<PathBuf>,
    /// Further flags for Holdfast, separated by spaces
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true)]
    pub(crate) server_flags: Option<String>,
    /// Turns encryption at rest off: for all servers, or only for that of --before
    #[arg(long, value_name = "SERVERS", value_parser = ["all", "before"])]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "all")]
    unencrypted: Option<String>,
    /// Members of each cluster
    #[arg(long, default_value = "3", value_parser = count)]
    pub(crate) members: usize,
    /// Parent of the temporary data directories; it should be on a real disk
    #[arg(long, default_value = "/var/tmp")]
    pub(crate) dir: PathBuf,
}

/// A server binary, and how to start it.
#[derive(Clone)]
pub(crate) struct Program {
    /// Its name in tables.
    pub(crate) name: &'static str,
    /// The line of `--version` that has its version.
    pub(crate) version: String,
    pub(crate) is_etcd: bool,
    pub(crate) members: usize,
    pub(crate) is_unencrypted: bool,
    /// See [`Self::for_kubernetes`].
    pub(super) serves_kubernetes: bool,
    pub(super) path: PathBuf,
    pub(crate) flags: Vec<String>,
    pub(crate) delays: Delays,
}

impl Program {
    /// Holdfast also makes a continuous backup. etcd runs as kubeadm starts it: it verifies
    /// certificates, but checks no permissions.
    pub(crate) fn for_kubernetes(&self) -> Self {
        Self {
            serves_kubernetes: true,
            ..self.clone()
        }
    }
}

impl ServerArguments {
    /// The Holdfast under test.
    pub(crate) fn holdfast(&self) -> Result<Program> {
        let beside = env::current_exe()?.with_file_name("holdfast");
        self.program("Holdfast", self.holdfast.as_ref().unwrap_or(&beside))
    }

    pub(crate) fn etcd(&self, path: &Path) -> Result<Program> {
        Ok(Program {
            is_etcd: true,
            flags: Vec::new(),
            ..self.program("etcd", path)?
        })
    }

    /// Checks that a binary runs, and prints its version.
    pub(crate) fn program(&self, name: &'static str, path: &Path) -> Result<Program> {
        // Members run in another directory.
        let path = path::absolute(path)?;
        let output = Command::new(&path).arg("--version").output();
        let output = output.with_context(|| format!("cannot run {}", path.display()))?;
        let text = String::from_utf8_lossy(&output.stdout);
        // Holdfast's first line has the version of etcd with which it is compatible.
        let own = text.lines().find(|line| line.starts_with("Holdfast"));
        let version = own.or(text.lines().next()).unwrap_or("unknown");
        let is_unencrypted = self
            .unencrypted
            .as_deref()
            .is_some_and(|servers| servers == "all" || servers == name);
        let note = if is_unencrypted { ", unencrypted" } else { "" };
        println!("{name}: {} ({version}){note}", path.display());
        let flags = self.server_flags.as_deref().unwrap_or_default();
        Ok(Program {
            name,
            version: version.to_owned(),
            is_etcd: false,
            members: self.members,
            is_unencrypted,
            serves_kubernetes: false,
            path,
            flags: flags.split_whitespace().map(str::to_owned).collect(),
            delays: Delays::default(),
        })
    }
}
