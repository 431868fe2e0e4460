//! `--env-file`: variables in the syntax of systemd's `EnvironmentFile=` (systemd.exec(5)).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

use holdfast_runtime::input;

use crate::error::ConfigError;
use crate::settings::{Secret, Settings};

/// The `EnvironmentFile=` of `deploy/systemd/holdfast.service`.
pub const UNIT_ENV_FILE: &str = "/etc/default/holdfast";
/// The data directory of that unit, unless the file names another.
pub const UNIT_DATA_DIR: &str = "/var/lib/holdfast";

/// Prefixes of the variables that clients of object stores and key services read. Only these are
/// passed on: a variable such as `LD_PRELOAD` would let the file's owner run code as its reader.
const SERVICE_VARIABLE_PREFIXES: [&str; 9] = [
    "AWS_",
    "AZURE_",
    "GOOGLE_",
    "VAULT_",
    "SSL_CERT_",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
];

/// Whether the systemd unit seems to be configured on this machine: its environment file sets a
/// variable, or exists but is unreadable. The package installs a file with only comments.
pub fn unit_has_settings(read_file: impl Fn(&Path) -> io::Result<Vec<u8>>) -> bool {
    match read_file(Path::new(UNIT_ENV_FILE)) {
        Ok(bytes) => {
            !input::decode(&bytes).is_ok_and(|text| parse(&text).is_ok_and(|all| all.is_empty()))
        }
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Returns the variables that the systemd unit would pass to a server with this file.
pub(crate) fn read(
    path: &Path,
    read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    settings: &mut Settings,
) -> Result<Vec<(OsString, OsString)>, ConfigError> {
    let text = read_file(path).and_then(|bytes| Ok(input::decode(&bytes)?.into_owned()));
    let parsed = text.and_then(|text| parse(&text).map_err(io::Error::other));
    let mut variables = parsed.map_err(|source| ConfigError::ReadEnvFile {
        path: path.to_owned(),
        source,
    })?;
    variables
        .entry("ETCD_DATA_DIR".to_owned())
        .or_insert_with(|| UNIT_DATA_DIR.to_owned());
    settings.add_notice(format!("variables were read from {}", path.display()));
    for (name, value) in &variables {
        let upper = name.to_ascii_uppercase();
        if SERVICE_VARIABLE_PREFIXES
            .iter()
            .any(|start| upper.starts_with(start))
        {
            settings
                .service_variables
                .push((name.clone(), Secret::new(value)));
        }
    }
    Ok(variables
        .into_iter()
        .map(|(name, value)| (name.into(), value.into()))
        .collect())
}

/// A line that does not set a variable as its writer has intended. systemd would skip it, or take
/// the following lines for its value. The text is not quoted, because it may have a secret.
#[derive(Debug, PartialEq, thiserror::Error)]
enum InvalidLine {
    #[error("line {0} is not of the form NAME=value, without `export`")]
    NoAssignment(usize),
    #[error("line {0} opens a quote that is never closed")]
    OpenQuote(usize),
}

/// Like systemd, this takes the last value of a name.
fn parse(text: &str) -> Result<BTreeMap<String, String>, InvalidLine> {
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.chars().peekable();
    let mut variables = BTreeMap::new();
    // The number of the line in which the remaining text begins.
    let line_of = |rest: Peekable<Chars<'_>>| {
        1 + text.matches('\n').count() - rest.filter(|c| *c == '\n').count()
    };
    while let Some(first) = rest.find(|c| !c.is_ascii_whitespace()) {
        let start = rest.clone();
        let is_comment = matches!(first, '#' | ';');
        let mut name = String::from(first);
        while let Some(c) = rest.next_if(|c| *c != '\n' && (is_comment || *c != '=')) {
            name.push(c);
        }
        if is_comment {
            continue;
        }
        let name = name.trim_end();
        if rest.next() != Some('=') || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            return Err(InvalidLine::NoAssignment(line_of(start)));
        }
        let value = parse_value(&mut rest).ok_or_else(|| InvalidLine::OpenQuote(line_of(start)))?;
        variables.insert(name.to_owned(), value);
    }
    Ok(variables)
}

/// Parses the value after `=`. As in systemd, quotes are special only before the first unquoted
/// character. `None` if one is not closed.
fn parse_value(rest: &mut Peekable<Chars<'_>>) -> Option<String> {
    let mut value = String::new();
    // First the quoted parts, skipping blanks around them. Only in double quotes does a backslash
    // escape a special character, or join two lines.
    while let Some(opening) = rest.next_if(|c| matches!(c, ' ' | '\t' | '\'' | '"')) {
        while matches!(opening, '\'' | '"')
            && let Some(c) = Some(rest.next()?).filter(|c| *c != opening)
        {
            let escapes = c == '\\' && opening == '"';
            match rest.next_if(|next| escapes && "\"\\`$\n".contains(*next)) {
                Some('\n') => {}
                escaped => value.push(escaped.unwrap_or(c)),
            }
        }
    }
    // Then the unquoted rest of the line. `trimmed_bytes` is the length of the value without its
    // trailing whitespace.
    let mut trimmed_bytes = value.len();
    while let Some(c) = rest.next().filter(|c| *c != '\n') {
        match c {
            '\\' => value.extend(rest.next().filter(|next| *next != '\n')),
            c => value.push(c),
        }
        if !c.is_ascii_whitespace() {
            trimmed_bytes = value.len();
        }
    }
    value.truncate(trimmed_bytes);
    Some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=1\n A = b=c d \r\n", Some("b=c d")),
            ("#A='1\n;A=2\n", None),
            ("# a comment\rA=1\rB=2", Some("1")),
            ("# it's\nA=\"a\\\"\\n \"\nB=1", Some("a\"\\n ")),
            ("A='a\\\nb'", Some("a\\\nb")),
            ("A=a,\\\nb \"c\" # d", Some("a,b \"c\" # d")),
            ("A=1\nA=\nB=2", Some("")),
        ] {
            let variables = parse(text).unwrap();
            assert_eq!(variables.get("A").map(String::as_str), expected, "{text}");
        }
    }

    #[test]
    fn a_line_that_would_be_skipped_or_would_swallow_others_is_refused() {
        for (text, expected) in [
            ("A=1\nexport B=2\n", InvalidLine::NoAssignment(2)),
            ("# settings\n\nA: 1\nB=2\n", InvalidLine::NoAssignment(3)),
            ("A=\"1\nB=2\n", InvalidLine::OpenQuote(1)),
        ] {
            assert_eq!(parse(text), Err(expected), "{text}");
        }
    }

    #[test]
    fn the_paths_are_those_of_the_unit_and_its_template_has_no_settings() {
        let unit = include_str!("../../deploy/systemd/holdfast.service").replace("%S", "/var/lib");
        assert!(unit.contains(&format!("\nEnvironmentFile=-{UNIT_ENV_FILE}\n")));
        assert!(unit.contains(&format!("\nEnvironment=ETCD_DATA_DIR={UNIT_DATA_DIR}\n")));
        assert!(
            parse(include_str!("../../deploy/systemd/holdfast.default"))
                .unwrap()
                .is_empty()
        );
    }
}
