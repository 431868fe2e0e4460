//! A cache of recently used rows, kept as encoded records and limited by bytes.
//!
//! Reading a row from the engine costs about ten times as much as a cache hit. But most members
//! read few rows, and should use little memory. So the cache has two sizes: it starts small, grows
//! when many reads miss it, and shrinks again when reads become rare.

use super::record;
use super::staged::Lookup;
use crate::types::{Revision, Row, TenantId};
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use std::hash::{BuildHasher, DefaultHasher, Hash, Hasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The memory cost of a cached record besides its bytes: its slot, ghost entries, the table, and
/// two allocations.
const RECORD_OVERHEAD_BYTES: usize = 180;

/// The minimum size of a shard. A record that is larger than its shard is never cached.
const SHARD_BYTES_MIN: u64 = 512 << 10;

/// The cache grows when this many reads of single rows miss it in a second, which takes some
/// percent of a core. Scans do not count, because their rows are rarely read again soon.
const GROW_MISSES_PER_SECOND: u64 = 5_000;
/// The shortest time for which misses are counted.
const GROW_PERIOD: Duration = Duration::from_millis(100);
/// The cache shrinks after a period of this length with fewer than [`SHRINK_READS`] reads of single
/// rows.
const SHRINK_PERIOD: Duration = Duration::from_secs(30);
const SHRINK_READS: u64 = 30_000;

/// The generation is part of the key, so that a slow reader cannot replace a row of an installed
/// snapshot by an old one. The low half of the generation suffices: it rises by one with each
/// snapshot.
#[derive(Clone, PartialEq, Eq)]
struct CacheKey {
    generation: u32,
    tenant: TenantId,
    revision: Revision,
}

impl CacheKey {
    fn new(generation: u64, tenant: TenantId, revision: Revision) -> CacheKey {
        CacheKey {
            generation: generation as u32,
            tenant,
            revision,
        }
    }
}

impl Hash for CacheKey {
    /// One write is fastest. It omits the generation, because nearly all keys have the same.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Revision { main, sub } = self.revision;
        let low = (u64::from(self.tenant.0) << 32) | u64::from(sub);
        hasher.write_u128((u128::from(main.cast_unsigned()) << 64) | u128::from(low));
    }
}

/// SipHash with a secret, because an import lets a client choose revisions. A simulated run has no
/// secret: it must evict the same rows each time.
#[derive(Clone)]
struct KeyHasher(Option<RandomState>);

impl KeyHasher {
    fn new(is_deterministic: bool) -> KeyHasher {
        KeyHasher((!is_deterministic).then(RandomState::new))
    }
}

impl BuildHasher for KeyHasher {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let secret = self.0.as_ref();
        secret.map_or_else(DefaultHasher::new, RandomState::build_hasher)
    }
}

type Records = Cache<CacheKey, Bytes, RecordBytes, KeyHasher>;

#[derive(Clone)]
struct RecordBytes;

impl Weighter<CacheKey, Bytes> for RecordBytes {
    fn weight(&self, _: &CacheKey, record: &Bytes) -> u64 {
        (RECORD_OVERHEAD_BYTES + record.len()) as u64
    }
}

fn records(bytes: u64, is_deterministic: bool) -> Option<Arc<Records>> {
    // A guess for typical rows; the table grows if they are smaller.
    let items = usize::try_from(bytes / 512).unwrap_or(usize::MAX);
    let mut options = OptionsBuilder::new();
    options
        .estimated_items_capacity(items)
        .weight_capacity(bytes);
    let max_shards = if is_deterministic {
        1
    } else {
        4 * std::thread::available_parallelism().map_or(1, usize::from)
    };
    let shards = usize::try_from(bytes / SHARD_BYTES_MIN).unwrap_or(max_shards);
    options.shards(shards.clamp(1, max_shards));
    // This fails only if one of the two capacities is missing.
    let options = options.build().ok().filter(|_| bytes > 0)?;
    Some(Arc::new(Cache::with_options(
        options,
        RecordBytes,
        KeyHasher::new(is_deterministic),
        DefaultLifecycle::default(),
    )))
}

fn row(records: Option<&Records>, key: CacheKey) -> Option<Row> {
    // Cached records are always valid.
    record::decode_sharing(key.revision, &records?.get(&key)?).ok()
}

pub(super) struct RowCache {
    /// Replaced to change its size, because its tables never shrink.
    records: ArcSwapOption<Records>,
    bytes: u64,
    grown_bytes: u64,
    is_deterministic: bool,
    is_grown: AtomicBool,
    /// Reads of single rows in this period: those that missed, or all while the cache is grown.
    reads: AtomicU64,
    period_started_at: Mutex<Duration>,
}

impl RowCache {
    /// 0 `bytes` switches the cache off. `is_deterministic` makes it the same in every run.
    /// Otherwise the number of shards grows with cores and bytes.
    pub(super) fn new(bytes: u64, grown_bytes: u64, is_deterministic: bool) -> RowCache {
        RowCache {
            records: records(bytes, is_deterministic).into(),
            bytes,
            grown_bytes,
            is_deterministic,
            is_grown: AtomicBool::new(false),
            reads: AtomicU64::new(0),
            period_started_at: Mutex::default(),
        }
    }

