//! Decodes the elements of buckets, with bounded memory.

use crate::file::BackupError;
use crate::file::bolt::{Database, Element};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeMap;

/// Buckets with settings have a few short keys and values.
const SMALL_BUCKET_KEYS_MAX: usize = 64;

const SMALL_VALUE_BYTES_MAX: usize = 64 << 10;

pub(crate) type SmallBucket = BTreeMap<Bytes, Element>;

pub(crate) fn small_bucket(
    database: &Database<'_>,
    bucket: &'static str,
) -> Result<SmallBucket, BackupError> {
    let mut found = SmallBucket::new();
    for element in database.cursor(bucket) {
        let mut element = element?;
        if found.len() == SMALL_BUCKET_KEYS_MAX || element.value.len() > SMALL_VALUE_BYTES_MAX {
            let reason = "it has too many keys, or a value is too long";
            return Err(BackupError::record(bucket, &element, reason));
        }
        // Copies do not keep the page in memory.
        element.key = Bytes::copy_from_slice(&element.key);
        element.value = Bytes::copy_from_slice(&element.value);
        found.insert(element.key.clone(), element);
    }
    Ok(found)
}

/// The big-endian number at `key`.
pub(crate) fn number(
    bucket: &'static str,
    elements: &SmallBucket,
    key: &str,
) -> Result<Option<u64>, BackupError> {
    let parse = |element: &Element| {
        let number = element.value[..].try_into().map(u64::from_be_bytes);
        number.map_err(|_| BackupError::record(bucket, element, format!("{key} is not 8 bytes")))
    };
    elements.get(key.as_bytes()).map(parse).transpose()
}

/// Decodes the key or the value of `element`. The fields are copies, so that they do not keep its
/// page in memory, which can be far larger.
pub(crate) fn decode<M: Message + Default>(
    bucket: &'static str,
    element: &Element,
    bytes: &Bytes,
) -> Result<M, BackupError> {
    M::decode(&bytes[..]).map_err(|error| BackupError::record(bucket, element, error))
}
