//! `--env-file`: variables in the syntax of systemd's `EnvironmentFile=` (systemd.exec(5)).

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;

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
        Ok(bytes) => !parse(&String::from_utf8_lossy(&bytes)).is_empty(),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

/// Returns the variables that the systemd unit would pass to a server with this file.
pub(crate) fn read(
    path: &Path,
    read_file: impl Fn(&Path) -> io::Result<Vec<u8>>,
    settings: &mut Settings,
) -> Result<Vec<(OsString, OsString)>, ConfigError> {
    let text = read_file(path).and_then(|bytes| String::from_utf8(bytes).map_err(io::Error::other));
    let mut variables = parse(&text.map_err(|source| ConfigError::ReadEnvFile {
        path: path.to_owned(),
        source,
    })?);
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

/// Like systemd, this skips invalid lines, and takes the last value of a name.
fn parse(text: &str) -> BTreeMap<String, String> {
    let (mut rest, mut variables) = (text.chars().peekable(), BTreeMap::new());
    while let Some(first) = rest.find(|c| !c.is_ascii_whitespace()) {
        let is_comment = matches!(first, '#' | ';');
        let mut name = String::from(first);
        while let Some(c) = rest.next_if(|c| *c != '\n' && (is_comment || *c != '=')) {
            name.push(c);
        }
        if rest.next() == Some('=') {
            let (name, value) = (name.trim_end(), parse_value(&mut rest));
            if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                variables.insert(name.to_owned(), value);
            }
        }
    }
    variables
}

/// Parses the value after `=`. As in systemd, quotes are special only before the first unquoted
/// character.
fn parse_value(rest: &mut Peekable<Chars<'_>>) -> String {
    let mut value = String::new();
    // First the quoted parts, skipping blanks around them. Only in double quotes does a backslash
    // escape a special character, or join two lines.
    while let Some(opening) = rest.next_if(|c| matches!(c, ' ' | '\t' | '\'' | '"')) {
        while matches!(opening, '\'' | '"')
            && let Some(c) = rest.next().filter(|c| *c != opening)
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
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_systemd_reads_them() {
        for (text, expected) in [
            ("A=1\n A = b=c d \r\n", Some("b=c d")),
            ("#A='1\n;A=2\nexport A=3\nA\n", None),
            ("# it's\nA=\"a\\\"\\n \"\nB=1", Some("a\"\\n ")),
            ("A='a\\\nb'", Some("a\\\nb")),
            ("A=a,\\\nb \"c\" # d", Some("a,b \"c\" # d")),
            ("A=1\nA=\nB=2", Some("")),
        ] {
            assert_eq!(parse(text).get("A").map(String::as_str), expected, "{text}");
        }
    }

    #[test]
    fn the_paths_are_those_of_the_unit_and_its_template_has_no_settings() {
        let unit = include_str!("../../deploy/systemd/holdfast.service").replace("%S", "/var/lib");
        assert!(unit.contains(&format!("\nEnvironmentFile=-{UNIT_ENV_FILE}\n")));
        assert!(unit.contains(&format!("\nEnvironment=ETCD_DATA_DIR={UNIT_DATA_DIR}\n")));
        assert!(parse(include_str!("../../deploy/systemd/holdfast.default")).is_empty());
    }
}
