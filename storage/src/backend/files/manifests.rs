//! Checks the catalog's list of tables, and the tables' own lists of sections, before lsm-tree
//! reads them. It would panic on a damaged list, and begin a new tree if the list is missing. The
//! content of the sections has checksums that it does verify.
//!
//! `current` is `version u64 | xxh3 of the list u128 | 0`, all little-endian; the list is
//! `v<version>`. Its section `tables` is `levels u8`, for each `runs u8`, for each `tables u32`,
//! for each `number u64 | 0 | xxh3 u128 | sequence u64`. A table, `tables/<number>`, ends with its
//! sections and `"SFA!" | 1 | 0 | xxh3 of the sections u128 | their offset u64 | their length u64`.

use crate::backend::errors::OpenError;
use holdfast_runtime::codec::ByteReader;
use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
};
use xxhash_rust::xxh3::xxh3_128;

pub(super) const CURRENT_FILE: &str = "current";
pub(super) const TABLES_DIR: &str = "tables";
const TRAILER_BYTES: u64 = 38;
const TRAILER_MAGIC: &[u8; 6] = b"SFA!\x01\x00";
/// A table has some ten sections with short names.
const SECTIONS_BYTES_MAX: u64 = 64 << 10;

pub(crate) fn check_manifest(catalog: &Path) -> Result<(), OpenError> {
    let current = catalog.join(CURRENT_FILE);
    let bytes = std::fs::read(&current).map_err(|e| OpenError::unreadable(&current, e))?;
    let (version, checksum) =
        parse_current(&bytes).ok_or_else(|| OpenError::damaged(&current, "is malformed"))?;
    let manifest = catalog.join(format!("v{version}"));
    let bytes = std::fs::read(&manifest).map_err(|e| OpenError::unreadable(&manifest, e))?;
    if xxh3_128(&bytes) != checksum {
        return Err(OpenError::damaged(&manifest, "does not match its checksum"));
    }
    let tables = tables(&bytes)
        .ok_or_else(|| OpenError::damaged(&manifest, "has no valid list of tables"))?;
    for table in tables {
        let path = catalog.join(TABLES_DIR).join(table.to_string());
        match has_valid_sections(&path) {
            Ok(true) => {}
            Ok(false) => {
                return Err(OpenError::damaged(
                    &path,
                    "has no valid list of its sections",
                ));
            }
            Err(e) => return Err(OpenError::unreadable(&path, e)),
        }
    }
    Ok(())
}

/// The numbers of the tables in a list. The directory may have others that are incomplete;
/// lsm-tree removes them.
fn tables(manifest: &[u8]) -> Option<Vec<u64>> {
    let sections = sfa::Reader::from_reader(&mut io::Cursor::new(manifest)).ok()?;
    let section = sections.toc().section(b"tables")?;
    let from = usize::try_from(section.pos()).ok()?;
    let mut rest = manifest.get(from..)?;
    let mut found = Vec::new();
    for _level in 0..rest.take_u8().ok()? {
        for _run in 0..rest.take_u8().ok()? {
            for _table in 0..rest.take_u32_le().ok()? {
                found.push(rest.take_u64_le().ok()?);
                let _checksum_and_number: [u8; 25] = rest.take_array().ok()?;
            }
        }
    }
    Some(found)
}

fn has_valid_sections(table: &Path) -> io::Result<bool> {
    let mut file = File::open(table)?;
    let Some(end) = file.metadata()?.len().checked_sub(TRAILER_BYTES) else {
        return Ok(false);
    };
    file.seek(SeekFrom::Start(end))?;
    let mut magic = [0; TRAILER_MAGIC.len()];
    let (mut checksum, mut offset, mut length) = ([0; 16], [0; 8], [0; 8]);
    for part in [&mut magic[..], &mut checksum, &mut offset, &mut length] {
        file.read_exact(part)?;
    }
    let (offset, length) = (u64::from_le_bytes(offset), u64::from_le_bytes(length));
    if magic != *TRAILER_MAGIC
        || length > SECTIONS_BYTES_MAX
        || offset.checked_add(length) != Some(end)
    {
        return Ok(false);
    }
    file.seek(SeekFrom::Start(offset))?;
    let mut sections = Vec::new();
    file.take(length).read_to_end(&mut sections)?;
    Ok(xxh3_128(&sections) == u128::from_le_bytes(checksum))
}

fn parse_current(mut bytes: &[u8]) -> Option<(u64, u128)> {
    let version = bytes.take_u64_le().ok()?;
    let checksum = u128::from_le_bytes(bytes.take_array().ok()?);
    (bytes == [0]).then_some((version, checksum))
}
