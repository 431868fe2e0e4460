//! `audit verify`. It reads audit log files and needs no server.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fmt::Display,
    io,
    path::{Path, PathBuf},
};

use holdfast_audit::{
    Position, PublicKey,
    read::{self, VerifyOptions},
};
use holdfast_runtime::input;

use super::{bad_arguments, items};
use crate::{
    Exit, Failure,
    cli::{AuditCommand, AuditVerifyArgs},
    go_syntax::quote,
    output::{self, CommandOutput, Style, Verified},
};

/// Maximum size of a public key file; far more than one cluster needs.
const MAX_KEY_FILE_BYTES: u64 = 64 * 1024;

pub(super) fn run(command: &AuditCommand, style: Style) -> Result<(), Failure> {
    match command {
        AuditCommand::Verify(args) => verify(args, style),
    }
}

fn verify(args: &AuditVerifyArgs, style: Style) -> Result<(), Failure> {
    let logs = find_logs(&args.paths)?;
    let expect = args.expect.as_deref().map(position).transpose()?;
    if expect.is_some() && logs.len() > 1 {
        return bad_arguments("--expect needs exactly one log");
    }
    let options = VerifyOptions {
        trusted: public_keys(&args.public_key)?,
        closed: args.closed,
        expect,
    };
    let mut verified = Vec::with_capacity(logs.len());
    // `--expect` refers to the named log, not to its retained logs.
    let retained_options = VerifyOptions {
        expect: None,
        ..options.clone()
    };
    for log in logs {
        let retained = log.retained()?;
        let report = read::verify(&log.files, &options).map_err(unreadable)?;
        verified.push(Verified {
            log: log.path,
            report,
        });
        for (log, files) in retained {
            let report = read::verify(&files, &retained_options).map_err(unreadable)?;
            verified.push(Verified { log, report });
        }
    }
    output::show(style, CommandOutput::Verified(&verified))?;
    if verified.iter().all(Verified::is_proven) {
        Ok(())
    } else if verified.iter().all(Verified::is_proven_so_far) {
        let text = "the lines after the last checkpoint are not signed yet";
        Err(Failure::new(Exit::NotAllSigned, text))
    } else {
        Err(Failure::new(
            Exit::Error,
            "the audit log could not be verified completely",
        ))
    }
}

fn position(text: &str) -> Result<Position, Failure> {
    text.parse()
        .or_else(|error| bad_arguments(format!("--expect {}: {error}", quote(text.as_bytes()))))
}

fn public_keys(files: &[String]) -> Result<Vec<PublicKey>, Failure> {
    let mut keys = Vec::new();
    for path in items(files) {
        let text = input::read_text(path.as_ref(), MAX_KEY_FILE_BYTES)
            .or_else(|error| bad_arguments(format!("cannot read the keys in {path}: {error}")))?;
        let text = text.replace("\r\n", "\n");
        let lines = text.split(['\r', '\n']).map(str::trim).enumerate();
        let known = keys.len();
        for (number, line) in lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
            match line.parse() {
                Ok(key) => keys.push(key),
                Err(error) => {
                    return bad_arguments(format!("{path}:{}: {error}", number + 1));
                }
            }
        }
        if keys.len() == known {
            return bad_arguments(format!("{path} has no public key"));
        }
    }
    Ok(keys)
}

/// The audit log of one node: its current file and its rotated files.
struct AuditLog {
    /// The current file.
    path: PathBuf,
    /// The selected files, oldest first.
    files: Vec<PathBuf>,
}

impl AuditLog {
    /// The retained logs that are read with it: none if only rotated files were selected.
    fn retained(&self) -> Result<Vec<(PathBuf, Vec<PathBuf>)>, Failure> {
        if self.files.last() != Some(&self.path) {
            return Ok(Vec::new());
        }
        read::retained(&self.path).map_err(unreadable)
    }
}

