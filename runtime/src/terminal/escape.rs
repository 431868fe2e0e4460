//! Makes bytes from clients harmless for a terminal.

/// Escapes control characters other than line feed and tab, characters that reorder text
/// (CVE-2021-42574), and bytes that are not UTF-8, which some terminals take as controls.
pub fn escape_controls(bytes: &[u8]) -> String {
    let mut shown = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let reorders = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
            if reorders || (character.is_control() && !matches!(character, '\n' | '\t')) {
                shown.extend(character.escape_unicode());
            } else {
                shown.push(character);
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_and_line_breaks_reach_the_terminal() {
        assert_eq!(escape_controls("é\t\\\n".as_bytes()), "é\t\\\n");
        let hostile = b"\x1b[2J\r\x7f\xc2\x9b\x9b\xe2\x80\xae";
        assert_eq!(
            escape_controls(hostile),
            r"\u{1b}[2J\u{d}\u{7f}\u{9b}\x9b\u{202e}"
        );
    }
}
