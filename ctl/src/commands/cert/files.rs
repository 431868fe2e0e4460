//! Reads the CAs of a cluster, and writes the files of one `cert` command.

use std::{
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use holdfast_certs::{
    Ca, CertificateSummary, IssueError, Issued, certificate_pem, certificates_in, utc,
};
use holdfast_runtime::input;

use super::failed;
use crate::{
    Exit, Failure,
    cli::IssueArgs,
    commands::bad_arguments,
    go_syntax::quote,
    new_files::{Access, NewFiles},
    output::{self, Format, Style},
    shell,
};

/// The directory of `--out`.
pub(super) fn out_dir(out: &Option<String>) -> Result<&Path, Failure> {
    match out.as_deref().unwrap_or("certs") {
        "" => bad_arguments("--out is empty: name a directory"),
        dir => Ok(Path::new(dir)),
    }
}

/// The directory of `--ca-dir`, or else that of `--out`.
pub(super) fn ca_dir(args: &IssueArgs) -> Result<&Path, Failure> {
    match args.ca_dir.as_str() {
        "" => out_dir(&args.out),
        dir => Ok(Path::new(dir)),
    }
}

/// ` --out DIR` for a suggested command, if this command had it.
pub(super) fn out_flag(out: &Option<String>) -> String {
    match out {
        Some(dir) => format!(" --out {}", shell::word(dir)),
        None => String::new(),
    }
}

/// Opens the CA `<name>.crt` of a cluster, with its key.
pub(super) fn open_ca(dir: &Path, name: &str) -> Result<Ca, Failure> {
    let cert_file = ca_file(dir, name)?;
    let summaries = CertificateSummary::read(&cert_file).map_err(failed)?;
    if let Some(tenant) = summaries.first().and_then(|ca| ca.subject_tenant.as_ref()) {
        let (file, tenant) = (cert_file.display(), quote(tenant.as_bytes()));
        return bad_arguments(format!(
            "{file} is the CA of a tenant: give --tenant {tenant}"
        ));
    }
    Ca::read(dir, name).map_err(|error| match error {
        IssueError::CaExpired { path, not_after } => {
            let (file, end) = (path.display(), utc(not_after));
            let text = format!(
                "the CA in {file} expired on {end}; make new ones with \
                 `holdfastctl cert create-ca --out NEW`"
            );
            Failure::new(Exit::Error, text)
        }
        error => failed(error),
    })
}

fn ca_file(dir: &Path, name: &str) -> Result<PathBuf, Failure> {
    let file = dir.join(format!("{name}.crt"));
    if matches!(file.try_exists(), Ok(false)) {
        let text = format!(
            "{} does not exist: run `holdfastctl cert create-ca` first, or give --ca-dir",
            file.display()
        );
        return Err(Failure::new(Exit::Error, text));
    }
    Ok(file)
}

/// The certificates of the CA file `<name>.crt`, without a key that the file may also contain.
pub(super) fn ca_pem(dir: &Path, name: &str) -> Result<String, Failure> {
    let found = certificates_in(&ca_file(dir, name)?).map_err(failed)?;
    Ok(found.iter().map(|der| certificate_pem(der)).collect())
}

/// Enough for thousands of keys.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;

/// A key file beside the CAs. CAs of other tools have none.
pub(super) fn read_keys(dir: &Path, name: &str) -> Result<Option<String>, Failure> {
    let file = dir.join(name);
    match input::read_text(&file, KEY_FILE_BYTES_MAX) {
        Ok(keys) => Ok(Some(keys)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Failure::new(
            Exit::Error,
            format!("cannot read {}: {error}", file.display()),
        )),
    }
}

/// The day of a time, such as `2026-01-31`.
pub(super) fn day(at: SystemTime) -> String {
    let text = utc(at);
    text.split('T').next().unwrap_or_default().to_owned()
}

struct PlannedFile {
    dir: PathBuf,
    name: String,
    text: String,
    access: Access,
}

/// The files of one command. Nothing is written before all of them are known and permitted.
pub(super) struct FilePlan {
    may_replace: bool,
    files: Vec<PlannedFile>,
}

impl FilePlan {
    pub(super) fn new(may_replace: bool) -> FilePlan {
        FilePlan {
            may_replace,
            files: Vec::new(),
        }
    }

    /// Adds `<name>.key` and `<name>.crt`.
    pub(super) fn add_pair(&mut self, dir: &Path, name: &str, issued: &Issued) {
        for (name, text, access) in issued.files(name) {
            self.add(dir, &name, text, access);
        }
    }

    /// Adds a file that is no secret.
    pub(super) fn add_public(&mut self, dir: &Path, name: &str, text: &str) {
        self.add(dir, name, text, Access::Everyone);
    }

    /// Adds a file of settings if it does not exist, since the user may have edited it. Returns
    /// whether it was added.
    pub(super) fn add_settings(&mut self, dir: &Path, name: &str, text: &str) -> bool {
        let is_new = fs::symlink_metadata(dir.join(name)).is_err();
        if is_new {
            self.add_public(dir, name, text);
        }
        is_new
    }

    /// Adds a key file unless `dir` has one, because existing data or backups may need the old key.
    pub(super) fn add_key_file(&mut self, dir: &Path, name: &str, text: &str) {
        if fs::symlink_metadata(dir.join(name)).is_err() {
            self.add(dir, name, text, Access::Owner);
        }
    }

    fn add(&mut self, dir: &Path, name: &str, text: &str, access: Access) {
        self.files.push(PlannedFile {
            dir: dir.to_owned(),
            name: name.to_owned(),
            text: text.to_owned(),
            access,
        });
    }

    /// Writes the files. `advice` says what to do about one that exists. After a failure, no new
    /// file is left.
    pub(super) fn write(&self, advice: &str) -> Result<(), Failure> {
        let exists = |file: &&PlannedFile| fs::symlink_metadata(file.dir.join(&file.name)).is_ok();
        let (old, new): (Vec<_>, Vec<_>) = self.files.iter().partition(exists);
        if let Some(file) = old.first().filter(|_| !self.may_replace) {
            let path = file.dir.join(&file.name);
            let text = format!("{} already exists; {advice}", path.display());
            return Err(Failure::new(Exit::Error, text));
        }
        let mut created = Vec::new();
        let outcome = write_all(&new, &old, &mut created);
        // Dropping `files` removes them. The newest go first, because a new directory is removed
        // together with its first file, and must be empty then.
        while let Some(files) = created.pop() {
            if outcome.is_ok() {
                files.keep();
            }
        }
        outcome
    }

    /// Prints `message`, or with `-w json` the files.
    pub(super) fn report(&self, style: Style, message: &str) -> Result<(), Failure> {
        if style.format != Format::Json {
            return output::write_stdout(message.as_bytes());
        }
        let path = |file: &PlannedFile| file.dir.join(&file.name).display().to_string();
        let files: Vec<String> = self.files.iter().map(path).collect();
        output::write_stdout(format!("{}\n", serde_json::json!({ "files": files })).as_bytes())
    }
}

fn write_all(
    new: &[&PlannedFile],
    old: &[&PlannedFile],
    created: &mut Vec<NewFiles>,
) -> Result<(), Failure> {
    for file in new {
        let mut files = NewFiles::begin(&file.dir, &[&file.name])?;
        files.add(&file.name, &file.text, file.access)?;
        created.push(files);
    }
    // All replacements are written first, so that a full disk leaves the old pairs complete.
    let mut staged = Vec::new();
    for file in old {
        let mut files = NewFiles::begin(&file.dir, &[])?;
        let temporary = format!(".{}.{:016x}.part", file.name, rand::random::<u64>());
        files.add(&temporary, &file.text, file.access)?;
        staged.push((files, temporary, &file.name));
    }
    staged
        .into_iter()
        .try_for_each(|(files, temporary, name)| files.replace(&temporary, name))
}
