//! Writes a snapshot stream to a new store, beside the present contents.

use super::{SnapshotDecoder, SnapshotError, SnapshotInfo, SnapshotItem};
use crate::{
    backend::{
        IncomingGeneration, IncomingStore, OpenError, PersistError, ReplaceError, Store,
        StoreOptions,
    },
    change::Change,
    types::{LogPosition, Row, TenantId},
};
use std::path::Path;

/// Staged bytes after which rows are written to disk.
const PERSIST_ABOVE_BYTES: usize = 4 << 20;

/// Why a snapshot was not installed. The present store is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    /// The stream is not a complete snapshot.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// The snapshot is of another cluster.
    #[error("snapshot is of cluster {found:016x}, not of {expected:016x}")]
    OtherCluster {
        /// The snapshot's cluster.
        found: u64,
        /// The expected cluster.
        expected: u64,
    },
    /// The new store could not be created.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The new store could not be written.
    #[error(transparent)]
    Persist(#[from] PersistError),
    /// The present contents could not be replaced.
    #[error(transparent)]
    Replace(#[from] ReplaceError),
}

/// Receives a stream in pieces, beside the present contents of a store ([`Store::incoming`]). If it
/// is dropped before [`Installer::finish`], it removes the received data.
#[derive(Debug)]
pub struct Installer {
    generation: IncomingGeneration,
    decoder: SnapshotDecoder,
    items: Vec<SnapshotItem>,
    expected_cluster: Option<u64>,
}

impl Installer {
    pub(crate) fn begin(
        generation: IncomingGeneration,
        expected_cluster: Option<u64>,
    ) -> Installer {
        Installer {
            generation,
            decoder: SnapshotDecoder::new(),
            items: Vec::new(),
            expected_cluster,
        }
    }

    /// Accepts the next piece.
    ///
    /// # Errors
    /// [`InstallError`]; the installation cannot continue then.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), InstallError> {
        self.decoder.push(piece, &mut self.items)?;
        if let (Some(info), Some(expected)) = (self.decoder.info(), self.expected_cluster)
            && info.cluster_id != expected
        {
            return Err(InstallError::OtherCluster {
                found: info.cluster_id,
                expected,
            });
        }
        let changes = self.items.drain(..).map(|item| match item {
            SnapshotItem::Meta(key, value) => Change::PutMeta(key, value),
            SnapshotItem::Row(tenant, row) => Change::PutRow(tenant, row),
        });
        let store = &self.generation.store;
        // The position comes with the last batch, so an incomplete store is at 0.
        store.stage(LogPosition::default(), changes.collect());
        if store.staged_bytes() > PERSIST_ABOVE_BYTES {
            store.persist()?;
        }
        Ok(())
    }

    /// Ends the stream. Its content is now complete and synced, for [`Store::install`].
    ///
    /// # Errors
    /// [`InstallError`] if the stream was not complete or could not be written.
    pub fn finish(self) -> Result<IncomingStore, InstallError> {
        let info = self.decoder.finish()?;
        Ok(self.generation.finish(info)?)
    }
}

/// Fills the store in a directory with rows from another source than a stream. They replace its
/// contents at the end. No process may have the store open.
#[derive(Debug)]
pub struct StoreBuilder {
    /// Declared before the store, whose lock protects its files.
    generation: IncomingGeneration,
    store: Store,
    rows: u64,
    position: LogPosition,
}

impl StoreBuilder {
    /// Creates the store if it is missing. It is at `position` from now on, so that it cannot be
    /// taken for a new one after a crash.
    ///
    /// # Errors
    /// [`InstallError::Open`], [`InstallError::Persist`].
    pub fn begin(
        directory: &Path,
        options: StoreOptions,
        position: LogPosition,
    ) -> Result<StoreBuilder, InstallError> {
        let (store, opened) = Store::open(directory, options)?;
        store.stage(position.max(opened.applied), Vec::new());
        store.persist()?;
        store.checkpoint()?;
        Ok(StoreBuilder {
            generation: store.incoming(None)?.generation,
            store,
            rows: 0,
            position,
        })
    }

    /// Writes rows. Those of each tenant must come in revision order.
    ///
    /// # Errors
    /// [`InstallError::Persist`].
    pub fn add(
        &mut self,
        rows: impl IntoIterator<Item = (TenantId, Row)>,
    ) -> Result<(), InstallError> {
        let store = &self.generation.store;
        for (tenant, row) in rows {
            self.rows += 1;
            store.stage(LogPosition::default(), vec![Change::PutRow(tenant, row)]);
            if store.staged_bytes() > PERSIST_ABOVE_BYTES {
                store.persist()?;
            }
        }
        Ok(())
    }

    /// Syncs the rows, and makes them the store's contents.
    ///
    /// # Errors
    /// [`InstallError`].
    pub fn finish(self) -> Result<(), InstallError> {
        let info = SnapshotInfo {
            position: self.position,
            cluster_id: 0,
            tenants: Vec::new(),
            meta_records: 0,
            rows: self.rows,
        };
        self.store.install(self.generation.finish(info)?)?;
        // Removes the replaced contents.
        self.store.persist()?;
        Ok(())
    }
}
