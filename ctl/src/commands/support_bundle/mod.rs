//! support-bundle: collects diagnostics in one archive. It uses only what the cluster tells this
//! user, and what this user can read on this machine. It reads no keys of the store.

mod cluster;
mod local;
mod process;
mod redact;

use std::{
    ffi::OsStr,
    io,
    path::{Path, PathBuf},
    time::SystemTime,
};

use flate2::{Compression, write::GzEncoder};
use holdfast_certs::utc;

pub(crate) use self::process::{RUN_AS, run_as};
use self::redact::Redactor;
use super::bad_arguments;
use crate::{
    Exit, Failure,
    cli::{Credentials, Globals, SupportBundleArgs},
    http_client::PAGE_BYTES_MAX,
    new_files::{Access, NewFiles},
    output::{self, Format, Style},
};

/// The limit of one file of the archive. A longer log loses its beginning.
const MAX_FILE_BYTES: usize = PAGE_BYTES_MAX;

/// A file of the archive: its name, and its text or why that is missing.
type BundleFile = (String, Result<String, String>);

pub(super) async fn run(
    globals: &Globals,
    args: &SupportBundleArgs,
    style: Style,
) -> Result<(), Failure> {
    let now = SystemTime::now();
    let folder = format!("holdfast-support-{}", utc(now).replace([':', '-'], ""));
    let path = match &args.file {
        None => PathBuf::from(format!("{folder}.tar.gz")),
        Some(path) => path.clone(),
    };
    let Some(name) = path.file_name().and_then(OsStr::to_str) else {
        return bad_arguments(format!("{} is not the name of a file", path.display()));
    };
    let mut file = NewFiles::begin(path.parent().unwrap_or(Path::new("")), &[name])?;

    let mut redactor = Redactor::default();
    if let Some(
        Credentials::Token(secret)
        | Credentials::Password {
            password: Some(secret),
            ..
        },
    ) = &globals.credentials
    {
        redactor.add(secret);
    }
    let mut parts = vec![("versions.txt".to_owned(), Ok(local::versions(args).await))];
    parts.extend(cluster::collect(globals, args, &mut redactor).await);
    parts.extend(local::settings(args, &mut redactor).await);
    parts.extend(local::logs(args).await);

    let (mut files, mut missing) = (Vec::new(), Vec::new());
    for (name, outcome) in parts {
        match outcome {
            Ok(text) => files.push((name, redactor.apply(&text))),
            Err(reason) => missing.push(one_line(&redactor.apply(&format!("{name}: {reason}")))),
        }
    }
    let list = missing.iter().map(|line| format!("{line}\n")).collect();
    files.push(("missing.txt".to_owned(), list));
    let archive = pack(&folder, now, &files)
        .map_err(|error| Failure::new(Exit::Error, format!("cannot make the archive: {error}")))?;
    file.add(name, archive, Access::Owner)?;
    file.keep();
    report(style, &path, files.len(), &missing)
}

/// A reason may come from a server, which must not send escape sequences to the terminal.
fn one_line(text: &str) -> String {
    const MAX_CHARACTERS: usize = 500;
    let plain = text.trim().replace(char::is_control, " ");
    plain.chars().take(MAX_CHARACTERS).collect()
}

/// Text from outside as a part of a file name.
fn file_name(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-".contains(c);
    let plain = text.chars().map(|c| if is_plain(c) { c } else { '_' });
    plain.take(60).collect()
}

fn pack(folder: &str, now: SystemTime, files: &[(String, String)]) -> io::Result<Vec<u8>> {
    let since_1970 = now.duration_since(SystemTime::UNIX_EPOCH);
    let seconds = since_1970.unwrap_or_default().as_secs();
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(seconds);
        archive.append_data(&mut header, format!("{folder}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

fn report(style: Style, path: &Path, files: usize, missing: &[String]) -> Result<(), Failure> {
    let path = path.display().to_string();
    if style.format == Format::Json {
        let summary = serde_json::json!({ "file": path, "missing": missing });
        return output::write_stdout(format!("{summary}\n").as_bytes());
    }
    let mut message = format!("Wrote {path} with {files} files.\n");
    if !missing.is_empty() {
        message.push_str(&format!("Not collected:\n  {}\n", missing.join("\n  ")));
    }
    message.push_str("It has names of hosts, users and keys. Read it before you pass it on.\n");
    output::write_stdout(message.as_bytes())
}
