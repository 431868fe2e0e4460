//! The outputs of `--log-outputs`.

use super::Severity;
use crate::logs::config::{LogOutput, LogRotation};
use parking_lot::Mutex;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};
use time::macros::format_description;
use time::{OffsetDateTime, PrimitiveDateTime};

/// Socket of the systemd journal (systemd's "Native Journal Protocol").
const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";
/// Readable only by the owner: a log names users, addresses and keys.
const FILE_MODE: u32 = 0o600;
const MEGABYTE: u64 = 1 << 20;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// One output of the log.
pub(super) enum Output {
    Stderr,
    Stdout,
    /// If there is no journal, lines go to stderr with a priority prefix, which systemd also
    /// understands.
    Journal(Option<UnixDatagram>),
    File(Mutex<LogFile>),
}

impl Output {
    pub(super) fn open(
        output: &LogOutput,
        rotation: Option<&LogRotation>,
        warnings: &mut Vec<String>,
    ) -> io::Result<Output> {
        Ok(match output {
            LogOutput::Stderr => Output::Stderr,
            LogOutput::Stdout => Output::Stdout,
            LogOutput::Journal => Output::Journal(connect_to_journal(JOURNAL_SOCKET)),
            LogOutput::File(path) => {
                if let Some(rotation) = rotation {
                    warnings.extend(unsupported_option_warnings(rotation));
                }
                let file = LogFile::open(path, rotation.cloned()).map_err(|error| {
                    let text = format!("cannot open the log file {}: {error}", path.display());
                    io::Error::new(error.kind(), text)
                })?;
                Output::File(Mutex::new(file))
            }
        })
    }

    /// Writes one line, which ends with a newline. Write errors are ignored: there is nowhere to
    /// report them.
    pub(super) fn write(&self, level: Severity, line: &str) {
        let _ = match self {
            Output::Stderr => io::stderr().lock().write_all(line.as_bytes()),
            Output::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout
                    .write_all(line.as_bytes())
                    .and_then(|()| stdout.flush())
            }
            Output::Journal(socket) => write_to_journal(socket.as_ref(), level, line),
            Output::File(file) => file.lock().write(line.as_bytes(), SystemTime::now()),
        };
    }
}

fn connect_to_journal(path: &str) -> Option<UnixDatagram> {
    let socket = UnixDatagram::unbound().ok()?;
    socket.connect(path).ok()?;
    Some(socket)
}

fn write_to_journal(socket: Option<&UnixDatagram>, level: Severity, line: &str) -> io::Result<()> {
    let priority = level.priority();
    if let Some(socket) = socket {
        // The line contains no newline except the last, so the protocol's simple text form
        // suffices.
        let record = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=holdfast\nMESSAGE={line}");
        if socket.send(record.as_bytes()).is_ok() {
            return Ok(());
        }
    }
    let line = format!("<{priority}>{line}");
    io::stderr().lock().write_all(line.as_bytes())
}

fn unsupported_option_warnings(rotation: &LogRotation) -> impl Iterator<Item = String> {
    let option = |requested: bool, text: &str| requested.then(|| text.to_owned());
    [
        option(
            rotation.compress,
            "log rotation: compress is not supported; rotated files stay as they are",
        ),
        option(
            rotation.local_time,
            "log rotation: localtime is not supported; rotated files are named by UTC",
        ),
    ]
    .into_iter()
    .flatten()
}

/// A log file, rotated when it is full if rotation is enabled. Rotated files are named as by
/// lumberjack: `<name>-<time>.<extension>`.
pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<LogRotation>,
}

impl LogFile {
    fn open(path: &Path, rotation: Option<LogRotation>) -> io::Result<LogFile> {
        let (file, bytes) = open_for_append(path)?;
        Ok(LogFile {
            path: path.to_owned(),
            file,
            bytes,
            rotation,
        })
    }

    fn write(&mut self, line: &[u8], now: SystemTime) -> io::Result<()> {
        let length = line.len() as u64;
        if let Some(rotation) = &self.rotation {
            let max_bytes = u64::from(rotation.max_size_megabytes) * MEGABYTE;
            if self.bytes > 0 && self.bytes + length > max_bytes {
                // If rotation fails, continue with the full file rather than lose lines. Retry
                // after another full size, not at every line.
                if self.rotate(now).is_err() {
                    self.bytes = 0;
                }
            }
        }
        self.file.write_all(line)?;
        self.bytes += length;
        Ok(())
    }

    fn rotate(&mut self, now: SystemTime) -> io::Result<()> {
        fs::rename(&self.path, self.unused_backup_path(now)?)?;
        (self.file, self.bytes) = open_for_append(&self.path)?;
        self.remove_old(now)
    }

    /// An unused name for the file being rotated.
    fn unused_backup_path(&self, now: SystemTime) -> io::Result<PathBuf> {
        (0..1000)
            .filter_map(|milliseconds| {
                let at = now + Duration::from_millis(milliseconds);
                let format = format_description!(
                    "[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]"
                );
                let time = OffsetDateTime::from(at).format(&format).ok()?;
                let (stem, extension) = self.stem_and_extension();
                Some(
                    self.path
                        .with_file_name(format!("{stem}-{time}{extension}")),
                )
            })
            .find(|path| !path.exists())
            .ok_or_else(|| io::Error::from(io::ErrorKind::AlreadyExists))
    }

    /// The file name up to its last dot, and the extension.
    fn stem_and_extension(&self) -> (String, String) {
        let part = |part: Option<&std::ffi::OsStr>| {
            part.map(|part| part.to_string_lossy().into_owned())
                .unwrap_or_default()
        };
        let extension = match part(self.path.extension()) {
            extension if extension.is_empty() => extension,
            extension => format!(".{extension}"),
        };
        (part(self.path.file_stem()), extension)
    }

