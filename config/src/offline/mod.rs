//! The offline commands: those that the server binary runs on snapshots, archives and data
//! directories, without starting a member.
//!
//! Users type them into `holdfastctl` or into `holdfast`, and both parse them with these types.
//! Only the server binary can write a data directory, so `holdfastctl` starts it with the parsed
//! [`OfflineCommand`] as JSON. Unknown fields are refused: a binary of another release must not
//! ignore a flag. This module must not know how the commands work.

#![allow(missing_docs, reason = "clap would show the comments as help")]
#![allow(clippy::large_enum_variant, reason = "a process has one command")]

mod flags;

use std::path::PathBuf;

use clap::{Parser, Subcommand};
use serde::{Deserialize, Serialize};

pub use flags::{
    ArchiveArgs, ArchiveRestoreArgs, BackupCommand, NewMember, RestoreArgs, RestoreIntoArgs,
    RestorePoint, RevisionBump, SettingsFiles, SnapshotArgs,
};

/// The first argument of the server binary if the second is an [`OfflineCommand`] as JSON. A pipe
/// could not carry it, because the server executes itself again to apply `--env-file`.
pub const JSON_ARGUMENT: &str = "__offline-command";

#[derive(Parser, Serialize, Deserialize)]
#[command(args_override_self = true)]
#[serde(deny_unknown_fields)]
pub enum OfflineCommand {
    #[command(subcommand)]
    Snapshot(SnapshotAction),
    Backup {
        #[command(flatten)]
        archive: ArchiveArgs,
        /// Print the list as JSON.
        #[arg(long, global = true)]
        json: bool,
        #[command(subcommand)]
        command: BackupCommand,
    },
    #[command(subcommand)]
    Recover(RecoverAction),
    /// For `holdfastctl tenant rollback`, which must leave no plain file: writes a report for the
    /// user, a zero byte, and the snapshot of one tenant to standard output.
    #[command(skip)]
    StreamTenant(ArchiveArgs, RestorePoint),
}

#[derive(Subcommand, Serialize, Deserialize)]
pub enum SnapshotAction {
    Status { file: PathBuf },
    Verify(SnapshotArgs),
    Restore(RestoreArgs),
}

#[derive(Subcommand, Serialize, Deserialize)]
pub enum RecoverAction {
    Status { data_dir: PathBuf },
}

impl OfflineCommand {
    /// Parses the arguments of `holdfast`, without the name of the program.
    ///
    /// # Errors
    /// They are no valid command.
    pub fn from_arguments(arguments: &[String]) -> Result<Self, clap::Error> {
        Self::try_parse_from(
            ["holdfast"]
                .into_iter()
                .chain(arguments.iter().map(String::as_str)),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_keeps_its_values_as_json_and_an_unknown_field_is_refused() {
        let line =
            "snapshot restore --name old --name=a=b --wal-dir= --env-file e --restore-time t -- -f";
        let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
        let json =
            serde_json::to_string(&OfflineCommand::from_arguments(&arguments).unwrap()).unwrap();
        let OfflineCommand::Snapshot(SnapshotAction::Restore(args)) =
            serde_json::from_str(&json).unwrap()
        else {
            panic!("{json}");
        };
        let mut settings = args.member.settings(&args.settings);
        settings.sort();
        assert_eq!(settings, ["--env-file=e", "--name=a=b", "--wal-dir="]);
        assert_eq!(args.snapshot.file.to_str(), Some("-f"));
        assert_eq!(args.restore_time.as_deref(), Some("t"));

        let newer =
            serde_json::from_str::<OfflineCommand>(&json.replace("restore_time", "new_flag"));
        assert!(
            newer
                .err()
                .unwrap()
                .to_string()
                .contains("unknown field `new_flag`")
        );
    }
}