    /// Looks up a single row. Only such reads count for the size of the cache.
    pub(super) fn get(&self, generation: u64, tenant: TenantId, revision: Revision) -> Option<Row> {
        let key = CacheKey::new(generation, tenant, revision);
        let row = row(self.records.load().as_deref(), key);
        // The count is capped, so that under load the threads soon stop writing to this shared
        // counter.
        let is_counted = row.is_none() || self.is_grown.load(Relaxed);
        if is_counted && self.reads.load(Relaxed) < SHRINK_READS {
            self.reads.fetch_add(1, Relaxed);
        }
        row
    }

    /// Sets the elements of `out` whose rows it has.
    pub(super) fn find_many(
        &self,
        generation: u64,
        tenant: TenantId,
        revisions: &[Revision],
        out: &mut [Lookup],
    ) {
        let records = self.records.load();
        for (slot, revision) in out.iter_mut().zip(revisions) {
            let key = CacheKey::new(generation, tenant, *revision);
            if let Some(row) = row(records.as_deref(), key) {
                *slot = Lookup::Found(row);
            }
        }
    }

    /// `record` must not be a small slice of a much larger buffer.
    pub(super) fn insert(
        &self,
        generation: u64,
        tenant: TenantId,
        revision: Revision,
        record: Bytes,
    ) {
        if let Some(cache) = &*self.records.load() {
            cache.insert(CacheKey::new(generation, tenant, revision), record);
        }
    }

    pub(super) fn remove(&self, generation: u64, tenant: TenantId, revision: Revision) {
        if let Some(cache) = &*self.records.load() {
            cache.remove(&CacheKey::new(generation, tenant, revision));
        }
    }

    /// Removes all rows.
    pub(super) fn clear(&self) {
        if let Some(cache) = &*self.records.load() {
            cache.clear();
        }
    }

    /// Grows or shrinks the cache if the reads of the past period call for it. A resized cache is
    /// empty.
    pub(super) fn adapt(&self, now: Duration) {
        let (mut started_at, was_grown) =
            (self.period_started_at.lock(), self.is_grown.load(Relaxed));
        let elapsed = now.saturating_sub(*started_at);
        let period = if was_grown {
            SHRINK_PERIOD
        } else {
            GROW_PERIOD
        };
        if elapsed < period || !self.enabled() || self.grown_bytes <= self.bytes {
            return;
        }
        *started_at = now;
        let reads = self.reads.swap(0, Relaxed);
        let (is_grown, bytes) = match was_grown {
            true if reads < SHRINK_READS => (false, self.bytes),
            false if reads as f64 >= GROW_MISSES_PER_SECOND as f64 * elapsed.as_secs_f64() => {
                (true, self.grown_bytes)
            }
            _ => return,
        };
        self.is_grown.store(is_grown, Relaxed);
        self.records.store(records(bytes, self.is_deterministic));
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> u64 {
        self.records.load().as_deref().map_or(0, Cache::weight)
    }

    /// Whether many single rows are being read.
    pub(super) fn is_grown(&self) -> bool {
        self.is_grown.load(Relaxed)
    }

    pub(super) fn enabled(&self) -> bool {
        self.bytes > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId::DEFAULT;

    /// Offers 8 MiB of records to the cache, and returns how many MiB it has kept.
    fn kept_mib(cache: &RowCache) -> u64 {
        for main in 0..8 << 10 {
            cache.insert(
                0,
                TENANT,
                Revision::first(main),
                vec![0; 1_024 - RECORD_OVERHEAD_BYTES].into(),
            );
        }
        cache.bytes().div_ceil(1 << 20)
    }

    #[test]
    fn the_cache_is_large_only_while_many_single_rows_are_read() {
        let (cache, absent) = (RowCache::new(1 << 20, 4 << 20, true), Revision::first(-1));
        let kept_after = |reads: u64, second: u64| {
            (0..reads).for_each(|_| drop(cache.get(0, TENANT, absent)));
            cache.adapt(Duration::from_secs(second));
            kept_mib(&cache)
        };
        // Reads of many rows do not count, and 4,000 misses in a second are too few to grow the
        // cache.
        let mut lookups = Vec::from_iter((0..10_000).map(|_| Lookup::Absent));
        cache.find_many(0, TENANT, &[absent; 10_000], &mut lookups);
        assert_eq!(kept_after(4_000, 1), 1);
        assert_eq!(kept_after(6_000, 2), 4);
        // The cache shrinks only after a whole period with few reads.
        assert_eq!(kept_after(0, 20), 4);
        assert_eq!(kept_after(40_000, 40), 4);
        assert_eq!(kept_after(20_000, 80), 1);
    }

    #[test]
    fn a_client_cannot_predict_the_hash_of_a_revision() {
        let key = CacheKey::new(0, TENANT, Revision::first(7));
        let hash = |is_deterministic| KeyHasher::new(is_deterministic).hash_one(&key);
        assert_ne!(hash(false), hash(false));
        assert_eq!(hash(true), hash(true));
    }
}
