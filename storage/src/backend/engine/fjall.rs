//! Opens fjall with the settings of this store.

use super::super::{
    StoreOptions,
    anchor::Anchor,
    journal,
    keys::{META_KEYSPACE, ROWS_KEYSPACE},
};
use fjall::{
    CompressionType, Database, Keyspace, KeyspaceCreateOptions, compaction::Leveled,
    config::BlockSizePolicy,
};
use std::{
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};

/// Larger than fjall's default of 4 KiB: an index rebuild reads all blocks, and a cache miss costs
/// one checksum over a block either way.
const BLOCK_BYTES: u32 = 8 * 1024;
/// Twice fjall's default. A flush with the rows of several tenants, or with those that a compaction
/// drops, overlaps all tables of the next level, and each compaction rewrites them.
const FLUSHES_PER_COMPACTION: u8 = 8;
/// With several workers, fjall's first one keeps itself free for flushes. It puts compaction
/// messages back into the queue, and so spins on a whole core while another worker compacts.
const WORKER_THREADS: usize = 1;
const OPEN_FILES_MAX: usize = 128;
/// Starting a child process takes far less.
const LOCK_COPY_MAX: Duration = Duration::from_secs(1);
const META_MEMTABLE_BYTES: u64 = 2 << 20;

pub(in crate::backend) struct FjallEngine {
    pub(in crate::backend) db: Database,
    pub(in crate::backend) rows: Keyspace,
    pub(in crate::backend) meta: Keyspace,
    dir: PathBuf,
    generation: u64,
    /// Held for as long as anything can read the files.
    _anchor: Arc<Anchor>,
}

impl FjallEngine {
    pub(in crate::backend) fn open(
        dir: &Path,
        generation: u64,
        options: &StoreOptions,
        anchor: Arc<Anchor>,
    ) -> fjall::Result<FjallEngine> {
        let open = || {
            Database::builder(dir)
                .cache_size(options.block_cache_bytes)
                .max_journaling_size(options.journal_bytes.max(64 << 20))
                .max_cached_files(Some(OPEN_FILES_MAX))
                .worker_threads(WORKER_THREADS)
                // Compressible values are compressed in the tables. Compressing them in the journal
                // would slow down the persister thread.
                .journal_compression(CompressionType::None)
                .open()
        };
        let begun = Instant::now();
        let db = loop {
            match open() {
                // The anchor excludes other processes. Only a child process that another thread is
                // just starting can still hold a copy of the lock.
                Err(fjall::Error::Locked) if begun.elapsed() < LOCK_COPY_MAX => {
                    std::thread::sleep(Duration::from_millis(5));
                }
                opened => break opened?,
            }
        };
        let rows = db.keyspace(ROWS_KEYSPACE, || {
            KeyspaceCreateOptions::default()
                .max_memtable_size(options.memtable_bytes)
                .compaction_strategy(Arc::new(
                    Leveled::default().with_l0_threshold(FLUSHES_PER_COMPACTION),
                ))
                .data_block_size_policy(BlockSizePolicy::all(BLOCK_BYTES))
                // The index names only existing rows, so a filter in the last level would be
                // useless.
                .expect_point_read_hits(true)
        })?;
        let meta = db.keyspace(META_KEYSPACE, || {
            KeyspaceCreateOptions::default().max_memtable_size(META_MEMTABLE_BYTES)
        })?;
        Ok(FjallEngine {
            db,
            rows,
            meta,
            dir: dir.to_owned(),
            generation,
            _anchor: anchor,
        })
    }

    pub(in crate::backend) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(in crate::backend) fn generation(&self) -> u64 {
        self.generation
    }

    /// Whether no flush is due, and no compaction is running.
    pub(in crate::backend) fn is_worker_idle(&self) -> bool {
        let FjallEngine { db, rows, meta, .. } = self;
        rows.sealed_memtable_count() + meta.sealed_memtable_count() + db.active_compactions() == 0
    }

    pub(in crate::backend) fn disk_bytes(&self) -> u64 {
        let journals: u64 = journal::list(&self.dir)
            .unwrap_or_default()
            .iter()
            .filter_map(|(_, path)| path.metadata().ok())
            .map(|m| m.blocks() * 512)
            .sum();
        journals + self.rows.disk_space() + self.meta.disk_space()
    }
}
