//! snapshot status, verify and restore, and backup. They run the server binary, which can write a
//! data directory.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use super::bad_arguments;
use crate::{
    Exit, Failure,
    cli::{Globals, Read},
    import,
    output::{self, Answer, Backup, Format, Style},
    server_program,
};

/// The flags of `snapshot restore` that are passed on to the server binary.
const SERVER_FLAGS: [&str; 7] = [
    "data-dir",
    "wal-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "profile",
];

/// The same for `backup`.
const ARCHIVE_FLAGS: [&str; 8] = [
    "backup-url",
    "exclude",
    "backup-key-file",
    "timeline",
    "tenant",
    "revision",
    "at",
    "output",
];

/// The flags that choose and decrypt the other tenants of a snapshot.
const TENANT_FLAGS: [&str; 4] = ["backup-key-file", "tenant", "exclude", "output"];

pub(super) async fn status(line: &Read, style: Style) -> Result<(), Failure> {
    let said = run(line, "status", Vec::new()).await?;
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

pub(super) async fn verify(line: &Read) -> Result<(), Failure> {
    let said = run(line, "verify", switches(line, &["skip-hash-check"])).await?;
    output::write_stdout(said.as_bytes())
}

pub(super) async fn restore(globals: &Globals, line: &Read) -> Result<(), Failure> {
    if let (true, [file]) = (line.is_given("to-tenant"), line.positional()) {
        if let Some(name) = SERVER_FLAGS.iter().find(|name| line.is_given(name)) {
            return bad_arguments(format!(
                "--{name} is for a data directory, not for --to-tenant"
            ));
        }
        if line.text("to-tenant").is_empty() {
            return bad_arguments("--to-tenant needs the name of a tenant");
        }
        return Box::pin(import::restore(
            globals,
            line,
            OsStr::from_bytes(file).as_ref(),
        ))
        .await;
    }
    let said = run(line, "restore", restore_flags(line)).await?;
    output::write_stdout(said.as_bytes())
}

/// backup list, verify and restore.
pub(super) async fn of_archive(line: &Read, what: &str, style: Style) -> Result<(), Failure> {
    if !line.positional().is_empty() {
        return bad_arguments(format!(
            "backup {what} takes no arguments: give --backup-url"
        ));
    }
    let mut arguments = vec!["backup".into(), what.into()];
    arguments.extend(values(line, &ARCHIVE_FLAGS).chain(restore_flags(line)));
    arguments.extend(switches(line, &["ignore-other-restores"]));
    arguments.extend((style.format == Format::Json).then(|| "--json".into()));
    let said = server_program::run(line.text("holdfast"), arguments).await?;
    output::write_stdout(said.as_bytes())
}

fn restore_flags(line: &Read) -> Vec<OsString> {
    let mut flags = switches(line, &["skip-hash-check", "mark-compacted"]);
    flags.extend(values(line, &SERVER_FLAGS));
    let bump = line.int("bump-revision");
    flags.extend((bump != 0).then(|| format!("--bump-revision={bump}").into()));
    flags
}

/// Those of the flags that are given, with their values.
fn values(line: &Read, names: &[&str]) -> impl Iterator<Item = OsString> {
    let given = names.iter().filter(|name| line.is_given(name));
    given.map(|name| format!("--{name}={}", line.text(name)).into())
}

/// Those of the boolean flags that are set.
fn switches(line: &Read, names: &[&str]) -> Vec<OsString> {
    let set = names.iter().filter(|name| line.flag(name));
    set.map(|name| format!("--{name}").into()).collect()
}

async fn run(line: &Read, what: &str, flags: Vec<OsString>) -> Result<String, Failure> {
    let [file] = line.positional() else {
        return bad_arguments(format!("snapshot {what} expects one argument <filename>"));
    };
    let mut arguments = vec![
        "snapshot".into(),
        what.into(),
        OsStr::from_bytes(file).into(),
    ];
    arguments.extend(flags.into_iter().chain(values(line, &TENANT_FLAGS)));
    server_program::run(line.text("holdfast"), arguments).await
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
