//! An encrypted entry has no context. Its data is the ciphertext of
//! `context length u32 | context | data`, and is valid only with its index, term and kind.

use super::Entry;
use super::format::Record;
use crate::keyring::{CipherError, KeyId, KeyOwner, Keyring, SEALED_OVERHEAD_BYTES};
use bytes::Bytes;
use holdfast_runtime::codec::ByteReader;

fn associated_data(index: u64, term: u64, kind: u8) -> [u8; 17] {
    let mut associated_data = [kind; 17];
    associated_data[..8].copy_from_slice(&index.to_le_bytes());
    associated_data[8..16].copy_from_slice(&term.to_le_bytes());
    associated_data
}

fn sealed_bytes(entry: &Entry) -> usize {
    SEALED_OVERHEAD_BYTES + 4 + entry.context.len() + entry.data.len()
}

/// Returns the newest key, and the ciphertexts one after the other.
pub(super) fn seal(keyring: &Keyring, entries: &[Entry]) -> Result<(KeyId, Vec<u8>), CipherError> {
    let key = keyring.key_of(KeyOwner::Log)?;
    let mut sealed = Vec::with_capacity(entries.iter().map(sealed_bytes).sum());
    for entry in entries {
        let length = (entry.context.len() as u32).to_le_bytes();
        let parts = [&length[..], &entry.context[..], &entry.data[..]];
        key.seal(
            &associated_data(entry.index, entry.term, entry.kind),
            &parts,
            &mut sealed,
        )?;
    }
    Ok((key.id(), sealed))
}

/// The records of entries: plain ones, or with the result of [`seal`].
pub(super) fn records<'a>(
    entries: &'a [Entry],
    sealed: Option<&'a [u8]>,
) -> impl Iterator<Item = Record<'a>> + Clone {
    let mut end = 0;
    entries.iter().map(move |entry| {
        let Some(sealed) = sealed else {
            return Record::from(entry);
        };
        let start = end;
        end += sealed_bytes(entry);
        Record::Entry {
            index: entry.index,
            term: entry.term,
            kind: entry.kind,
            context: &[],
            data: &sealed[start..end],
        }
    })
}

pub(super) fn open(keyring: &Keyring, record: Record<'_>) -> Result<Entry, CipherError> {
    let Record::Entry {
        index,
        term,
        kind,
        context: [],
        data,
    } = record
    else {
        return Err(CipherError::NotAuthentic);
    };
    let mut data =
        Bytes::from(keyring.open(KeyOwner::Log, &associated_data(index, term, kind), data)?);
    let context = data.take_blob_u32().or(Err(CipherError::NotAuthentic))?;
    Ok(Entry {
        index,
        term,
        kind,
        data,
        context,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_valid_only_encrypted_and_with_its_index_term_and_kind() {
        let keyring = crate::keyring::for_test();
        let entry = |index, term, kind| {
            [Entry {
                index,
                term,
                kind,
                data: "data".into(),
                context: "context".into(),
            }]
        };
        let own = entry(1, 2, 3);
        let (_, sealed) = seal(&keyring, &own).unwrap();
        for other in [
            entry(1, 2, 3),
            entry(2, 2, 3),
            entry(1, 3, 3),
            entry(1, 2, 4),
        ] {
            let record = records(&other, Some(&sealed[..])).next().unwrap();
            assert_eq!(
                open(&keyring, record).ok().as_ref(),
                (other == own).then_some(&own[0])
            );
        }
        assert!(open(&keyring, Record::from(&own[0])).is_err());
    }
}
