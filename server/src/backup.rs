//! `holdfast snapshot status|restore`: inspects a file of `snapshot save`, or creates a data
//! directory from it. `holdfastctl snapshot` starts this program for the same commands.

use crate::boot::LEASE_CHECKPOINT_INTERVAL;
use holdfast_bootstrap as bootstrap;
use holdfast_config::{Config, ConfigError, Outcome, Profile};
use holdfast_storage::backend::{OpenError, PersistError, Store, StoreOptions};
use holdfast_storage::datadir::{DataDir, DataDirError, IdentityError};
use holdfast_storage::disk::RealDisk;
use holdfast_storage::lease::Millis;
use holdfast_storage::log::{LogError, LogOptions, RaftLog};
use holdfast_storage::snapshot::{
    InstallError, SnapshotBlocks, SnapshotDecoder, SnapshotError, SnapshotInfo, SnapshotItem,
    install,
};
use holdfast_tenant::{Machine, MachineOptions, RestoreError};
use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The body of a saved snapshot is padded to a multiple of this size; a hash follows.
const SECTOR_BYTES: u64 = 512;
const HASH_BYTES: u64 = 32;

/// Why `holdfast snapshot` failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error(
        "usage: holdfast snapshot status FILE, or holdfast snapshot restore FILE [flags of the server]"
    )]
    Usage,
    #[error("{}: {source}", path.display())]
    Read { path: PathBuf, source: io::Error },
    #[error("{}: {source}", path.display())]
    Damaged {
        path: PathBuf,
        source: SnapshotError,
    },
    #[error("{} is damaged: the SHA-256 checksum at its end does not match", path.display())]
    OtherHash { path: PathBuf },
    #[error("{} is an etcd database, which cannot be restored; use a snapshot that `etcdctl snapshot save` took from a Holdfast member", path.display())]
    Etcd { path: PathBuf },
    #[error("{} has a member's data: restore into another directory, or move it away", path.display())]
    Founded { path: PathBuf },
    #[error("{} has the raft log of another member: remove it, or move it away", path.display())]
    OldLog { path: PathBuf },
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Install(#[from] InstallError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Persist(#[from] PersistError),
    #[error(transparent)]
    Found(#[from] RestoreError),
}

/// Runs `holdfast snapshot …` and returns its output.
pub(crate) fn run(program: &Path, arguments: &[String]) -> Result<String, BackupError> {
    match arguments {
        [what, file] if what == "status" => status(Path::new(file)),
        [what, file, flags @ ..] if what == "restore" => {
            let read = |path: &Path| std::fs::read(path);
            // Ignore environment variables: they may configure a server that runs on this machine.
            let loaded = holdfast_config::load(program, flags.to_vec(), [], read)?;
            match loaded {
                Outcome::Serve(config) => restore(&config, Path::new(file)),
                _ => Err(BackupError::Usage),
            }
        }
        _ => Err(BackupError::Usage),
    }
}

fn status(path: &Path) -> Result<String, BackupError> {
    let backup = Backup::read(path)?;
    // `holdfastctl snapshot status` parses these lines.
    Ok(format!(
        "hash: {:x}\nrevision: {}\nrows: {}\nbytes: {}\n",
        backup.hash, backup.revision, backup.info.rows, backup.file_bytes
    ))
}

fn restore(config: &Config, path: &Path) -> Result<String, BackupError> {
    // Validate the whole file before creating anything.
    let backup = Backup::read(path)?;
    if DataDir::is_founded(&config.data_dir) {
        return Err(BackupError::Founded {
            path: config.data_dir.clone(),
        });
    }
    let own = config.check_founding_member()?;
    let SnapshotInfo {
        cluster_id,
        position,
        ..
    } = backup.info;
    // The restored cluster gets a new ID even if names, URLs and token are unchanged. Its members
    // must not connect to members of the old cluster.
    let token = format!(
        "{} restored from {cluster_id:x} at {}, strict: {}",
        config.initial_cluster_token,
        position.index,
        // Members with different profiles apply commands differently, so they must not form a
        // cluster.
        config.profile == Profile::Strict
    );
    let (identity, founding) = bootstrap::restored(config, own, &token);
    become_owner(&config.data_dir)?;
    let data_dir = DataDir::open(&config.data_dir, config.wal_dir.as_deref())?;
    check_log(data_dir.log_dir())?;
    let options = StoreOptions::default();
    install(backup.blocks()?, &data_dir.store_dir(), None, &options)?;
    let (store, opened) = Store::open(&data_dir.store_dir(), options)?;
    holdfast_tenant::found_anew(&store, opened.applied, &founding)?;
    store.persist()?;
    store.checkpoint()?;
    // Load the state as a member does at startup, to detect an unusable backup now.
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: 0,
        lease_checkpoint_interval: LEASE_CHECKPOINT_INTERVAL,
        lease_ownership: config.profile == Profile::Strict,
        founding: founding.clone(),
    };
    Machine::restore(Arc::new(store), opened.applied, options, Millis(0))?;
    // Write the identity last: without it, the next start reports an incomplete data directory.
    data_dir.write_identity(&identity)?;
    let names: Vec<&str> = founding.iter().map(|member| member.name.as_str()).collect();
    Ok(format!(
        "Restored revision {} into {}.\n\
         It is for member {} ({:x}) of the new cluster {:x} of {}, with profile {}.\n\
         Start each member with the flags that it was restored with.\n",
        backup.revision,
        config.data_dir.display(),
        config.name,
        identity.member_id,
        identity.cluster_id,
        names.join(", "),
        identity.profile.as_str(),
    ))
}

