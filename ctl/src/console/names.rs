//! Arbitrary bytes as text for pages, links and forms, and back.

use std::collections::VecDeque;

use bytes::Bytes;
pub(crate) use holdfast_client::status::escape::{escape, message, shown, visible};
use parking_lot::Mutex;

/// Longer keys do not go into links, because browsers and servers limit the length of a URL.
pub(crate) const MAX_LINK_KEY_BYTES: usize = 1024;
/// Maximum memory of [`LongKeys`]. The oldest keys are evicted.
const LONG_KEYS_BYTES: usize = 48 << 20;
/// Begins the number of a long key. No escaped text begins like this.
const LONG_KEY_PREFIX: &str = "\\#";

/// Reads `\\` and `\xNN`. Any other backslash stands for itself.
pub(crate) fn unescape(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, ..] = rest {
        let (byte, length) = match rest {
            [b'\\', b'\\', ..] => (b'\\', 2),
            [b'\\', b'x', high, low, ..] => hex_byte(*high, *low).map_or((b'\\', 1), |b| (b, 4)),
            _ => (*first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

/// The byte of two hexadecimal digits.
fn hex_byte(high: u8, low: u8) -> Option<u8> {
    hex::decode([high, low]).ok()?.pop()
}

/// Keys that are too long for a URL. A link contains the key's number in this cache instead.
#[derive(Default)]
pub(crate) struct LongKeys(Mutex<NumberedKeys>);

#[derive(Default)]
struct NumberedKeys {
    keys: VecDeque<Bytes>,
    /// The number of the oldest key in `keys`. The others follow consecutively.
    first_number: usize,
    bytes: usize,
}

impl LongKeys {
    /// The text that stands for a key in a link or a form.
    pub(crate) fn parameter(&self, key: &[u8]) -> String {
        if key.len() <= MAX_LINK_KEY_BYTES {
            return escape(key);
        }
        let mut all = self.0.lock();
        // A page names the same key several times.
        let recent = all.keys.iter().rev().take(8).position(|known| known == key);
        if recent.is_none() {
            all.bytes += key.len();
            all.keys.push_back(Bytes::copy_from_slice(key));
        }
        let number = all.first_number + all.keys.len() - 1 - recent.unwrap_or(0);
        while all.bytes > LONG_KEYS_BYTES {
            all.bytes -= all.keys.pop_front().map_or(0, |oldest| oldest.len());
            all.first_number += 1;
        }
        format!("{LONG_KEY_PREFIX}{number}")
    }

    /// The key of a parameter; `None` if it is a long key that was evicted.
    pub(crate) fn key(&self, parameter: &str) -> Option<Vec<u8>> {
        let Some(number) = parameter.strip_prefix(LONG_KEY_PREFIX) else {
            return Some(unescape(parameter));
        };
        let all = self.0.lock();
        let index = number
            .parse::<usize>()
            .ok()?
            .checked_sub(all.first_number)?;
        all.keys.get(index).map(|key| key.to_vec())
    }
}
