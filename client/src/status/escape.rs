//! Makes the names and messages of a server safe to show: visible characters, and a bounded length.

use std::fmt::Write;

/// Bytes of a name or a message that are shown.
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

/// One line of visible text, from which the bytes can be restored.
pub fn escape(bytes: impl AsRef<[u8]>) -> String {
    escape_with(bytes.as_ref(), |c| c != '\\' && !is_hidden(c))
}

fn shortened(bytes: &[u8], show: impl Fn(&[u8]) -> String) -> String {
    if bytes.len() <= MAX_SHOWN_BYTES {
        return show(bytes);
    }
    let end = &bytes[bytes.len() - 20..];
    format!("{}…{}", show(&bytes[..MAX_SHOWN_BYTES - 20]), show(end))
}

/// A key or a name for reading. The middle of a long one is left out.
pub fn shown(bytes: impl AsRef<[u8]>) -> String {
    shortened(bytes.as_ref(), |bytes| escape(bytes))
}

/// A message of a server for reading.
pub fn message(text: &str) -> String {
    shortened(text.as_bytes(), visible)
}

/// Text for reading, with its line breaks, and with invisible characters as `\xNN`.
pub fn visible(bytes: &[u8]) -> String {
    escape_with(bytes, |c| matches!(c, '\n' | '\t') || !is_hidden(c))
}
