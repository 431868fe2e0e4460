//! Shows JSON indented, or as YAML. Numbers, the order of members and repeated members stay as they
//! are written, which a round trip through a parsed document would change.

use std::iter::Peekable;

use serde::de::IgnoredAny;

/// Deeper documents are shown as text.
const MAX_DEPTH: usize = 64;

/// The colour of a piece of text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Style {
    Plain,
    Name,
    Literal,
}

/// Text as a sequence of pieces, each with its colour.
pub(crate) type StyledText = Vec<(Style, String)>;

/// The tokens of valid JSON, without commas and colons.
struct Tokens<'a>(&'a str);

impl<'a> Iterator for Tokens<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let is_separator = |c: char| c.is_ascii_whitespace() || matches!(c, ',' | ':');
        let text = self.0.trim_start_matches(is_separator);
        let length = match text.as_bytes().first()? {
            b'{' | b'}' | b'[' | b']' => 1,
            b'"' => {
                let mut is_escaped = false;
                let closes = |byte: u8| {
                    let closes = byte == b'"' && !is_escaped;
                    is_escaped = byte == b'\\' && !is_escaped;
                    closes
                };
                text.bytes().skip(1).position(closes)? + 2
            }
            _ => (text.find(|c| is_separator(c) || matches!(c, '}' | ']'))).unwrap_or(text.len()),
        };
        let (token, rest) = text.split_at_checked(length)?;
        self.0 = rest;
        Some(token)
    }
}

/// Formats tokens. Its methods return `None` when the size or the depth exceeds its limit.
struct Printer<'a> {
    tokens: Peekable<Tokens<'a>>,
    output: StyledText,
    /// Bytes that may still be written. Indentation can multiply the size of a document.
    remaining_bytes: usize,
}

impl<'a> Printer<'a> {
    fn new(bytes: &'a [u8], remaining_bytes: usize) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?;
        serde_json::from_str::<IgnoredAny>(text).ok()?;
        Some(Self {
            tokens: Tokens(text).peekable(),
            output: Vec::new(),
            remaining_bytes,
        })
    }

    fn write(&mut self, style: Style, text: &str) -> Option<()> {
        self.remaining_bytes = self.remaining_bytes.checked_sub(text.len())?;
        match self.output.last_mut() {
            Some((last, piece)) if *last == style => piece.push_str(text),
            _ => self.output.push((style, text.to_owned())),
        }
        Some(())
    }

    fn new_line(&mut self, depth: usize) -> Option<()> {
        (depth <= MAX_DEPTH).then_some(())?;
        self.write(Style::Plain, &format!("\n{}", "  ".repeat(depth)))
    }

    fn write_scalar(&mut self, token: &str) -> Option<()> {
        match token.starts_with('"') {
            true => self.write(Style::Plain, token),
            false => self.write(Style::Literal, token),
        }
    }

    fn write_json(&mut self, depth: usize) -> Option<()> {
        let token = self.tokens.next()?;
        let Some(close) = closing_bracket(token) else {
            return self.write_scalar(token);
        };
        self.write(Style::Plain, token)?;
        let mut is_empty = true;
        while self.tokens.next_if_eq(&close).is_none() {
            self.write(Style::Plain, if is_empty { "" } else { "," })?;
            is_empty = false;
            self.new_line(depth + 1)?;
            if token == "{" {
                let name = self.tokens.next()?;
                self.write(Style::Name, name)?;
                self.write(Style::Plain, ": ")?;
            }
            self.write_json(depth + 1)?;
        }
        if !is_empty {
            self.new_line(depth)?;
        }
        self.write(Style::Plain, close)
    }

    /// After a name, a collection begins on the next line. After a dash, it begins on the same.
    fn write_yaml(&mut self, depth: usize, is_after_name: bool) -> Option<()> {
        (depth <= MAX_DEPTH).then_some(())?;
        let token = self.tokens.next()?;
        let separator = if is_after_name { " " } else { "" };
        let Some(close) = closing_bracket(token) else {
            self.write(Style::Plain, separator)?;
            return match unquoted(token) {
                Some(text) => self.write(Style::Plain, text),
                None => self.write_scalar(token),
            };
        };
        if self.tokens.next_if_eq(&close).is_some() {
            return self.write(Style::Plain, &format!("{separator}{token}{close}"));
        }
        let mut needs_line = is_after_name;
        while self.tokens.next_if_eq(&close).is_none() {
            if std::mem::replace(&mut needs_line, true) {
                self.new_line(depth)?;
            }
            if token == "{" {
                let name = self.tokens.next()?;
                self.write(Style::Name, unquoted(name).unwrap_or(name))?;
            }
            self.write(Style::Plain, if token == "{" { ":" } else { "- " })?;
            self.write_yaml(depth + 1, token == "{")?;
        }
        Some(())
    }
}

fn closing_bracket(token: &str) -> Option<&'static str> {
    match token {
        "{" => Some("}"),
        "[" => Some("]"),
        _ => None,
    }
}

/// A string without its quotes, if YAML reads that as the same string.
fn unquoted(token: &str) -> Option<&str> {
    const RESERVED_WORDS: [&str; 9] = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let text = token.strip_prefix('"')?.strip_suffix('"')?;
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && (text.chars()).all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c))
        && !RESERVED_WORDS
            .iter()
            .any(|word| word.eq_ignore_ascii_case(text));
    is_plain.then_some(text)
}

/// Indented JSON. `None` if the value is not JSON, is too deep, or exceeds `remaining_bytes`.
pub(crate) fn indented(bytes: &[u8], remaining_bytes: usize) -> Option<StyledText> {
    let mut printer = Printer::new(bytes, remaining_bytes)?;
    printer.write_json(0)?;
    Some(printer.output)
}

/// Like [`indented`], but converts the JSON to YAML.
pub(crate) fn as_yaml(bytes: &[u8], remaining_bytes: usize) -> Option<StyledText> {
    let mut printer = Printer::new(bytes, remaining_bytes)?;
    printer.write_yaml(0, false)?;
    Some(printer.output)
}

/// The text without its styles.
pub(crate) fn plain(styled: StyledText) -> String {
    styled.into_iter().map(|(_, piece)| piece).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENT: &[u8] = br#"{"z":[1e400,{"a":"no","b":"x"},[]],"q\"\\":{"c":null}}"#;

    #[test]
    fn json_keeps_its_numbers_and_its_order() {
        let text = plain(indented(DOCUMENT, 1_000).unwrap());
        assert_eq!(text.replace([' ', '\n'], "").as_bytes(), DOCUMENT);
        assert_eq!(
            plain(as_yaml(DOCUMENT, 1_000).unwrap()),
            "z:\n  - 1e400\n  - a: \"no\"\n    b: x\n  - []\n\"q\\\"\\\\\":\n  c: null"
        );
    }

    #[test]
    fn deep_and_large_documents_are_refused() {
        let deep = "[".repeat(100_000) + &"]".repeat(100_000);
        assert!(indented(deep.as_bytes(), usize::MAX).is_none());
        assert!(as_yaml(deep.as_bytes(), usize::MAX).is_none());
        assert!(indented(DOCUMENT, 20).is_none());
    }
}
