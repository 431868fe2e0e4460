//! Lines for POSIX shells.

/// Quotes `text` as one word, if that is necessary.
pub fn word(text: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,:@%".contains(c);
    if !text.is_empty() && text.chars().all(plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// The command `before`, `value` as one word, and `after`, in lines of at most `width` columns.
///
/// A long value is continued with a backslash, after a slash or a comma if possible. Further lines
/// are not indented, because a space would end the word.
pub fn command(before: &str, value: &str, after: &str, width: usize) -> String {
    let columns = |text: &str| text.chars().count();
    let (mut text, mut rest) = (before.to_owned(), value);
    let mut available_width = width.saturating_sub(columns(before));
    while columns(&word(rest)) + columns(after) > available_width && columns(rest) > 1 {
        // Find all prefixes of `rest` that fit on this line with their quotes and the backslash.
        let ends = rest.char_indices().map(|(at, _)| at).skip(1);
        let fitting: Vec<usize> = ends
            .take_while(|end| columns(&word(&rest[..*end])) < available_width)
            .collect();
        let at_separator = fitting
            .iter()
            .rfind(|end| rest[..**end].ends_with(['/', ',']));
        match at_separator.or(fitting.last()) {
            Some(end) => {
                text.push_str(&word(&rest[..*end]));
                rest = &rest[*end..];
            }
            // Not even one character fits. Try again on a new line, unless this one is empty
            // already.
            None if available_width == width => break,
            None => {}
        }
        text.push_str("\\\n");
        available_width = width;
    }
    format!("{text}{}{after}\n", word(rest))
}

/// An indented `export` line for a person to copy. See [`command`] for long values.
pub fn export(name: &str, value: &str, width: usize) -> String {
    command(&format!("  export {name}="), value, "", width)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_the_value_at_every_width() {
        let long = "x".repeat(150);
        for value in ["", "/a/b", "/dev's dir/$HOME/\\/ä'''/~/ca.crt", &long] {
            let widths = 20..60;
            let mut script = String::new();
            for width in widths.clone() {
                let lines = export("V", value, width);
                let fits = |line: &str| line.chars().count() <= width;
                assert!(lines.lines().all(fits), "{lines}");
                script.push_str(&format!("{lines}printf '%s\\n' \"$V\"\n"));
            }
            let mut shell = std::process::Command::new("sh");
            let output = shell.args(["-eu", "-c", &script]).output().unwrap();
            let read = String::from_utf8(output.stdout).unwrap();
            assert_eq!(read, format!("{value}\n").repeat(widths.len()));
        }
    }
}
