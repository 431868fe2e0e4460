//! The output formats that each command supports.

use crate::{
    Failure,
    cli::{
        AuthCommand, BackupCommand, CertCommand, Command, MemberCommand, RoleCommand,
        SnapshotCommand, TokenKeyCommand, UserCommand,
    },
    output::{self, Format},
};

/// etcdctl checks the format only after the request. Here, a put that is reported as failed must not
/// have been executed.
pub(super) fn check(command: &Command, format: Format) -> Result<(), Failure> {
    match format {
        Format::Table if !has_table(command) => Err(output::unsupported(format)),
        Format::Fields if !has_fields(command) => Err(output::unsupported(format)),
        _ => Ok(()),
    }
}

fn has_fields(command: &Command) -> bool {
    match command {
        Command::Auth(AuthCommand::Status)
        | Command::User(UserCommand::List | UserCommand::Get { detail: false, .. })
        | Command::Access(_)
        | Command::Whoami
        | Command::CanI(_)
        | Command::WhoCan(_)
        | Command::Audit(_)
        | Command::DevCluster(_)
        | Command::Snapshot(SnapshotCommand::Verify { .. } | SnapshotCommand::Restore(_))
        | Command::Recover(_)
        | Command::Backup(_)
        | Command::Migrate(_)
        | Command::MoveLeader { .. }
        | Command::Restore(_)
        | Command::Profile(_)
        | Command::Upgrade(_)
        | Command::Encryption(_)
        | Command::Status
        | Command::Top(_) => false,
        Command::Member(command) => matches!(command, MemberCommand::List { .. }),
        Command::Cert(command) => is_for_tenant(command),
        _ => true,
    }
}

/// Whether the command supports `-w table`, or prints the same in every format.
fn has_table(command: &Command) -> bool {
    match command {
        Command::Endpoint { .. }
        | Command::Member(MemberCommand::List { .. })
        | Command::Compaction { .. }
        | Command::Defrag { .. }
        | Command::MakeMirror(_)
        | Command::Check(_)
        | Command::Snapshot(SnapshotCommand::Save { .. } | SnapshotCommand::Status { .. })
        | Command::Auth(AuthCommand::Enable | AuthCommand::Disable)
        | Command::User(UserCommand::Limit(_))
        | Command::Role(RoleCommand::Limit(_))
        | Command::Top(_)
        | Command::Cert(CertCommand::List { .. })
        | Command::Console { .. }
        | Command::Upgrade(_)
        | Command::Status
        | Command::TokenKey(TokenKeyCommand::List) => true,
        Command::Tenant(_) => true,
        Command::Backup(command) => matches!(command, BackupCommand::List { .. }),
        Command::Cert(command) => is_for_tenant(command),
        _ => false,
    }
}

fn is_for_tenant(command: &CertCommand) -> bool {
    match command {
        CertCommand::CreateCa(args) => args.tenant.is_some(),
        CertCommand::CreateClient(args) => args.tenant.is_some(),
        _ => false,
    }
}
