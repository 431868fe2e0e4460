//! The life cycle of an audit file: it is created, continued after a restart or an error, and
//! rotated when it is full.
//!
//! A new file gets its final name only after its header is sealed and signed, so a crash cannot
//! leave a partial header. An existing file is continued only if its end passes verification,
//! because the next checkpoint would otherwise sign forged lines. If it fails, the file is *set
//! aside*: renamed like a rotated file, and kept as evidence.

use rustix::fs::{FlockOperation, flock};
use std::{
    fs::{self, File, OpenOptions, Permissions},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt},
    path::Path,
    time::Instant,
};

use super::{FileSink, OpenFile, names};
use crate::{
    Notice, SyncPolicy,
    chain::{self, Chain, NodeIdentity, Position},
    sink::{
        private_file,
        resume::{self, FileTail, SealLocation},
    },
};

/// A new file that still has its temporary name.
struct PreparedFile {
    open: OpenFile,
    last_seal: SealLocation,
}

impl FileSink {
    /// Continues the existing file, or creates one.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        self.open = None;
        self.path_checked_at = Instant::now();
        let path = self.config.file.path.clone();
        private_file::create_parent_directory(&path)?;
        let opened = private_file::open(&path, OpenOptions::new().read(true).append(true));
        match opened {
            Ok(file) if file.metadata()?.len() > 0 => self.continue_file(file),
            Ok(_) => self.create_file(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.create_file(),
            Err(error) => Err(error),
        }
    }

    /// Whether the path still leads to the open file, and no other process changed its length.
    pub(super) fn check_path_unchanged(&mut self) -> bool {
        self.path_checked_at = Instant::now();
        let Some(open) = &self.open else {
            return false;
        };
        let at_path = fs::symlink_metadata(&self.config.file.path);
        let (Ok(at_path), Ok(opened)) = (at_path, open.file.metadata()) else {
            return false;
        };
        (at_path.dev(), at_path.ino(), at_path.len()) == (opened.dev(), opened.ino(), open.bytes)
    }

    /// Creates the file.
    fn create_file(&mut self) -> io::Result<()> {
        let position = match self.last_seal {
            Some(last_seal) => last_seal.position,
            None => self.end_of_newest_rotated_file()?,
        };
        let prepared = self.prepare_file(position)?;
        self.install_file(prepared)
    }

    /// The position at the end of the newest rotated file, if there is one.
    fn end_of_newest_rotated_file(&self) -> io::Result<Position> {
        let Some(newest) = names::all_rotated(&self.config.file.path)?.pop() else {
            return Ok(Position::default());
        };
        let mut file = private_file::open(&newest, OpenOptions::new().read(true))?;
        let header = resume::header(&mut file)?;
        let tail = resume::tail(&mut file, &header, None)?;
        Ok(tail.chain.position())
    }