    /// Deletes rotated files that exceed the maximum number or age.
    fn remove_old(&self, now: SystemTime) -> io::Result<()> {
        let Some(rotation) = &self.rotation else {
            return Ok(());
        };
        let directory = match self.path.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => parent,
            _ => Path::new("."),
        };
        let mut rotated_files: Vec<(SystemTime, PathBuf)> = fs::read_dir(directory)?
            .filter_map(|entry| {
                let entry = entry.ok()?;
                let at = self.time_of_backup(entry.file_name().to_str()?)?;
                Some((at, entry.path()))
            })
            .collect();
        rotated_files.sort_by(|one, other| other.cmp(one));
        let max_files = match rotation.max_backups {
            0 => usize::MAX,
            count => count as usize,
        };
        let max_age = match rotation.max_age_days {
            0 => Duration::MAX,
            days => DAY * days,
        };
        for (position, (at, path)) in rotated_files.into_iter().enumerate() {
            let too_old = now.duration_since(at).is_ok_and(|found| found > max_age);
            if position >= max_files || too_old {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    /// The time in the name of a rotated file; `None` for other files, which must not be deleted.
    fn time_of_backup(&self, name: &str) -> Option<SystemTime> {
        let (stem, extension) = self.stem_and_extension();
        let time = name
            .strip_prefix(&stem)?
            .strip_prefix('-')?
            .strip_suffix(&extension)?;
        let format = format_description!(
            "[year]-[month]-[day]T[hour]-[minute]-[second].[subsecond digits:3]"
        );
        let time = PrimitiveDateTime::parse(time, &format).ok()?;
        Some(time.assume_utc().into())
    }
}

fn open_for_append(path: &Path) -> io::Result<(File, u64)> {
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(FILE_MODE)
        .open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rotation(max_backups: u32, max_age_days: u32) -> LogRotation {
        LogRotation {
            max_size_megabytes: 1,
            max_age_days,
            max_backups,
            local_time: false,
            compress: false,
        }
    }

    fn backups(directory: &Path) -> Vec<String> {
        let mut names: Vec<_> = fs::read_dir(directory)
            .expect("dir")
            .map(|entry| {
                entry
                    .expect("entry")
                    .file_name()
                    .into_string()
                    .expect("name")
            })
            .filter(|name| name.starts_with("etcd-"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn a_full_file_is_rotated_and_old_files_are_removed() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("etcd.log");
        let unrelated_file = dir.path().join("etcd-notes.log");
        fs::write(&unrelated_file, "not ours").expect("write");
        let mut file = LogFile::open(&path, Some(rotation(2, 0))).expect("open");
        let line = vec![b'x'; 600 << 10];
        let started_at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_767_366_245);
        for second in 0..5 {
            file.write(&line, started_at + Duration::from_secs(second))
                .expect("write");
        }
        assert_eq!(
            backups(dir.path()),
            [
                "etcd-2026-01-02T15-04-08.000.log",
                "etcd-2026-01-02T15-04-09.000.log",
                "etcd-notes.log",
            ]
        );
        assert_eq!(fs::metadata(&path).expect("file").len(), 600 << 10);

        // A line longer than the maximum size gets its own file. Two rotations at the same time get
        // different names.
        let long = vec![b'y'; 2 << 20];
        let now = started_at + Duration::from_secs(9);
        file.write(&long, now).expect("write");
        file.write(&long, now).expect("write");
        assert_eq!(backups(dir.path()).len(), 3);

        // Deletion by age.
        file.rotation = Some(rotation(0, 1));
        file.write(&line, now + 3 * DAY).expect("write");
        assert_eq!(backups(dir.path()).len(), 2);
        assert!(unrelated_file.exists());
    }

    #[test]
    fn an_existing_file_is_appended_to_and_is_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("log");
        for _ in 0..2 {
            let mut file = LogFile::open(&path, None).expect("open");
            file.write(b"line\n", SystemTime::now()).expect("write");
        }
        assert_eq!(fs::read_to_string(&path).expect("read"), "line\nline\n");
        let mode = fs::metadata(&path).expect("file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let error = LogFile::open(&dir.path().join("no/such/dir"), None);
        assert!(error.is_err());
    }

    #[test]
    fn unsupported_rotation_options_cause_warnings() {
        let requested = LogRotation {
            compress: true,
            local_time: true,
            ..rotation(0, 0)
        };
        assert_eq!(unsupported_option_warnings(&requested).count(), 2);
        assert_eq!(unsupported_option_warnings(&rotation(3, 3)).count(), 0);
    }

    #[test]
    fn the_journal_gets_priority_and_message() {
        let dir = tempfile::tempdir().expect("dir");
        let path = dir.path().join("journal");
        let receiver = UnixDatagram::bind(&path).expect("bind");
        let socket = connect_to_journal(path.to_str().expect("path"));
        write_to_journal(socket.as_ref(), Severity::Warn, "{\"level\":\"warn\"}\n").expect("send");
        let mut buffer = [0; 256];
        let length = receiver.recv(&mut buffer).expect("receive");
        assert_eq!(
            String::from_utf8_lossy(&buffer[..length]),
            "PRIORITY=4\nSYSLOG_IDENTIFIER=holdfast\nMESSAGE={\"level\":\"warn\"}\n"
        );
        assert!(connect_to_journal("/nonexistent/socket").is_none());
    }
}
