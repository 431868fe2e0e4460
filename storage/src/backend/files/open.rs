//! Opens the files as of their last checkpoint. It reads the catalog and the headers, but no
//! values.

use super::{
    ballast::Ballast,
    catalog::{Catalog, CatalogKind, CatalogView},
    checkpoint::{FORMAT_VERSION, set_position},
    contents::{Contents, FileEngine},
    damaged_files::DamagedFiles,
    directory::{SegmentDirectory, SegmentFile},
    read::{Headers, invalid},
    removed_commands::RemovedCommands,
    segment::{RowEntry, Segment, SegmentId},
    spare_inodes::SpareInodes,
    writer::{ErasurePhase, FileWriter},
};
use crate::{
    backend::{
        StoreOptions,
        anchor::{DirectoryAnchor, real_path},
        errors::{Damage, OpenError, is_damage},
    },
    disk::Purpose,
    keyring::{Keyring, check_fingerprint},
    types::{LogPosition, TenantId},
};
use bit_vec::BitVec;
use bytes::{Buf, Bytes};
use holdfast_runtime::files::sync_dir;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fs, io,
    path::Path,
    sync::Arc,
};

const CATALOG_DIR: &str = "catalog";
const SEGMENTS_DIR: &str = "segments";
const SPARE_INODES_DIR: &str = "spare-inodes";
const BALLAST_FILE: &str = "ballast";
/// Only if encrypted: the keyring's fingerprint, and its complement to detect damage.
const FINGERPRINT_FILE: &str = "fingerprint";

/// Creates and syncs the files of an empty store.
pub(in crate::backend) fn create(
    path: &Path,
    options: &StoreOptions,
    anchor: &Arc<DirectoryAnchor>,
) -> io::Result<()> {
    fs::create_dir_all(path.join(SEGMENTS_DIR))?;
    if let Some(keyring) = &options.keyring {
        let bytes = [keyring.fingerprint(), !keyring.fingerprint()]
            .map(u64::to_le_bytes)
            .concat();
        holdfast_runtime::files::write_synced(&path.join(FINGERPRINT_FILE), &bytes, 0o600)?;
    }
    let mut catalog = Catalog::create(&path.join(CATALOG_DIR), options, anchor)?;
    set_position(&mut catalog, LogPosition::default());
    catalog.flush()?;
    sync_dir(path)
}

/// Returns the writer and the applied position. It needs no free space, and changes no damaged
/// segment.
pub(in crate::backend) fn open(
    path: &Path,
    generation: u64,
    options: &StoreOptions,
    anchor: &Arc<DirectoryAnchor>,
) -> Result<(FileWriter, LogPosition), OpenError> {
    let (catalog_path, segments_path) = (path.join(CATALOG_DIR), path.join(SEGMENTS_DIR));
    let in_catalog = |error| OpenError::unreadable(&catalog_path, error);
    check_keyring(path, options.keyring.as_deref())?;
    let mut catalog = Catalog::open(&catalog_path, options, anchor)?;
    let view = catalog.view();
    let applied = read_position(&view)?;
    let erasures = read_erasures(&view, catalog.next_seqno()).map_err(in_catalog)?;
    let directory = SegmentDirectory::open(segments_path.clone(), options.keyring.clone());
    let directory = directory.map_err(|error| OpenError::unreadable(&segments_path, error))?;
    let (segments, unopened) = read_segments(&view, &directory, options)?;
    let ids = segments
        .iter()
        .map(|segment| &*segment.id)
        .chain(unopened.keys());
    let next_number = ids.map(|id| id.number + 1).max().unwrap_or(0);
    discard_unsynced(&directory, &segments, &unopened).map_err(OpenError::io(&segments_path))?;
    let of_tenants = segments.chunk_by(|a, b| a.id.tenant == b.id.tenant);
    let contents = Contents {
        tenants: of_tenants
            .map(|all| (all[0].id.tenant, Arc::new(all.to_vec())))
            .collect(),
        unopened: Arc::new(unopened.clone()),
        catalog: view,
        catalog_damage: Arc::default(),
    };
    let mut writer = FileWriter {
        engine: Arc::new(FileEngine {
            generation,
            space: Default::default(),
            damaged: unopened.into(),
            can_repair: false.into(),
            contents: Arc::new(contents).into(),
            path: path.to_owned(),
            directory,
        }),
        purpose: Purpose::Reclaim,
        spare_inodes: SpareInodes::new(path.join(SPARE_INODES_DIR)),
        ballast: Ballast::open(path.join(BALLAST_FILE)),
        segment_bytes: options.segment_bytes,
        next_number,
        failed_writes: BTreeMap::new(),
        damaged_files: DamagedFiles::list(&segments_path).map_err(OpenError::io(&segments_path))?,
        total_bytes: segments.iter().map(Segment::bytes).sum(),
        dropped_bytes: segments
            .iter()
            .map(|segment| u64::from(segment.dropped_bytes))
            .sum(),
        unsynced: BTreeMap::new(),
        changed: BTreeSet::new(),
        obsolete: Vec::new(),
        unreadable: BTreeMap::new(),
        erasures,
        removed_commands: RemovedCommands::new(&catalog),
        last_checkpoint: (applied, catalog.next_seqno()),
        catalog,
        is_full: false,
        stop_reason: None,
    };
    writer.renew_ballast();
    writer.publish();
    Ok((writer, applied))
}