    /// Creates the next file under its temporary name, with a sealed and signed header.
    fn prepare_file(&self, position: Position) -> io::Result<PreparedFile> {
        let temporary = names::temporary(&self.config.file.path);
        match fs::remove_file(&temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = OpenOptions::new()
            .read(true)
            .append(true)
            .create_new(true)
            .mode(0o600)
            .open(&temporary)?;
        lock(&file)?;
        let mut open = OpenFile {
            file,
            bytes: 0,
            chain: Chain::at(position),
            header_position: position,
            has_blocks: false,
            is_checkpoint_due: false,
            last_checkpoint_at: Instant::now(),
        };
        let header = chain::header(&self.config.identity, position);
        let last_seal = self.append_signed_line(&mut open, b"", &header)?;
        Ok(PreparedFile { open, last_seal })
    }

    /// Appends a single line as a block, with a checkpoint. `end` completes a torn line before it.
    fn append_signed_line(
        &self,
        open: &mut OpenFile,
        end: &[u8],
        line: &[u8],
    ) -> io::Result<SealLocation> {
        open.chain.add(line);
        let seal = open.chain.seal();
        let checkpoint = chain::checkpoint(open.chain.position(), &self.config.key);
        open.chain.add(&checkpoint);
        self.append(open, &[end, line, &seal, &checkpoint])?;
        if self.config.file.sync != SyncPolicy::None {
            self.config.disk.sync(&mut open.file)?;
        }
        open.is_checkpoint_due = false;
        open.last_checkpoint_at = Instant::now();
        Ok(SealLocation {
            position: open.chain.position(),
            offset: open.bytes - checkpoint.len() as u64,
        })
    }

    /// Renames a new file to its final name.
    fn install_file(&mut self, prepared: PreparedFile) -> io::Result<()> {
        let path = &self.config.file.path;
        fs::rename(names::temporary(path), path)?;
        self.open = Some(prepared.open);
        self.last_seal = Some(prepared.last_seal);
        holdfast_runtime::files::sync_parent(path)
    }

    /// Continues an existing file if its end passes verification and this node wrote it. Otherwise
    /// sets the file aside.
    fn continue_file(&mut self, mut file: File) -> io::Result<()> {
        let path = self.config.file.path.clone();
        lock(&file)?;
        let header = resume::header(&mut file)?;
        let mode = private_file::mode(&file)?;
        if mode & 0o177 != 0 {
            file.set_permissions(Permissions::from_mode(0o600))?;
            self.config
                .notices
                .push(Notice::PermissionsRepaired { path, found: mode });
        }
        let tail = resume::tail(&mut file, &header, self.last_seal)?;
        let why = match tail.problem.clone() {
            Some(problem) => Some(problem),
            None if !is_same_writer(&header.identity, &self.config.identity) => {
                Some("it was written by another node, cluster or key".to_owned())
            }
            None => None,
        };
        match why {
            Some(why) => self.set_aside(header.position, tail.chain.position(), why),
            None => self.resume(file, header.position, tail),
        }
    }

    /// Records the state in which the file was found, and seals unsealed lines.
    fn resume(&mut self, file: File, header_position: Position, tail: FileTail) -> io::Result<()> {
        if !tail.was_stopped {
            self.config.notices.push(Notice::Resumed {
                path: self.config.file.path.clone(),
                unsealed_lines: tail.unsealed_lines,
                torn_bytes: tail.torn_bytes,
            });
        }
        let mut open = OpenFile {
            file,
            bytes: tail.bytes,
            chain: tail.chain,
            header_position,
            has_blocks: false,
            is_checkpoint_due: false,
            last_checkpoint_at: Instant::now(),
        };
        let line = chain::resumed(tail.was_stopped, tail.unsealed_lines, tail.torn_bytes);
        // The verifier has already counted this newline.
        let end: &[u8] = if tail.torn_bytes > 0 { b"\n" } else { b"" };
        self.last_seal = Some(self.append_signed_line(&mut open, end, &line)?);
        self.open = Some(open);
        Ok(())
    }

    /// Renames a file that cannot be continued, and creates the next one. The chain continues from
    /// the last known seal, or from the end of the old file.
    fn set_aside(
        &mut self,
        header_position: Position,
        end: Position,
        why: String,
    ) -> io::Result<()> {
        let path = self.config.file.path.clone();
        let position = self.last_seal.map_or(end, |last_seal| last_seal.position);
        let prepared = self.prepare_file(position)?;
        let to = names::rotated(&path, header_position.seq)?;
        fs::rename(&path, &to)?;
        self.install_file(prepared)?;
        self.config.notices.push(Notice::SetAside { path, to, why });
        Ok(())
    }

    /// Ends the file with a checkpoint and creates the next one.
    pub(super) fn rotate(&mut self) -> io::Result<()> {
        self.checkpoint()?;
        let Some(open) = &self.open else {
            return Ok(());
        };
        let path = self.config.file.path.clone();
        let (header_position, end) = (open.header_position, open.chain.position());
        // An error here leaves the old file usable.
        let prepared = self.prepare_file(end)?;
        let to = names::rotated(&path, header_position.seq)?;
        // An error below leaves the names in an unknown state. `self.open` is empty, so the next
        // write reopens the file.
        let old = self.open.take();
        fs::rename(&path, &to)?;
        self.install_file(prepared)?;
        drop(old);
        self.delete_oldest_files(&path)
    }

    fn delete_oldest_files(&self, path: &Path) -> io::Result<()> {
        let files = names::all_rotated(path)?;
        let surplus = files.len().saturating_sub(self.config.file.keep);
        for file in &files[..surplus] {
            fs::remove_file(file)?;
        }
        Ok(())
    }
}

/// Whether node, cluster and key are equal. The version may differ, so that a file can be continued
/// after an upgrade.
fn is_same_writer(one: &NodeIdentity, two: &NodeIdentity) -> bool {
    (&one.node, &one.cluster, &one.public) == (&two.node, &two.cluster, &two.public)
}

/// Locks the file. Two processes that append to one file would break the chain.
fn lock(file: &File) -> io::Result<()> {
    flock(file, FlockOperation::NonBlockingLockExclusive).map_err(|error| {
        if error == rustix::io::Errno::WOULDBLOCK {
            io::Error::other("another process writes to it")
        } else {
            error.into()
        }
    })
}
