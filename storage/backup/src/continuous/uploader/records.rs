//! Writes the state records of a part: all of them, or those that differ from the part before it.

use crate::continuous::Part;
use crate::continuous::file::{PartItem, PartWriter};
use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use holdfast_state::{TenantRecord, TenantUid, registry_record_tenant};
use holdfast_storage::TenantId;
use prost::Message;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

/// The hashes of a tenant's state records at a cut of the journal, by their keys.
#[derive(Clone, Default)]
pub(super) struct RecordHashes {
    pub(super) cut: u64,
    hashes: Arc<BTreeMap<Vec<u8>, u64>>,
    /// Only for the registry: the tenants that a restore includes, each with the id of its latest
    /// move.
    pub(super) moves: Arc<Vec<(TenantId, TenantUid, u128)>>,
}

/// Writes the records among `all` that a chain lacks, and gives `part` their hash. Without `known`
/// hashes, the chain lacks all of them, unless `part` has their hash already.
pub(super) fn write_records(
    (all, cut): (Vec<(Bytes, Bytes)>, u64),
    known: Option<&RecordHashes>,
    part: &mut Part,
    writer: &mut PartWriter,
) -> io::Result<RecordHashes> {
    let moves = all.iter().filter_map(|(key, value)| {
        let id = registry_record_tenant(key)?;
        let record = TenantRecord::from_bytes(value.clone()).filter(|it| !it.is_elsewhere())?;
        Some((id, record.uid, record.last_move?.id))
    });
    let moves = Arc::new(moves.collect());
    let all: Vec<PartItem> = all
        .into_iter()
        .map(|(key, value)| PartItem::of_record(key, Some(value)))
        .collect();
    let hashes: BTreeMap<_, _> = all
        .iter()
        .map(|item| (item.key.to_vec(), hash(item)))
        .collect();
    let joined: Vec<u8> = hashes
        .values()
        .flat_map(|hash| hash.to_be_bytes())
        .collect();
    if std::mem::replace(&mut part.records_hash, hash(&joined)) != part.records_hash {
        part.has_all_records = known.is_none();
        let old = known.map(|known| known.hashes.clone()).unwrap_or_default();
        for item in all
            .iter()
            .filter(|item| old.get(&item.key[..]) != hashes.get(&item.key[..]))
        {
            writer.add(item)?;
        }
        for key in old.keys().filter(|key| !hashes.contains_key(*key)) {
            writer.add(&PartItem::of_record(Bytes::copy_from_slice(key), None))?;
        }
    }
    let hashes = Arc::new(hashes);
    Ok(RecordHashes { cut, hashes, moves })
}

fn hash(message: &impl Message) -> u64 {
    let first = digest(&SHA256, &message.encode_to_vec())
        .as_ref()
        .first_chunk()
        .copied();
    u64::from_be_bytes(first.unwrap_or_default())
}
