//! snapshot status, verify and restore, which run the server binary because it knows the file
//! formats.

use std::{
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt,
};

use super::bad_arguments;
use crate::{
    Exit, Failure,
    cli::Read,
    output::{self, Answer, Backup, Style},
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
    output::show(style, Answer::Backup(&backup))
}

pub(super) async fn verify(line: &Read) -> Result<(), Failure> {
    let said = run(line, "verify", switches(line, &["skip-hash-check"])).await?;
    output::write_stdout(said.as_bytes())
}

pub(super) async fn restore(line: &Read) -> Result<(), Failure> {
    let mut flags = switches(line, &["skip-hash-check", "mark-compacted"]);
    let given = SERVER_FLAGS.iter().filter(|name| line.is_given(name));
    flags.extend(given.map(|name| format!("--{name}={}", line.text(name)).into()));
    let bump = line.int("bump-revision");
    flags.extend((bump != 0).then(|| format!("--bump-revision={bump}").into()));
    let said = run(line, "restore", flags).await?;
    output::write_stdout(said.as_bytes())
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
    arguments.extend(flags);
    server_program::run(line.text("holdfast"), arguments).await
}

fn parse(said: &str) -> Option<Backup> {
    let value = |name: &str| {
        let mut lines = said.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(found, _)| *found == name).map(|(_, v)| v)
    };
    Some(Backup {
        hash: u32::from_str_radix(value("hash")?, 16).ok()?,
        revision: value("revision")?.parse().ok()?,
        keys: value("keys")?.parse().ok()?,
        bytes: value("bytes")?.parse().ok()?,
        version: value("version")?.to_owned(),
    })
}
