//! Makes the snapshot of a tenant at a revision or a time from the archive.

use crate::{Archive, ArchiveError, Chain, Part, names};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_backup::{Backup, HashCheck, MergeError, Progress, ReadAt};
use holdfast_storage::TenantId;
use holdfast_tenant::Registry;
use rustix::fs::{Mode, OFlags};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempPath};

const DOWNLOADS_IN_FLIGHT: usize = 8;

/// The state to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The newest that was uploaded.
    Newest,
    /// That of a revision.
    Revision(i64),
    /// That at this second since the epoch, or the newest known one before it.
    Second(u64),
}

/// The verified snapshot of a tenant, in a temporary file without a SHA-256.
pub struct Recovered {
    /// Reads the file.
    pub backup: Backup,
    /// The file, which is removed when this is dropped.
    pub path: TempPath,
    /// The time of the newest backup that it was made from, in milliseconds since the epoch.
    pub time_ms: u64,
    /// Why it may be older than was asked for.
    pub warning: Option<String>,
    closed: ClosedFile<PathBuf>,
}

impl Recovered {
    /// Opens the file for reading and writing.
    ///
    /// # Errors
    /// It cannot be opened, or was replaced.
    pub fn open_writable(&self) -> io::Result<File> {
        self.closed.open(OFlags::RDWR)
    }
}

/// The backups of one cluster.
pub struct Recovery {
    archive: Archive,
    /// The cluster's id.
    pub cluster: u64,
    /// For temporary files.
    directory: PathBuf,
}

/// A file that is open only while it is read. There may be more than a process can open.
#[derive(Clone)]
struct ClosedFile<P> {
    path: P,
    /// Device and inode. Root may restore in a directory whose owner replaces the file by a link.
    id: (u64, u64),
}

impl<P: AsRef<Path>> ClosedFile<P> {
    fn new(file: &File, path: P) -> io::Result<ClosedFile<P>> {
        let found = file.metadata()?;
        let id = (found.dev(), found.ino());
        Ok(ClosedFile { path, id })
    }

    fn open(&self, access: OFlags) -> io::Result<File> {
        let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(self.path.as_ref(), flags, Mode::empty())?);
        let found = file.metadata()?;
        match (found.dev(), found.ino()) == self.id {
            true => Ok(file),
            false => Err(io::Error::other("the download was replaced")),
        }
    }
}

impl<P: AsRef<Path> + Send + Sync> ReadAt for ClosedFile<P> {
    fn length(&self) -> io::Result<u64> {
        Ok(self.open(OFlags::RDONLY)?.metadata()?.len())
    }

    fn fill(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.open(OFlags::RDONLY)?.fill(buffer, offset)
    }
}

/// Which state of a chain is restored.
struct Plan<'a> {
    chain: &'a Chain,
    revision: i64,
    /// Users and roles come from no later file.
    until_ms: u64,
    warning: Option<String>,
}

