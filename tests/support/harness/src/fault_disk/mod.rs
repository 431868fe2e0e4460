//! Injects disk faults into the real server binary: failed syncs, failed writes, a full disk and
//! power cuts.
//!
//! A library loaded with `LD_PRELOAD` (`tests/support/harness/fault_disk`) intercepts the server's
//! file operations. It records on disk what was synced, so that the record survives a restart
//! between a fault and the power cut.

mod control;
mod medium;
mod names;

pub use control::{Fault, Injected};

use crate::ServerOptions;
use control::Control;
use names::{Names, Node, replay};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::{
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// The path of the library; empty if it cannot be built.
const LIBRARY: &str = env!("FAULT_DISK_LIBRARY");

/// A directory that keeps only synced data after a power cut. All programs that write to it must
/// run with [`FaultDisk::environment`]. A server that uses it must exit before this value is
/// dropped.
pub struct FaultDisk {
    folder: PathBuf,
    control: Control,
    /// Deletes the directory on drop, if it is temporary.
    _temporary: Option<TempDir>,
}

impl FaultDisk {
    /// An empty disk without faults and of unlimited size. Panics like [`Self::open`].
    #[expect(clippy::new_without_default, reason = "it creates files, and can fail")]
    pub fn new() -> Self {
        let temporary = tempfile::tempdir().unwrap();
        let disk = Self::open(temporary.path());
        Self {
            _temporary: Some(temporary),
            ..disk
        }
    }

    /// Opens the disk in a permanent directory, which is created if it does not exist. Panics on
    /// platforms without the library.
    pub fn open(folder: &Path) -> Self {
        assert!(
            Path::new(LIBRARY).is_file(),
            "a disk with faults needs 64-bit Linux with glibc"
        );
        fs::create_dir_all(folder.join("disk")).unwrap();
        fs::create_dir_all(folder.join("state")).unwrap();
        Self {
            folder: folder.to_owned(),
            control: Control::open(&folder.join("state/control")),
            _temporary: None,
        }
    }

    fn root(&self) -> PathBuf {
        self.folder.join("disk")
    }

    fn state(&self) -> PathBuf {
        self.folder.join("state")
    }

    /// The path for a server's data directory.
    pub fn data(&self) -> PathBuf {
        self.root().join("data")
    }

    /// The environment variables that a process needs to use this disk.
    pub fn environment(&self) -> [(&'static str, String); 4] {
        let text = |path: PathBuf| path.into_os_string().into_string().unwrap();
        [
            ("LD_PRELOAD", LIBRARY.to_owned()),
            ("FAULT_DISK_ROOT", text(self.root())),
            ("FAULT_DISK_STATE", text(self.state())),
            ("HOLDFAST_SANDBOX_WRITABLE_PATHS", text(self.state())),
        ]
    }

    /// Options for a server with its data directory on this disk.
    pub fn options(&self) -> ServerOptions {
        let options = ServerOptions::new().data(self.data());
        let environment = self.environment();
        environment
            .iter()
            .fold(options, |options, (name, value)| options.env(name, value))
    }

    /// Enables a fault until [`FaultDisk::heal`].
    pub fn inject(&self, fault: &Fault) -> Injected {
        self.control.inject(fault)
    }

    /// Number of calls that the fault has affected.
    pub fn hits(&self, injected: Injected) -> u64 {
        self.control.hits(injected)
    }

    /// Disables all faults, and resumes the calls that they delay. Lost data stays lost.
    pub fn heal(&self) {
        self.control.heal();
    }

    /// Like [`Self::heal`], for one fault.
    pub fn remove(&self, injected: Injected) {
        self.control.remove(injected);
    }

    /// Inverts bytes of a file, also for the time after a power cut. A process may be using the
    /// disk. Fails if the file has been removed, or ends before these bytes.
    pub fn corrupt(&self, path: &Path, offset: u64, length: usize) -> io::Result<()> {
        let open = |path: &Path| File::options().read(true).write(true).open(path);
        let (file, mut bytes) = (open(path)?, vec![0; length]);
        file.read_exact_at(&mut bytes, offset)?;
        let bytes: Vec<u8> = bytes.iter().map(|byte| !byte).collect();
        // Between a power cut and the next start, the file is its own medium.
        let inode = format!("inodes/{}", file.metadata()?.ino());
        if let Ok(id) = fs::read_link(self.state().join(inode)) {
            open(&self.state().join("files").join(id))?.write_all_at(&bytes, offset)?;
        }
        file.write_all_at(&bytes, offset)
    }

    /// Sets the wall clock of the processes that use this disk ahead of the system's. Their timers
    /// and the times of their files do not change.
    pub fn set_clock(&self, ahead_seconds: i64) {
        self.control.set_clock(ahead_seconds);
    }

    /// Sets the size of the disk; 0 for unlimited.
    pub fn set_capacity(&self, bytes: u64) {
        self.control.set_capacity(bytes);
    }

    /// Sets the quota of the server's user; 0 for unlimited. `statfs` still reports free space.
    pub fn set_quota(&self, bytes: u64) {
        self.control.set_quota(bytes);
    }

    /// Sets how much space other users occupy.
    pub fn set_foreign(&self, bytes: u64) {
        self.control.set_foreign(bytes);
    }

    /// Space used by the server's files. After a power cut, the value is valid only once a process
    /// has used the disk again.
    pub fn used(&self) -> u64 {
        self.control.used()
    }

    /// Number of sync calls so far.
    pub fn syncs(&self) -> u64 {
        self.control.syncs()
    }

    /// Number of write calls so far.
    pub fn writes(&self) -> u64 {
        self.control.writes()
    }

    /// The recorded changes of file names, one per line.
    fn changes(&self) -> String {
        // If a process was killed, its last change may be undecided. The next process that loads
        // the library decides it.
        let settled = Command::new("true").envs(self.environment()).status();
        assert!(settled.unwrap().success());
        fs::read_to_string(self.state().join("names")).unwrap()
    }

    /// The flags that the library has recorded for each page of a file.
    fn marks(&self, id: u64, present: &File) -> Vec<u8> {
        let synced_bytes = self.medium(id).metadata().unwrap().len();
        let pages = present
            .metadata()
            .unwrap()
            .len()
            .max(synced_bytes)
            .div_ceil(medium::PAGE_BYTES);
        let mut marks = Vec::new();
        // A file that was never opened has no marks.
        if let Ok(file) = File::open(self.state().join(format!("marks/{id}"))) {
            file.take(pages).read_to_end(&mut marks).unwrap();
        }
        marks
    }

    /// The path of the copy of a file that has only its durable contents.
    fn medium(&self, id: u64) -> PathBuf {
        self.state().join(format!("files/{id}"))
    }

    /// Simulates a power cut: keeps the synced data, and a part of the rest that depends on `seed`.
    /// No process may be using the disk.
    pub fn power_cut(&self, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        // Changes of names survive in order: all synced ones, and a random number of later ones.
        let changes = self.changes();
        let lines: Vec<_> = changes.split_inclusive('\n').collect();
        let synced = changes[..self.control.names_synced()].lines().count();
        let kept = random.random_range(synced..=lines.len());
        let present = replay(lines.iter().copied());
        let paths: BTreeMap<u64, &str> = files(&present).collect();
        let left = replay(lines[..kept].iter().copied());
        // Build the surviving files in a new directory, which then replaces the old one.
        let next = self.folder.join("next");
        fs::create_dir(&next).unwrap();
        let mut first_names = BTreeMap::<u64, PathBuf>::new();
        for (path, node) in &left {
            let target = next.join(path);
            let old = match node {
                Node::Directory => Some(path.as_str()),
                Node::File(id) => paths.get(id).copied(),
            };
            let old = old.map(|path| self.root().join(path));
            match node {
                Node::Directory => fs::create_dir(&target).unwrap(),
                Node::File(id) if first_names.contains_key(id) => {
                    fs::hard_link(&first_names[id], &target).unwrap();
                }
                Node::File(id) => {
                    first_names.insert(*id, target.clone());
                    let medium = self.medium(*id);
                    if let Some(old) = &old {
                        let present = File::open(old).unwrap();
                        medium::write_back(
                            &medium,
                            &self.marks(*id, &present),
                            &present,
                            &mut random,
                        );
                    }
                    fs::rename(medium, &target).unwrap();
                }
            }
            let mode = old.and_then(|path| fs::metadata(path).ok());
            let mode = mode.map_or(0o700, |found| found.permissions().mode());
            fs::set_permissions(&target, Permissions::from_mode(mode)).unwrap();
        }
        fs::remove_dir_all(self.root()).unwrap();
        fs::rename(next, self.root()).unwrap();
        // Without these records, the next process treats all existing data as durable.
        for part in ["files", "marks", "inodes"] {
            fs::remove_dir_all(self.state().join(part)).unwrap();
        }
        fs::remove_file(self.state().join("names")).unwrap();
    }

    /// Names and pages that changed without being recorded, which means that the library missed an
    /// operation. No process may be using the disk.
    pub fn unseen_changes(&self) -> Vec<String> {
        let changes = self.changes();
        let names = replay(changes.lines());
        let mut found = Names::new();
        list(&self.root(), "", &names, &mut found);
        let mut unseen: Vec<_> = names
            .iter()
            .filter(|(path, _)| !found.contains_key(*path))
            .map(|(path, _)| format!("{path} has gone"))
            .collect();
        let new = found.keys().filter(|path| !names.contains_key(*path));
        unseen.extend(new.map(|path| format!("{path} is new")));
        for (id, path) in files(&names) {
            let Ok(present) = File::open(self.root().join(path)) else {
                continue;
            };
            if let Some(page) =
                medium::unseen_change(&self.medium(id), &self.marks(id, &present), &present)
            {
                unseen.push(format!("{path} changed in page {page}"));
            }
        }
        unseen
    }
}

fn files(names: &Names) -> impl Iterator<Item = (u64, &str)> {
    names.iter().filter_map(|(path, node)| match node {
        Node::File(id) => Some((*id, path.as_str())),
        Node::Directory => None,
    })
}

/// Lists everything below `folder`, with the file ids from `known`.
fn list(root: &Path, folder: &str, known: &Names, found: &mut Names) {
    for entry in fs::read_dir(root.join(folder)).unwrap() {
        let entry = entry.unwrap();
        let name = entry.file_name().into_string().unwrap();
        let path = if folder.is_empty() {
            name
        } else {
            format!("{folder}/{name}")
        };
        found.insert(
            path.clone(),
            known.get(&path).copied().unwrap_or(Node::Directory),
        );
        if entry.file_type().unwrap().is_dir() {
            list(root, &path, known, found);
        }
    }
}