/// When root restores, the files must belong to the owner of the data directory, so that the
/// server's user can write to them.
fn become_owner(folder: &Path) -> Result<(), BackupError> {
    let (Ok(found), true) = (folder.metadata(), rustix::process::geteuid().is_root()) else {
        return Ok(());
    };
    if found.uid() == 0 {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
    // This changes the current thread; threads that it starts inherit the IDs.
    set_thread_groups(&[])
        .and_then(|()| set_thread_gid(group))
        .and_then(|()| set_thread_uid(user))
        .map_err(|error| BackupError::Read {
            path: folder.to_owned(),
            source: error.into(),
        })
}

/// A snapshot file whose content was validated.
struct Backup {
    path: PathBuf,
    /// Opened before this process switched to another user.
    file: File,
    info: SnapshotInfo,
    /// Revision of the default tenant.
    revision: i64,
    /// The first bytes of the SHA-256 hash.
    hash: u32,
    file_bytes: u64,
    /// Length of the stream without padding and hash.
    stream_bytes: u64,
}

impl Backup {
    fn read(path: &Path) -> Result<Backup, BackupError> {
        let failed = |source| BackupError::Read {
            path: path.to_owned(),
            source,
        };
        let damaged = |source| BackupError::Damaged {
            path: path.to_owned(),
            source,
        };
        let file = File::open(path).map_err(failed)?;
        if is_etcds(&file).map_err(failed)? {
            return Err(BackupError::Etcd {
                path: path.to_owned(),
            });
        }
        let file_bytes = file.metadata().map_err(failed)?.len();
        let again = file.try_clone().map_err(failed)?;
        let mut blocks = blocks(file, file_bytes.saturating_sub(HASH_BYTES));
        let (mut decoder, mut hash) = (SnapshotDecoder::new(), Sha256::new());
        let (mut items, mut revision) = (Vec::new(), 1);
        while !decoder.has_ended() {
            let Some(block) = blocks.next() else {
                // For a truncated stream, `finish` returns an error with the offset.
                decoder.finish().map_err(damaged)?;
                return Err(BackupError::OtherHash {
                    path: path.to_owned(),
                });
            };
            let block = block.map_err(failed)?;
            hash.update(&block);
            decoder.push(&block, &mut items).map_err(damaged)?;
            for item in items.drain(..) {
                if let SnapshotItem::Meta(key, value) = item {
                    revision = holdfast_tenant::recorded_revision(&key, &value).unwrap_or(revision);
                }
            }
        }
        let stream_bytes = blocks.read_bytes();
        let mut rest = Vec::new();
        // Read the padding and the hash, and a little more to detect trailing data.
        let mut reader = blocks.into_inner().take(2 * SECTOR_BYTES);
        reader.read_to_end(&mut rest).map_err(failed)?;
        let (padding, found) = rest.split_at(rest.len().saturating_sub(HASH_BYTES as usize));
        hash.update(padding);
        let wanted = hash.finalize();
        let is_round = (stream_bytes + padding.len() as u64).is_multiple_of(SECTOR_BYTES);
        if !is_round || padding.len() as u64 >= SECTOR_BYTES || found != &wanted[..] {
            return Err(BackupError::OtherHash {
                path: path.to_owned(),
            });
        }
        Ok(Backup {
            path: path.to_owned(),
            file: again,
            info: decoder.finish().map_err(damaged)?,
            revision,
            hash: u32::from_be_bytes([wanted[0], wanted[1], wanted[2], wanted[3]]),
            file_bytes,
            stream_bytes,
        })
    }

    /// Reads the stream again from the start.
    fn blocks(&self) -> Result<SnapshotBlocks<BufReader<File>>, BackupError> {
        let failed = |source| BackupError::Read {
            path: self.path.clone(),
            source,
        };
        let mut file = self.file.try_clone().map_err(failed)?;
        file.rewind().map_err(failed)?;
        Ok(blocks(file, self.stream_bytes))
    }
}

fn blocks(file: File, most: u64) -> SnapshotBlocks<BufReader<File>> {
    SnapshotBlocks::new(BufReader::new(file), most)
}

/// Rejects a folder that contains an old raft log: its entries belong to another cluster and would
/// be applied to the restored store. An empty log of a failed start is allowed.
fn check_log(folder: &Path) -> Result<(), BackupError> {
    let failed = |source| BackupError::Read {
        path: folder.to_owned(),
        source,
    };
    if folder.read_dir().map_err(failed)?.next().is_none() {
        return Ok(());
    }
    let disk = RealDisk::open(folder).map_err(failed)?;
    let (log, _) = RaftLog::open(disk, LogOptions::default())?;
    if log.last_index() > 0 || log.hard_state().term > 0 {
        return Err(BackupError::OldLog {
            path: folder.to_owned(),
        });
    }
    Ok(())
}

/// Detects an etcd database, which starts with a bbolt page: number 0, flags and the magic number.
fn is_etcds(file: &File) -> io::Result<bool> {
    const MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
    let mut start = [0; 20];
    let read = file.read_at(&mut start, 0)?;
    Ok(read == start.len() && start[..8] == [0; 8] && start[16..] == MAGIC)
}
