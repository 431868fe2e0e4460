//! Arbitrary bytes as text for pages, links and forms, and back.

use std::{collections::VecDeque, fmt::Write};

use bytes::Bytes;
use parking_lot::Mutex;

/// Longer keys do not go into links, because browsers and servers limit the length of a URL.
pub(crate) const MAX_LINK_KEY_BYTES: usize = 1024;
/// Memory for longer keys. The oldest are forgotten.
const LONG_KEYS_BYTES: usize = 48 << 20;
/// Begins the number of a long key. No escaped text begins like this.
const LONG_KEY_MARK: &str = "\\#";
/// Bytes of a name or a message that a page shows.
const MAX_SHOWN_BYTES: usize = 300;

/// Whether a character is invisible, or changes how its neighbours are shown.
fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}'
            | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

fn escape_with(bytes: &[u8], is_kept: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    let hex = |text: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a string cannot fail.
            let _ = write!(text, "\\x{byte:02x}");
        }
    };
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if is_kept(character) => text.push(character),
                '\\' => text.push_str("\\\\"),
                _ => hex(&mut text, character.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

/// One line of visible text, from which [`unescape`] restores the bytes.
pub(crate) fn escape(bytes: impl AsRef<[u8]>) -> String {
    escape_with(bytes.as_ref(), |c| c != '\\' && !is_hidden(c))
}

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

fn shortened(bytes: &[u8], show: impl Fn(&[u8]) -> String) -> String {
    if bytes.len() <= MAX_SHOWN_BYTES {
        return show(bytes);
    }
    let end = &bytes[bytes.len() - 20..];
    format!("{}…{}", show(&bytes[..MAX_SHOWN_BYTES - 20]), show(end))
}

/// A key or a name for reading. The middle of a long one is left out.
pub(crate) fn shown(bytes: impl AsRef<[u8]>) -> String {
    shortened(bytes.as_ref(), |bytes| escape(bytes))
}

/// A message of a server for reading.
pub(crate) fn message(text: &str) -> String {
    shortened(text.as_bytes(), visible)
}

/// Text for reading, with its line breaks, and with invisible characters as `\xNN`.
pub(crate) fn visible(bytes: &[u8]) -> String {
    escape_with(bytes, |c| matches!(c, '\n' | '\t') || !is_hidden(c))
}

/// The keys that links name by a number.
#[derive(Default)]
pub(crate) struct LongKeys(Mutex<Numbered>);

#[derive(Default)]
struct Numbered {
    keys: VecDeque<Bytes>,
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
        format!("{LONG_KEY_MARK}{number}")
    }

    /// The key of a parameter; `None` if it is forgotten.
    pub(crate) fn key(&self, parameter: &str) -> Option<Vec<u8>> {
        let Some(number) = parameter.strip_prefix(LONG_KEY_MARK) else {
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
