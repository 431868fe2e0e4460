//! Generates keys and values. The same seed gives the same sequence.

use super::Settings;
use bytes::{BufMut, Bytes, BytesMut};
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::{sync::LazyLock, time::Instant};

/// Reference time for the timestamps in watched values, shared by the writer and the watchers of
/// this process.
static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Digits of the key number. Zero-padding makes keys sort by number.
const DIGITS: usize = 10;

/// Keys of the form prefix + `room` + zero-padded number.
#[derive(Clone)]
pub(super) struct Keyspace {
    prefix: Bytes,
    pub(super) keys: u64,
}

impl Keyspace {
    /// Creates a keyspace. Keyspaces with different `room`s do not overlap.
    pub(super) fn new(settings: &Settings, room: &str, keys: u64) -> Self {
        Self {
            prefix: Bytes::from(format!("{}{room}/", settings.prefix)),
            keys: keys.max(1),
        }
    }

    pub(super) fn key(&self, number: u64) -> Bytes {
        let mut digits = [b'0'; DIGITS];
        let mut rest = number;
        for digit in digits.iter_mut().rev() {
            *digit += u8::try_from(rest % 10).unwrap_or(0);
            rest /= 10;
        }
        let mut key = BytesMut::with_capacity(self.prefix.len() + DIGITS);
        key.put_slice(&self.prefix);
        key.put_slice(&digits);
        key.freeze()
    }

    pub(super) fn prefix(&self) -> Bytes {
        self.prefix.clone()
    }

    /// The `range_end` for all keys with the prefix. The last byte `/` is replaced by its successor
    /// `0`.
    pub(super) fn end(&self) -> Bytes {
        let mut end = BytesMut::from(self.prefix.as_ref());
        if let Some(last) = end.last_mut() {
            *last += 1;
        }
        end.freeze()
    }
}

/// Random number generator of one worker.
pub(super) struct Dice(StdRng);

impl Dice {
    pub(super) fn new(settings: &Settings, worker: usize) -> Self {
        let worker = u64::try_from(worker).unwrap_or(u64::MAX);
        Self(StdRng::seed_from_u64(
            settings.seed ^ worker.wrapping_mul(0x9E37_79B9_7F4A_7C15),
        ))
    }

    /// A uniform number in `0..bound`. The modulo bias is below 2^-40 for every bound used here.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0.next_u64() % bound
    }
}

/// A few random values, created before the run. Random data gives no advantage to servers that
/// compress.
pub(super) struct Values(Vec<Bytes>);

impl Values {
    pub(super) fn new(settings: &Settings, dice: &mut Dice) -> Self {
        Self(
            (0..16)
                .map(|_| {
                    let mut value = vec![0; settings.value_bytes];
                    dice.0.fill_bytes(&mut value);
                    Bytes::from(value)
                })
                .collect(),
        )
    }

    pub(super) fn pick(&self, dice: &mut Dice) -> Bytes {
        let index = dice.below(self.0.len() as u64);
        usize::try_from(index)
            .ok()
            .and_then(|index| self.0.get(index))
            .cloned()
            .unwrap_or_default()
    }

    /// A value that starts with the current time, so that watchers can compute the delivery
    /// latency.
    pub(super) fn stamped(&self, dice: &mut Dice) -> Bytes {
        let value = self.pick(dice);
        let mut stamped = BytesMut::with_capacity(value.len().max(8));
        stamped.put_u64(now_nanoseconds());
        stamped.put_slice(value.get(8..).unwrap_or_default());
        stamped.freeze()
    }
}

/// Nanoseconds since [`EPOCH`].
pub(crate) fn now_nanoseconds() -> u64 {
    u64::try_from(EPOCH.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_like_numbers_and_lie_in_the_range() {
        let space = Keyspace {
            prefix: Bytes::from_static(b"/b/k/"),
            keys: 1000,
        };
        assert_eq!(space.key(7).as_ref(), b"/b/k/0000000007");
        assert!(space.key(9) < space.key(10));
        assert!(space.prefix() <= space.key(0) && space.key(999) < space.end());
    }
}
