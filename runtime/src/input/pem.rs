//! The one reader of PEM (RFC 7468). It yields every block of a file or fails, because a block
//! that is left out can be a CA or a revocation list.

pub use pem::Pem;

/// Why a file is not valid PEM. The library's own errors quote the file, which may be a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// A block lacks its first or its last line.
    #[error("a block lacks its BEGIN or END line, or one of them is damaged; is the file cut off?")]
    Incomplete,
    /// The contents of a block are damaged.
    #[error("a block is not base64")]
    NotBase64,
    /// Data in another format or encoding was appended or prepended.
    #[error("it has binary data or text in another encoding beside its blocks")]
    Mixed,
    /// A block has lost both of its lines, or has become part of a comment.
    #[error("it has base64 outside of a block: put it between its own BEGIN and END lines")]
    Stray,
    /// A private key needs a passphrase.
    #[error("it has an encrypted private key, which is not supported: decrypt it first")]
    Encrypted,
}

/// The blocks of a file, in its order. Text between them is a comment, in whatever character set.
/// Empty lines and lines that begin with `#` do not count, also within a block.
///
/// # Errors
/// [`PemError`].
pub fn blocks(bytes: &[u8]) -> Result<Vec<Pem>, PemError> {
    let (text, ..) = encoding_rs::UTF_8.decode(bytes);
    let lines = text.split(['\r', '\n']).map(str::trim);
    let (comments, lines): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.is_empty() || line.starts_with('#'));
    let text = lines.join("\n");
    // OpenSSL's traditional form has an ordinary label, and this header.
    if text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(PemError::Encrypted);
    }
    let blocks = pem::parse_many(&text).map_err(|error| match error {
        pem::PemError::InvalidData(_) if is_balanced(&text) => PemError::NotBase64,
        _ => PemError::Incomplete,
    })?;
    // The library skips a block without one of its two lines.
    if !is_balanced(&text) || text.matches("-----END").count() != blocks.len() {
        return Err(PemError::Incomplete);
    }
    if blocks.is_empty() {
        return Ok(blocks);
    }
    let is_binary = |c: char| c.is_control() && !c.is_whitespace() && c != '\x1b';
    if text.trim_end_matches(char::is_control).contains(is_binary) {
        return Err(PemError::Mixed);
    }
    // `echo $FILE` joins a leading comment and the block after it into one line.
    let is_joined = |line: &&str| line.contains("-----BEGIN") && has_der_in_base64(line);
    let mut between = text
        .split("-----END")
        .flat_map(|it| it.split("-----BEGIN").take(1));
    if comments.iter().any(is_joined) || between.any(has_der_in_base64) {
        return Err(PemError::Stray);
    }
    Ok(blocks)
}

/// Whether a word is as long as a line of a block, and begins like every certificate or list.
fn has_der_in_base64(text: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric() && !"+/".contains(c))
        .any(|word| word.len() >= 64 && word.starts_with("MI"))
}

fn is_balanced(text: &str) -> bool {
    text.matches("-----BEGIN").count() == text.matches("-----END").count()
}

/// One block, with line feeds.
pub fn encode(label: &str, der: &[u8]) -> String {
    let config = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    pem::encode_config(&Pem::new(label, der), config)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(text: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, PemError> {
        let found = blocks(text.as_ref())?;
        Ok(found.into_iter().map(Pem::into_contents).collect())
    }

    fn utf_16(text: &str) -> Vec<u8> {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn a_bundle_has_all_its_blocks_however_it_was_joined_or_saved() {
        let [first, second] = [1, 2].map(|byte| encode("CERTIFICATE", &[byte; 100]));
        let both = format!("{first}{second}");
        let retired = String::from_iter(first.lines().map(|line| format!("# {line}\n")));
        for bundle in [
            format!("{}{second}", first.trim_end()).into_bytes(),
            format!("\u{feff}{first}\u{feff}{second}").into_bytes(),
            format!("{first}subject=CN=b{second}").into_bytes(),
            format!("{retired}{both}\0").into_bytes(),
            format!("\x1b[1msha256 {}\x1b[0m\n{both}", "0a".repeat(32)).into_bytes(),
            both.replace('\n', " ").into_bytes(),
            both.replace('\n', "\r").into_bytes(),
            both.replace('\n', "\r\n\r\n  ").into_bytes(),
            [b"M\xfcller GmbH\n", both.as_bytes()].concat(),
            utf_16(&format!("\u{feff}{both}")),
        ] {
            let shown = bundle.escape_ascii();
            assert_eq!(
                contents(&bundle),
                Ok(vec![vec![1; 100], vec![2; 100]]),
                "{shown}"
            );
        }
    }

    #[test]
    fn a_bundle_with_a_damaged_block_is_refused() {
        let block = encode("X509 CRL", &[7; 100]);
        for damaged in [
            &block[..60],
            &block[..block.len() - 3],
            &block[1..],
            &block.replace("-----END", "----END"),
            &block.replace("END X509", "END X"),
            &format!("# the old one{block}"),
        ] {
            for bundle in [format!("{block}{damaged}"), format!("{damaged}\n{block}")] {
                assert_eq!(contents(&bundle), Err(PemError::Incomplete), "{bundle}");
            }
        }
        assert_eq!(
            contents(block.replace("Bw", "B!")),
            Err(PemError::NotBase64)
        );
        let list = encode("X509 CRL", &[0x30, 0x81, 97, 7].repeat(25));
        for stray in [
            list.lines().filter(|line| !line.contains('-')).collect(),
            list.replace("-----", "—–"),
            format!("# a lost laptop {}", list.replace('\n', " ")),
        ] {
            assert_eq!(contents(block.clone() + &stray), Err(PemError::Stray));
        }
        for other in [utf_16(&block), vec![0x30, 0x03, 0x02, 0x01, 0x41]] {
            assert_eq!(
                contents([block.as_bytes(), &other].concat()),
                Err(PemError::Mixed)
            );
        }
    }
}
