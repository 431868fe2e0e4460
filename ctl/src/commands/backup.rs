//! snapshot status, verify and restore, and backup. They run the server binary, which can write a
//! data directory.

use std::ffi::OsStr;

use super::bad_arguments;
use crate::{
    Exit, Failure,
    cli::{
        BackupArgs, BackupCommand, Globals, NewMember, RestorePoint, RevisionBump, ServerProgram,
        SnapshotArgs, SnapshotRestoreArgs,
    },
    import,
    output::{self, Answer, Backup, Format, Style},
    server_program::{self, flag},
};

/// Flags for the server binary; `None` for each that is not given.
type Flags = Vec<Option<String>>;

pub(super) async fn status(
    file: &OsStr,
    server: &ServerProgram,
    style: Style,
) -> Result<(), Failure> {
    let said = run(server, "status", file, Vec::new()).await?;
    let Some(backup) = parse(&said) else {
        return Err(Failure::new(
            Exit::Error,
            format!(
                "unexpected output of the server's program, which may have another version: {said}"
            ),
        ));
    };
    output::show(style, Answer::Backup(&backup))?;
    // Scripts for etcd parse the standard output.
    if style.format != Format::Json {
        for line in said.lines().skip_while(|line| !line.contains("tenants: ")) {
            output::write_stderr(format!("{line}\n").as_bytes());
        }
    }
    Ok(())
}

pub(super) async fn verify(args: &SnapshotArgs) -> Result<(), Failure> {
    let said = run(&args.server, "verify", &args.file, snapshot_flags(args)).await?;
    output::write_stdout(said.as_bytes())
}

pub(super) async fn restore(globals: &Globals, args: &SnapshotRestoreArgs) -> Result<(), Failure> {
    let (snapshot, mut flags) = (&args.snapshot, member_flags(&args.member));
    if let Some(tenant) = &args.to_tenant {
        if let Some((name, _)) = flags.iter().flatten().find_map(|flag| flag.split_once('=')) {
            return bad_arguments(format!(
                "{name} is for a data directory, not for --to-tenant"
            ));
        }
        if tenant.is_empty() {
            return bad_arguments("--to-tenant needs the name of a tenant");
        }
        return Box::pin(import::restore(globals, args, tenant)).await;
    }
    flags.extend(snapshot_flags(snapshot));
    flags.extend(bump_flags(&args.bump));
    flags.push(flag("output", &args.output));
    let said = run(&snapshot.server, "restore", &snapshot.file, flags).await?;
    output::write_stdout(said.as_bytes())
}

/// backup list, verify and restore.
pub(super) async fn of_archive(args: &BackupArgs, style: Style) -> Result<(), Failure> {
    let (what, mut flags) = match &args.command {
        BackupCommand::List => ("list", Vec::new()),
        BackupCommand::Verify(point) => ("verify", point_flags(point)),
        BackupCommand::Restore {
            point,
            output,
            member,
            bump,
            ignore_other_restores,
        } => {
            let mut flags = [point_flags(point), member_flags(member), bump_flags(bump)].concat();
            flags.push(flag("output", output));
            flags.push(switch("ignore-other-restores", *ignore_other_restores));
            ("restore", flags)
        }
    };
    flags.extend([
        flag("backup-url", &args.backup_url),
        flag("backup-key", &args.backup_key),
        flag("backup-key-file", &args.backup_key_file),
        flag("timeline", &args.timeline),
        flag("tenant", &args.tenant),
        switch("json", style.format == Format::Json),
    ]);
    let mut arguments = vec!["backup".into(), what.into()];
    arguments.extend(flags.into_iter().flatten().map(Into::into));
    let said = server_program::run(&args.server.holdfast, arguments).await?;
    output::write_stdout(said.as_bytes())
}

fn snapshot_flags(args: &SnapshotArgs) -> Flags {
    vec![
        flag("backup-key", &args.backup_key),
        flag("backup-key-file", &args.backup_key_file),
        flag("tenant", &args.tenant),
        exclude_flag(&args.exclude),
        switch("skip-hash-check", args.skip_hash_check),
    ]
}

fn point_flags(point: &RestorePoint) -> Flags {
    vec![
        flag("revision", &point.revision),
        flag("at", &point.at),
        exclude_flag(&point.exclude),
    ]
}

fn member_flags(member: &NewMember) -> Flags {
    vec![
        flag("data-dir", &member.data_dir),
        flag("wal-dir", &member.wal_dir),
        flag("name", &member.name),
        flag("initial-cluster", &member.initial_cluster),
        flag("initial-cluster-token", &member.initial_cluster_token),
        flag(
            "initial-advertise-peer-urls",
            &member.initial_advertise_peer_urls,
        ),
        flag("profile", &member.profile),
        flag("encryption-key", &member.encryption_key),
        flag(
            "encryption-recovery-key-file",
            &member.encryption_recovery_key_file,
        ),
    ]
}

fn bump_flags(bump: &RevisionBump) -> Flags {
    let amount = Some(bump.bump_revision).filter(|amount| *amount != 0);
    vec![
        flag("bump-revision", &amount),
        switch("mark-compacted", bump.mark_compacted),
    ]
}

fn exclude_flag(tenants: &[String]) -> Option<String> {
    (!tenants.is_empty()).then(|| format!("--exclude={}", tenants.join(",")))
}

fn switch(name: &str, is_set: bool) -> Option<String> {
    is_set.then(|| format!("--{name}"))
}

async fn run(
    server: &ServerProgram,
    what: &str,
    file: &OsStr,
    flags: Flags,
) -> Result<String, Failure> {
    let mut arguments = vec!["snapshot".into(), what.into(), file.into()];
    arguments.extend(flags.into_iter().flatten().map(Into::into));
    server_program::run(&server.holdfast, arguments).await
}

fn parse(said: &str) -> Option<Backup> {
    let value = |name: &str| {
        let mut lines = said.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(found, _)| *found == name).map(|(_, v)| v)
    };
    let names = |name| {
        let list = value(name).unwrap_or_default().split_whitespace();
        list.map(str::to_owned).collect()
    };
    Some(Backup {
        hash: u32::from_str_radix(value("hash")?, 16).ok()?,
        revision: value("revision")?.parse().ok()?,
        keys: value("keys")?.parse().ok()?,
        bytes: value("bytes")?.parse().ok()?,
        version: value("version")?.to_owned(),
        tenants: names("tenants"),
        backup_key: value("backup key").unwrap_or_default().to_owned(),
        missing_tenants: names("missing tenants"),
    })
}