impl Recovery {
    /// Without `cluster`, the archive must have the backups of only one.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn open(
        archive: Archive,
        cluster: Option<u64>,
        directory: PathBuf,
    ) -> Result<Recovery, ArchiveError> {
        let all = archive.clusters().await?;
        let cluster = match (cluster, &all[..]) {
            (_, []) => return Err(not_found("--backup-url has no backups")),
            (None, [only]) => *only,
            (Some(named), _) if all.contains(&named) => named,
            _ => {
                let all: Vec<String> = all.into_iter().map(names::cluster).collect();
                return Err(not_found(format!(
                    "give one of these clusters as --cluster-id: {}",
                    all.join(", ")
                )));
            }
        };
        Ok(Recovery {
            archive,
            cluster,
            directory,
        })
    }

    /// The tenants that have backups, also removed ones.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn tenants(&self) -> Result<Vec<TenantId>, ArchiveError> {
        self.archive.tenants(self.cluster).await
    }

    /// A tenant's chains, the oldest first.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn chains(&self, tenant: TenantId) -> Result<Vec<Chain>, ArchiveError> {
        let mut chains = Vec::new();
        for id in self.archive.chain_ids(self.cluster, tenant).await? {
            chains.extend(self.archive.chain(self.cluster, tenant, id).await?);
        }
        Ok(chains)
    }

    /// The tenants with their names, limits and CAs, and the state records of these. For a second
    /// before the oldest list, it is that one.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn registry(
        &self,
        target: Target,
    ) -> Result<(Registry, Vec<(Bytes, Bytes)>), ArchiveError> {
        let all = self.archive.registries(self.cluster).await?;
        let is_early =
            |(time, _): &&(u64, u64)| !matches!(target, Target::Second(at) if *time > at * 1_000);
        let found = all.iter().rfind(is_early).or(all.first());
        self.read_registry(*found.ok_or_else(|| not_found("the list of tenants is missing"))?)
            .await
    }

    async fn read_registry(
        &self,
        listed: (u64, u64),
    ) -> Result<(Registry, Vec<(Bytes, Bytes)>), ArchiveError> {
        let mut file = tempfile::tempfile_in(&self.directory)?;
        self.archive
            .read_registry(self.cluster, listed, &mut file)
            .await
    }

    /// The tenant with this number, or that had this name at `target`. Otherwise the last one that
    /// had it.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn find(&self, name: &str, target: Target) -> Result<TenantId, ArchiveError> {
        if let Ok(number) = name.parse() {
            return Ok(TenantId(number));
        }
        let mut others = self.archive.registries(self.cluster).await?;
        let mut registry = self.registry(target).await?.0;
        loop {
            if let Some((id, _)) = registry.named(name) {
                return Ok(id);
            }
            let unknown = || not_found(format!("no tenant in the backups has the name {name:?}"));
            registry = self
                .read_registry(others.pop().ok_or_else(unknown)?)
                .await?
                .0;
        }
    }

    /// Downloads, merges and verifies. `None` if the tenant has no backup from before the target's
    /// time, or none at all.
    ///
    /// # Errors
    /// [`ArchiveError`].
    pub async fn recover(
        &self,
        tenant: TenantId,
        target: Target,
    ) -> Result<Option<Recovered>, ArchiveError> {
        let chains = self.chains(tenant).await?;
        let plan = match target {
            Target::Newest => chains.last().map(|chain| end_of(chain, u64::MAX)),
            Target::Revision(revision) => Some(plan_revision(&chains, revision)?),
            Target::Second(second) => self.plan_second(&chains, second).await?,
        };
        let Some(Plan {
            chain,
            revision,
            until_ms,
            warning,
        }) = plan
        else {
            return Ok(None);
        };
        let parts: Vec<&Part> = chain.parts().collect();
        let state = parts
            .iter()
            .rposition(|part| part.revision <= revision && part.time_ms <= until_ms);
        let state = state.unwrap_or(0);
        let needed = parts
            .iter()
            .position(|part| part.revision >= revision)
            .unwrap_or(0);
        let parts = &parts[..=state.max(needed)];
        let names: Vec<String> = parts
            .iter()
            .map(|part| part.name(&chain.directory))
            .collect();
        let downloads = stream::iter(names.iter().zip(parts))
            .map(|(name, part)| self.download(name, part.bytes));
        let files: Vec<_> = downloads
            .buffered(DOWNLOADS_IN_FLIGHT)
            .try_collect()
            .await?;

        let mut merged = NamedTempFile::new_in(&self.directory)?;
        holdfast_backup::merge(&files, state, revision, merged.as_file_mut()).map_err(|error| {
            match error {
                MergeError::File(at, error) => ArchiveError::object(&names[at], error),
                error => error.into(),
            }
        })?;
        drop(files);
        let (file, path) = merged.into_parts();
        let closed = ClosedFile::new(&file, path.to_path_buf())?;
        let source = Box::new(closed.clone());
        Ok(Some(Recovered {
            backup: Backup::verify(source, HashCheck::Skipped, &Progress::default())?,
            path,
            time_ms: parts.iter().map(|part| part.time_ms).max().unwrap_or(0),
            warning,
            closed,
        }))
    }

    /// The first file after `second` has the marks for the time since the file before it.
    async fn plan_second<'a>(
        &self,
        chains: &'a [Chain],
        second: u64,
    ) -> Result<Option<Plan<'a>>, ArchiveError> {
        let until_ms = second * 1_000;
        let all = || {
            chains
                .iter()
                .flat_map(|chain| chain.parts().map(move |part| (chain, part)))
        };
        let Some((earlier, before)) = all().filter(|(_, part)| part.time_ms <= until_ms).last()
        else {
            return Ok(None);
        };
        let mut plan = Plan {
            chain: earlier,
            revision: before.revision,
            until_ms,
            warning: None,
        };
        let mut later = all()
            .skip_while(|(_, part)| !std::ptr::eq(*part, before))
            .skip(1);
        let Some((chain, next)) = later.next() else {
            return Ok(Some(end_of(earlier, until_ms)));
        };
        if !std::ptr::eq(chain, earlier) {
            plan.warning = end_of(earlier, until_ms).warning;
        }
        let file = self
            .download(&next.name(&chain.directory), next.bytes)
            .await?;
        let marked = holdfast_backup::revision_at(&file, second)?;
        let revision =
            marked.filter(|revision| (before.revision..=next.revision).contains(revision));
        match revision.filter(|revision| *revision > before.revision) {
            Some(revision) if revision >= chain.full.from => {
                (plan.chain, plan.revision) = (chain, revision)
            }
            Some(revision) => {
                plan.warning = Some(format!(
                    "It was at revision {revision} then, but that was compacted before it was backed up."
                ));
            }
            None => {}
        }
        Ok(Some(plan))
    }

    async fn download(&self, name: &str, bytes: u64) -> Result<ClosedFile<TempPath>, ArchiveError> {
        let mut file = NamedTempFile::new_in(&self.directory)?;
        self.archive
            .download(name, bytes, file.as_file_mut())
            .await?;
        holdfast_backup::verify_hash(file.as_file())
            .map_err(|error| ArchiveError::object(name, error))?;
        let (file, path) = file.into_parts();
        Ok(ClosedFile::new(&file, path)?)
    }
}