/// Checks that the keyring is the one that the store was created with. Must run before the catalog
/// is opened, because opening removes files.
fn check_keyring(generation: &Path, keyring: Option<&Keyring>) -> Result<(), OpenError> {
    let path = generation.join(FINGERPRINT_FILE);
    let found = match fs::read(&path).map(Bytes::from) {
        Ok(mut bytes) => match (bytes.try_get_u64_le(), bytes.try_get_u64_le()) {
            (Ok(found), Ok(complement)) if found == !complement => Some(found),
            _ => return Err(OpenError::damaged(&path, "is malformed")),
        },
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(OpenError::io(path)(error));
        }
        // The caller reports the missing catalog.
        Err(_) if !generation.join(CATALOG_DIR).exists() => return Ok(()),
        Err(_) => None,
    };
    check_fingerprint(keyring, found).map_err(|reason| OpenError::Key { path, reason })
}

/// The erasures that were not finished. They begin again.
fn read_erasures(catalog: &CatalogView, now: u64) -> io::Result<BTreeMap<TenantId, ErasurePhase>> {
    let erasure = |mut key: Bytes| Ok((TenantId(key.try_get_u32()?), ErasurePhase::Removed(now)));
    let records = catalog.records(CatalogKind::Erasure, &[], &mut |_, _| true)?;
    records.into_keys().map(erasure).collect()
}

fn read_position(catalog: &CatalogView) -> Result<LogPosition, OpenError> {
    let path = catalog.path();
    let records = catalog.records(CatalogKind::Checkpoint, &[], &mut |_, _| true);
    let records = records.map_err(|error| OpenError::unreadable(path, error))?;
    let mut record = records.into_values().next().unwrap_or_default();
    match (
        record.try_get_u32(),
        record.try_get_u64(),
        record.try_get_u64(),
    ) {
        (Ok(FORMAT_VERSION), Ok(index), Ok(term)) => Ok(LogPosition { index, term }),
        (Ok(found), ..) if found > FORMAT_VERSION => Err(OpenError::NewerFormat {
            path: path.to_owned(),
            found,
            supported: FORMAT_VERSION,
        }),
        _ => Err(OpenError::damaged(path, "has no valid checkpoint")),
    }
}

/// The intact segments, in the order of tenants and revisions, and the damaged ones. If the log can
/// rebuild the store, damage is an error.
fn read_segments(
    catalog: &CatalogView,
    directory: &SegmentDirectory,
    options: &StoreOptions,
) -> Result<(Vec<Segment>, BTreeMap<SegmentId, Damage>), OpenError> {
    let records = catalog.records(CatalogKind::Segment, &[], &mut |_, _| true);
    let (mut segments, mut unopened) = (Vec::new(), BTreeMap::new());
    for (key, mut record) in
        records.map_err(|error| OpenError::unreadable(catalog.path(), error))?
    {
        let (Some(id), Ok(header_bytes)) = (SegmentId::of_key(&key), record.try_get_u32()) else {
            return Err(OpenError::damaged(
                catalog.path(),
                "has an invalid record of a segment",
            ));
        };
        let mut segment = Segment {
            header_bytes,
            ..Segment::empty(id)
        };
        let (path, reason) = match read_segment(directory, &mut segment, &record) {
            Ok(()) => {
                segments.push(segment);
                continue;
            }
            Err(OpenError::Damaged { path, reason }) if !options.refuses_damaged_segments => {
                (path, reason)
            }
            Err(OpenError::Io { path, source }) if is_damage(&source) => (path, source.to_string()),
            Err(error) => return Err(error),
        };
        tracing::error!(path = %real_path(&path).display(), error = reason, "a segment of the store is damaged");
        unopened.insert(id, Damage::of_file(id.tenant, &path, reason));
    }
    segments.sort_by_key(|segment| (segment.id.tenant, segment.first()));
    match segments.is_sorted_by(|a, b| (a.id.tenant, a.last()) < (b.id.tenant, b.first())) {
        true => Ok((segments, unopened)),
        false => Err(OpenError::damaged(
            catalog.path(),
            "has segments that overlap",
        )),
    }
}