/// Resolves files and directories to logs. Files of the same log, such as from the shell pattern
/// `audit.log*`, are grouped.
fn find_logs(arguments: &[PathBuf]) -> Result<Vec<AuditLog>, Failure> {
    let mut logs: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    for path in arguments {
        let failed = |error: io::Error| {
            let text = format!("cannot read {}: {error}", path.display());
            Failure::new(Exit::BadArguments, text)
        };
        if path.is_dir() {
            for current in logs_in(path).map_err(failed)? {
                let files = read::files(&current).map_err(failed)?;
                logs.entry(normalize_path(&current))
                    .or_default()
                    .extend(files);
            }
            continue;
        }
        // A rotated file selects only itself. The current file selects its whole log.
        let (current, files) = match current_file_of(path) {
            Some(current) if path.exists() => (current, vec![path.to_owned()]),
            _ => (path.to_owned(), read::files(path).map_err(failed)?),
        };
        if files.is_empty() {
            return Err(failed(io::ErrorKind::NotFound.into()));
        }
        logs.entry(normalize_path(&current))
            .or_default()
            .extend(files);
    }
    if logs.is_empty() {
        return bad_arguments("audit verify: no audit log found");
    }
    let in_order = logs.into_iter().map(|(path, files)| {
        let mut files: Vec<PathBuf> = files.iter().map(|file| normalize_path(file)).collect();
        // Rotated files first, by number, then the current file.
        files.sort_by_key(|file| (*file == path, file.clone()));
        files.dedup();
        AuditLog { path, files }
    });
    let mut logs: Vec<AuditLog> = in_order.collect();
    // The pattern `audit.log*` also matches the directory of the retained logs.
    let mut included = Vec::new();
    for log in &logs {
        included.extend(log.retained()?.into_iter().map(|(path, _)| path));
    }
    logs.retain(|log| !included.contains(&log.path));
    Ok(logs)
}

/// The current files of all logs in a directory, even if only rotated files exist.
fn logs_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in directory.read_dir()? {
        let path = entry?.path();
        let current = current_file_of(&path).unwrap_or(path);
        if current.extension() == Some(OsStr::new("log")) {
            found.push(current);
        }
    }
    found.sort();
    found.dedup();
    Ok(found)
}

/// The current file for a rotated file; `None` if the name is not that of a rotated file.
fn current_file_of(path: &Path) -> Option<PathBuf> {
    read::is_rotated(path).then(|| path.with_extension(""))
}

/// Removes a leading `./`, so that each file has one name.
fn normalize_path(path: &Path) -> PathBuf {
    path.strip_prefix(".").unwrap_or(path).to_owned()
}

fn unreadable(error: impl Display) -> Failure {
    Failure::new(Exit::Error, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_public_keys_has_any_line_ends_and_at_least_one_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let count = |text: String| {
            std::fs::write(&file, text).unwrap();
            public_keys(&[file.path().display().to_string()]).map(|keys| keys.len())
        };
        for end in ["\n", "\r\n", "\r"] {
            let key = "5a".repeat(32);
            let text = format!("\u{feff}# keys{end}{key}{end}{key}{end}");
            assert_eq!(count(text).ok(), Some(2));
        }
        let error = count("# none yet\n".to_owned()).unwrap_err().to_string();
        assert!(error.contains("has no public key"), "{error}");
    }

    #[test]
    fn rotated_files_are_grouped_with_their_log() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let old = "audit.log.00000000000000000041";
        let older = "audit.log.00000000000000000007-01";
        for name in ["audit.log", old, older, "other.log", "key", "audit.log.x"] {
            std::fs::File::create(path(name)).unwrap();
        }
        let found = |arguments: &[PathBuf]| -> Vec<(PathBuf, Vec<PathBuf>)> {
            let logs = find_logs(arguments).unwrap();
            logs.into_iter().map(|log| (log.path, log.files)).collect()
        };
        let all = vec![path(older), path(old), path("audit.log")];
        let whole = [(path("audit.log"), all)];
        assert_eq!(found(&[path("audit.log")]), whole);
        assert_eq!(found(&[path(old), path("audit.log"), path(older)]), whole);
        let one = [(path("audit.log"), vec![path(old)])];
        assert_eq!(found(&[path(old)]), one);
        let other = (path("other.log"), vec![path("other.log")]);
        assert_eq!(found(&[path("")]), [whole.to_vec(), vec![other]].concat());

        assert!(find_logs(&[]).is_err());
        assert!(find_logs(&[path("nothing")]).is_err());
        let empty = tempfile::tempdir().unwrap();
        let empty = empty.path().to_owned();
        assert!(find_logs(&[empty]).is_err());
    }
}