fn end_of(chain: &Chain, until_ms: u64) -> Plan<'_> {
    let revision = chain.last().revision;
    Plan {
        chain,
        revision,
        until_ms,
        warning: chain.is_broken.then(|| format!("Later backups cannot be used, because the one after revision {revision} is missing.")),
    }
}

/// Prefers a chain from before the revision, which has the users and roles of its time.
fn plan_revision(chains: &[Chain], revision: i64) -> Result<Plan<'_>, ArchiveError> {
    let has = |chain: &&Chain| (chain.full.from.max(1)..=chain.last().revision).contains(&revision);
    let earlier = chains
        .iter()
        .filter(has)
        .rfind(|chain| chain.full.revision <= revision);
    let chain = earlier.or_else(|| chains.iter().find(has));
    let chain = chain.ok_or_else(|| {
        not_found(format!(
            "no backup has revision {revision}: see `holdfastctl backup list`"
        ))
    })?;
    Ok(Plan {
        chain,
        revision,
        until_ms: u64::MAX,
        warning: None,
    })
}

fn not_found(text: impl Into<String>) -> ArchiveError {
    ArchiveError::NotFound(text.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_download_is_not_read() {
        let [download, other] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let closed = ClosedFile::new(download.as_file(), download.path()).unwrap();
        assert_eq!(closed.length().unwrap(), 0);
        for link in [std::fs::hard_link, std::os::unix::fs::symlink] {
            std::fs::remove_file(download.path()).unwrap();
            link(other.path(), download.path()).unwrap();
            assert!(closed.length().is_err() && closed.fill(&mut [], 0).is_err());
        }
    }
}
