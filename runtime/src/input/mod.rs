//! The files that people write: settings, rules, certificates and keys.
//!
//! Any of them can hold a secret, if only because two paths were mixed up. So no error of this
//! module quotes the contents of a file.

pub mod pem;

use parking_lot::Mutex;
use std::{
    borrow::Cow,
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::Path,
};

/// What the pipes have delivered, by device and inode. A shell's `<(command)` can be read only
/// once, but a command may need its file several times.
static PIPES: Mutex<BTreeMap<(u64, u64), Vec<u8>>> = Mutex::new(BTreeMap::new());

/// Reads a whole file or pipe.
///
/// # Errors
/// Those of the operating system, and [`io::ErrorKind::FileTooLarge`] above `bytes_max`.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let metadata = fs::metadata(path)?;
    if !metadata.file_type().is_fifo() {
        return read_from(File::open(path)?, bytes_max);
    }
    let pipe = (metadata.dev(), metadata.ino());
    if let Some(delivered) = PIPES.lock().get(&pipe) {
        return read_from(delivered.as_slice(), bytes_max);
    }
    let bytes = read_from(File::open(path)?, bytes_max)?;
    PIPES.lock().insert(pipe, bytes.clone());
    Ok(bytes)
}

/// Like [`read`], for an open source such as standard input.
///
/// # Errors
/// As for [`read`].
pub fn read_from(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let reason = format!("it is larger than {bytes_max} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// The text in UTF-8, or in the encoding that a byte order mark names.
///
/// # Errors
/// [`io::ErrorKind::InvalidData`] for any other encoding.
pub fn decode(bytes: &[u8]) -> io::Result<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let reason = "it is not valid text: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text)
}

/// [`read`] and [`decode`].
///
/// # Errors
/// Theirs.
pub fn read_text(path: &Path, bytes_max: u64) -> io::Result<String> {
    Ok(decode(&read(path, bytes_max)?)?.into_owned())
}

/// Shortens each long word that has both cases or many digits, as no name of a field has. A
/// parser's error repeats an unknown name, which may be a key or a token before a colon.
pub fn without_long_words(text: &str) -> String {
    const SHOWN_BYTES_MAX: usize = 15;
    const NAME_DIGITS_MAX: usize = 4;
    let is_of_word = |c: char| c.is_ascii_alphanumeric() || "+/=_-.".contains(c);
    let shorten = |part: &str| {
        let rest = part.trim_start_matches(is_of_word);
        let word = &part.as_bytes()[..part.len() - rest.len()];
        let count = |is_counted: fn(&u8) -> bool| word.iter().filter(|it| is_counted(it)).count();
        let has_both_cases = count(u8::is_ascii_uppercase) > 0 && count(u8::is_ascii_lowercase) > 0;
        let is_random = has_both_cases || count(u8::is_ascii_digit) > NAME_DIGITS_MAX;
        if word.len() > SHOWN_BYTES_MAX && is_random {
            return format!("{}…{rest}", &part[..4]);
        }
        part.to_owned()
    };
    text.split_inclusive(|c| !is_of_word(c))
        .map(shorten)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::os::fd::AsRawFd;

    #[test]
    fn a_byte_order_mark_names_the_encoding_and_is_no_part_of_the_text() {
        let marked = || "\u{feff}name: Zoë".encode_utf16();
        for bytes in [
            "name: Zoë".as_bytes().to_vec(),
            "\u{feff}name: Zoë".as_bytes().to_vec(),
            marked().flat_map(u16::to_le_bytes).collect(),
            marked().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), "name: Zoë");
        }
        let error = decode(b"name: Zo\xeb").unwrap_err();
        assert!(error.to_string().contains("save it as UTF-8"), "{error}");
    }

    #[test]
    fn a_pipe_can_be_read_again() {
        let (reader, mut writer) = io::pipe().unwrap();
        writer.write_all(b"once").unwrap();
        drop(writer);
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        for _ in 0..2 {
            assert_eq!(read_text(path.as_ref(), 4).unwrap(), "once");
        }
    }

    #[test]
    fn a_file_without_an_end_is_refused() {
        let error = read("/dev/zero".as_ref(), 100).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
    }
}
