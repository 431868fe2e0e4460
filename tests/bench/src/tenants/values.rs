//! Keys and values of objects. A value shows whether it is complete, to which key it belongs, and
//! when it was created.

use crate::{grpc::CallError, load::now_nanoseconds};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_proto::mvccpb::KeyValue;
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::{
    hash::{DefaultHasher, Hasher},
    ops::Range,
    sync::LazyLock,
};

/// Digits at the end of a key.
const DIGITS: usize = 10;

/// Random bytes from which values are cut, so that servers gain nothing by compression.
static FILLER: LazyLock<Bytes> = LazyLock::new(|| {
    let mut filler = vec![0; 1 << 20];
    StdRng::seed_from_u64(1).fill_bytes(&mut filler);
    filler.into()
});

/// Bytes of a value besides the filler: the time and the checksum.
const FRAME: usize = 16;

/// A random number below `bound`, which must not be zero.
pub(super) fn below(dice: &mut StdRng, bound: usize) -> usize {
    let bound = u64::try_from(bound).unwrap_or(u64::MAX);
    usize::try_from(dice.next_u64() % bound).unwrap_or(0)
}

/// Creates a value: the current time, filler, and a checksum of the key and all of it.
pub(super) fn new_value(key: &[u8], bytes: &Range<usize>, dice: &mut StdRng) -> Bytes {
    let length = bytes.start + below(dice, bytes.len().max(1));
    let filler = length.saturating_sub(FRAME);
    let start = below(dice, (FILLER.len() - filler).max(1));
    let mut value = BytesMut::with_capacity(filler + FRAME);
    value.put_u64(now_nanoseconds());
    value.put_slice(FILLER.get(start..start + filler).unwrap_or_default());
    let sum = checksum(key, &value);
    value.put_u64(sum);
    value.freeze()
}

/// The time at which a value was created, in nanoseconds. It is an error if the value is damaged or
/// belongs to another key.
pub(super) fn created_at(key: &[u8], value: &[u8]) -> Result<u64, CallError> {
    let damaged = CallError::Wrong("a value is damaged or belongs to another key");
    let (Some((body, sum)), Some(time)) = (value.split_last_chunk(), value.first_chunk()) else {
        return Err(damaged);
    };
    if u64::from_be_bytes(*sum) != checksum(key, body) {
        return Err(damaged);
    }
    Ok(u64::from_be_bytes(*time))
}

fn checksum(key: &[u8], body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.write(body);
    hasher.finish()
}

/// What is known of an object from the last response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State {
    /// `mod_revision` of its key; 0 before the object is created.
    pub(super) revision: i64,
    /// `version` of its key.
    pub(super) version: i64,
}

/// An object in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) number: u64,
    pub(super) state: State,
    /// See [`created_at`].
    pub(super) created_at: u64,
}

/// The keys of one resource.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    prefix: String,
}

impl Keys {
    pub(super) fn new(resource: &str) -> Self {
        Self {
            prefix: format!("/registry/{resource}/"),
        }
    }

    pub(super) fn prefix(&self) -> Bytes {
        self.prefix.clone().into()
    }

    /// The end of the range of all keys with the prefix, whose last byte is `/`.
    pub(super) fn end(&self) -> Bytes {
        let mut end = BytesMut::from(self.prefix.as_bytes());
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        end.freeze()
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        format!("{}kube-system/object-{number:0DIGITS$}", self.prefix).into()
    }

    /// The number in a key.
    pub(super) fn number(&self, key: &[u8]) -> Result<u64, CallError> {
        let digits = key
            .len()
            .checked_sub(DIGITS)
            .map(|start| key.split_at(start));
        digits
            .and_then(|(_, digits)| str::from_utf8(digits).ok()?.parse().ok())
            .filter(|number| self.key(*number) == key)
            .ok_or(CallError::Wrong("a key of another resource"))
    }

    /// Checks a key and its value.
    pub(super) fn read(&self, kv: &KeyValue) -> Result<Listed, CallError> {
        Ok(Listed {
            number: self.number(&kv.key)?,
            state: State {
                revision: kv.mod_revision,
                version: kv.version,
            },
            created_at: created_at(&kv.key, &kv.value)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_know_their_key() -> Result<(), CallError> {
        let mut dice = StdRng::seed_from_u64(7);
        let value = new_value(b"a", &(500..600), &mut dice);
        assert!((500..600).contains(&value.len()));
        assert!(created_at(b"a", &value)? <= now_nanoseconds());
        assert!(created_at(b"b", &value).is_err());
        let mut damaged = value.to_vec();
        damaged[100] ^= 1;
        assert!(created_at(b"a", &damaged).is_err());
        assert!(created_at(b"a", b"short").is_err());
        Ok(())
    }

    #[test]
    fn keys_and_numbers() -> Result<(), CallError> {
        let pods = Keys::new("pods");
        assert_eq!(pods.number(&pods.key(42))?, 42);
        assert!(pods.number(&Keys::new("nodes").key(42)).is_err());
        assert!(pods.number(b"42").is_err());
        Ok(())
    }
}
