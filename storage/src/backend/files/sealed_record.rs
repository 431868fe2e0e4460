//! The encrypted form of the catalog's records. Keys here begin with their [`CatalogKind`].
//!
//! The stored value is the ciphertext of `key length u32 | key | value`, and is valid only under
//! its stored key. Keys of state records contain names. So only their kind and tenant are stored,
//! and then a keyed hash.

use super::catalog::CatalogKind;
use crate::RecordKind;
use crate::{
    keyring::{CipherError, KeyOwner, Keyring},
    types::TenantId,
};
use bytes::{Buf, Bytes};

const SEGMENT: u8 = CatalogKind::Segment as u8;
const STATE: u8 = CatalogKind::State as u8;
/// A tenant's entry in the registry belongs to the cluster, but is looked up by its number.
const REGISTRY_ENTRY: u8 = b't';
/// Clients cannot search for collisions, because the hash has a secret key.
const HASH_BYTES: usize = 16;
const QUEUED: u8 = RecordKind::Queued as u8;
/// The length of the key of a queued command: both kind bytes, the tenant and the log position.
const QUEUED_KEY_BYTES: usize = 2 + 4 + 16;

fn leading_tenant(bytes: &[u8]) -> Option<TenantId> {
    Some(TenantId(u32::from_be_bytes(*bytes.first_chunk()?)))
}

/// The tenant that a state record belongs to, from the state machine's key.
pub(super) fn tenant_of(key: &[u8]) -> Option<TenantId> {
    let (kind, rest) = key.split_first()?;
    RecordKind::of_tag(*kind).and(leading_tenant(rest))
}

/// The part of a key, or of a prefix, that is stored as it is.
fn plaintext_prefix(key: &[u8]) -> &[u8] {
    // A state record keeps both kind bytes, and the four bytes of a tenant's number if it has one.
    let bytes = match key {
        [STATE, kind, ..] if *kind == REGISTRY_ENTRY || RecordKind::of_tag(*kind).is_some() => 6,
        [STATE, ..] => 2,
        _ => key.len(),
    };
    key.get(..bytes).unwrap_or(key)
}

fn owner(plaintext_prefix: &[u8]) -> KeyOwner {
    let tenant = match plaintext_prefix {
        [STATE, key @ ..] => tenant_of(key),
        [SEGMENT, id @ ..] => leading_tenant(id).map(TenantId::owner),
        _ => None,
    };
    tenant.map_or(KeyOwner::Member, KeyOwner::Tenant)
}

fn associated_data(stored_key: &[u8]) -> Vec<u8> {
    [&b"catalog"[..], stored_key].concat()
}

pub(super) fn stored_key(keyring: &Keyring, key: &[u8]) -> Result<Vec<u8>, CipherError> {
    let mut stored = plaintext_prefix(key).to_vec();
    if key.starts_with(&[STATE]) {
        stored.extend_from_slice(&keyring.key_of(owner(key))?.hash(key)[..HASH_BYTES]);
    }
    Ok(stored)
}

/// What the stored keys of all records with this prefix begin with. Queued commands can be many
/// and large, so a single one is found by its hash.
pub(super) fn stored_prefix(keyring: &Keyring, prefix: &[u8]) -> Vec<u8> {
    let is_whole_key = prefix.starts_with(&[STATE, QUEUED]) && prefix.len() == QUEUED_KEY_BYTES;
    // A tenant without an encryption key has no records.
    let whole = is_whole_key.then(|| stored_key(keyring, prefix).ok());
    whole
        .flatten()
        .unwrap_or_else(|| plaintext_prefix(prefix).to_vec())
}

/// Returns the stored key and value.
pub(super) fn seal(
    keyring: &Keyring,
    key: &[u8],
    value: &[u8],
) -> Result<(Vec<u8>, Vec<u8>), CipherError> {
    let (stored, mut sealed) = (stored_key(keyring, key)?, Vec::new());
    let length = (key.len() as u32).to_be_bytes();
    keyring.key_of(owner(key))?.seal(
        &associated_data(&stored),
        &[&length[..], key, value],
        &mut sealed,
    )?;
    Ok((stored, sealed))
}

/// Returns the key without its [`CatalogKind`], and the value.
pub(super) fn open(
    keyring: &Keyring,
    stored_key: &[u8],
    sealed: &[u8],
) -> Result<(Bytes, Bytes), CipherError> {
    let plaintext_prefix = match stored_key {
        [STATE, ..] => &stored_key[..stored_key.len().saturating_sub(HASH_BYTES)],
        whole => whole,
    };
    let plain = keyring.open(
        owner(plaintext_prefix),
        &associated_data(stored_key),
        sealed,
    )?;
    let mut rest = plain.as_slice();
    let length = rest.try_get_u32().unwrap_or(0) as usize;
    match rest.split_at_checked(length) {
        Some(([_, key @ ..], value)) => {
            Ok((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)))
        }
        _ => Err(CipherError::NotAuthentic),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_valid_only_under_its_own_key() {
        let keyring = crate::keyring::for_test();
        keyring.add_tenants([1, 2].map(TenantId)).unwrap();
        let keys = [
            "\0",
            "\x01\0\0\0\x01",
            "\x02",
            "\x02u",
            "\x02kid",
            "\x02u\0\0\0\x01alice",
            "\x02u\0\0\0\x01root",
            "\x02u\0\0\0\x02root",
        ];
        for key in keys {
            let (_, sealed) = seal(&keyring, key.as_bytes(), b"value").unwrap();
            for other in keys {
                let stored = stored_key(&keyring, other.as_bytes()).unwrap();
                let expected =
                    (key == other).then(|| (Bytes::from(&key[1..]), Bytes::from("value")));
                assert_eq!(open(&keyring, &stored, &sealed).ok(), expected);
            }
        }
    }
}