fn read_segment(
    directory: &SegmentDirectory,
    segment: &mut Segment,
    dropped: &[u8],
) -> Result<(), OpenError> {
    let [rows, headers] = SegmentFile::BOTH.map(|part| directory.path_of(*segment.id, part));
    check_length(&headers, segment.header_bytes)?;
    read_entries(directory, segment, &BitVec::from_bytes(dropped))
        .map_err(|error| OpenError::unreadable(&headers, error))?;
    check_length(&rows, segment.row_bytes())
}

fn check_length(path: &Path, synced: u32) -> Result<(), OpenError> {
    match path
        .metadata()
        .map_err(|error| OpenError::unreadable(path, error))?
        .len()
    {
        found if found >= synced.into() => Ok(()),
        found => Err(OpenError::damaged(
            path,
            format!("ends at offset {found}, but {synced} bytes were synced"),
        )),
    }
}

/// Rebuilds a segment's entries from its file of headers, and marks the `dropped` rows.
fn read_entries(
    directory: &SegmentDirectory,
    segment: &mut Segment,
    dropped: &BitVec,
) -> io::Result<()> {
    let (mut headers, mut entries, mut end) =
        (Headers::read(directory, segment)?, Vec::new(), 0u32);
    while !headers.is_at_end() {
        let header = headers.take()?;
        let is_next = entries.last().map(RowEntry::revision) < Some(header.revision);
        end = (end.checked_add(header.block_bytes).filter(|_| is_next))
            .ok_or_else(|| invalid("rows are out of order, or too long"))?;
        entries.push(RowEntry::new(header.revision, end));
    }
    entries.shrink_to_fit();
    segment.entries = Arc::new(entries);
    for row in (0..segment.entries.len()).filter(|row| dropped.get(*row) == Some(true)) {
        segment.drop_row(row);
    }
    match segment.dropped_bytes < end {
        true => Ok(()),
        false => Err(invalid("has no rows")),
    }
}

/// Removes what was written after the checkpoint, and the segments that were obsolete at it.
fn discard_unsynced(
    directory: &SegmentDirectory,
    segments: &[Segment],
    unopened: &BTreeMap<SegmentId, Damage>,
) -> io::Result<()> {
    let untouched: BTreeSet<_> = unopened
        .keys()
        .flat_map(|id| SegmentFile::BOTH.map(|part| directory.path_of(*id, part)))
        .collect();
    let mut listed = HashMap::new();
    for segment in segments {
        for (part, length) in [
            (SegmentFile::Rows, segment.row_bytes()),
            (SegmentFile::Headers, segment.header_bytes),
        ] {
            listed.insert(
                directory.path_of(*segment.id, part),
                (*segment.id, part, length),
            );
        }
    }
    for file in fs::read_dir(&directory.path)? {
        let path = file?.path();
        match listed.get(&path) {
            None if untouched.contains(&path) => {}
            Some(&(id, part, length)) if path.metadata()?.len() > length.into() => {
                directory.truncate(id, part, length)?
            }
            None if SegmentFile::BOTH
                .iter()
                .any(|part| path.extension() == Some(part.extension().as_ref())) =>
            {
                fs::remove_file(path)?
            }
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newer_format_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut catalog = Catalog::create(
            dir.path(),
            &StoreOptions::default(),
            &DirectoryAnchor::open_and_lock(dir.path()).unwrap(),
        )
        .unwrap();
        catalog.set(CatalogKind::Checkpoint, &[], Some(&3u32.to_be_bytes()));
        assert!(matches!(
            read_position(&catalog.view()),
            Err(OpenError::NewerFormat { found: 3, .. })
        ));
    }
}
