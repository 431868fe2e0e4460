//! The platform snapshot: a snapshot of the tenant `default` with additional buckets, which hold
//! all other tenants of the cluster.
//!
//! The registry is in plaintext, as administrators of the platform may list it. The records and
//! rows of the other tenants are one encrypted stream. Its key depends on the registry, so a tenant
//! cannot be removed, exchanged or given another CA without the backup key.

mod read;
mod stream;
mod write;

pub use crate::file::error::PlatformError;
pub use read::Platform;
pub(crate) use write::write;

use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The bucket with [`REGISTRY_HASH`], and with [`STREAM_HEADER`] if there is a backup key.
const HEAD_BUCKET: &str = "holdfastPlatform";
const REGISTRY_HASH: &str = "registry";
const STREAM_HEADER: &str = "header";
/// Also in [`HEAD_BUCKET`], if `default` is fenced. Like its keys, this is not authenticated.
const FENCE: &str = "fence";
/// The state records of the registry.
const REGISTRY_BUCKET: &str = "holdfastTenants";
/// Each value is an encrypted [`Chunk`], by its number.
const STREAM_BUCKET: &str = "holdfastTenantData";

/// The unit in which the stream is encrypted.
#[derive(prost::Message)]
struct Chunk {
    /// In the order of the tenants' numbers.
    #[prost(message, repeated, tag = "1")]
    items: Vec<Item>,
}

/// A row, or without a revision a state record. A tenant's records precede its rows.
#[derive(prost::Message)]
struct Item {
    #[prost(uint32, tag = "1")]
    tenant: u32,
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    value: Bytes,
    #[prost(int64, optional, tag = "4")]
    revision: Option<i64>,
    #[prost(uint32, tag = "5")]
    sub_revision: u32,
    #[prost(int64, tag = "6")]
    create_revision: i64,
    #[prost(int64, tag = "7")]
    version: i64,
    #[prost(int64, tag = "8")]
    lease: i64,
    #[prost(bool, tag = "9")]
    tombstone: bool,
    #[prost(uint64, tag = "10")]
    writer: u64,
    /// The row is a part of a committed rollback. These follow the other rows.
    #[prost(bool, tag = "11")]
    is_staged: bool,
}

/// `records` are ordered by key.
fn registry_hash(records: &[(Bytes, Bytes)]) -> String {
    let mut hash = Sha256::new();
    for part in records.iter().flat_map(|(key, value)| [key, value]) {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hex::encode(hash.finalize())
}

/// What the key of the stream depends on. `revision` is that of `default`.
fn stream_name(cluster_id: u64, revision: i64, registry_hash: &str) -> String {
    format!("snapshot {cluster_id:x} {revision} {registry_hash}")
}
