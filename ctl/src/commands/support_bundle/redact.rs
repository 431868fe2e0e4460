//! Removes secrets from text. The server prints no secrets, but logs and error messages can also
//! contain lines of systemd, of scripts, or of etcd.

use std::collections::BTreeSet;

const REDACTED: &str = "[redacted]";
/// A shorter value would be found in many places where it is not the secret.
const MIN_SECRET_BYTES: usize = 4;
/// How the names of secrets end, in lower case and with `_` for `-`.
const SECRET_NAMES: [&str; 17] = [
    "password",
    "passwd",
    "secret",
    "token",
    "access_key",
    "access_key_id",
    "account_key",
    "master_key",
    "sas_key",
    "storage_encryption_key",
    "customer_key_base64",
    "connection_string",
    "accountkey",
    "authorization",
    "credential",
    "credentials",
    "headers",
];
/// Settings with such a name that hold no secret, but a method or the name of a cluster.
const PUBLIC_NAMES: [&str; 2] = ["auth_token", "initial_cluster_token"];
/// How a JWT, a hash of bcrypt, and the ids of AWS's access keys begin.
const SECRET_PREFIXES: [&str; 6] = ["eyJ", "$2a$", "$2b$", "$2y$", "AKIA", "ASIA"];
const MIN_PATTERN_BYTES: usize = 20;

/// Knows some secrets by their value, and recognizes others by their form.
#[derive(Default)]
pub(super) struct Redactor {
    secrets: BTreeSet<String>,
}

impl Redactor {
    /// Adds a value that must appear nowhere.
    pub(super) fn add(&mut self, secret: &str) {
        if secret.len() >= MIN_SECRET_BYTES {
            self.secrets.insert(secret.to_owned());
        }
    }

    /// Adds the value of a setting or variable, if its name says that it is a secret.
    pub(super) fn add_if_secret(&mut self, name: &str, value: &str) {
        if is_secret_name(name) {
            self.add(value);
        } else if let Some((_, password)) = value.split_once(':')
            && name.to_ascii_lowercase().ends_with("user")
        {
            self.add(password);
        }
    }

    /// Replaces all secrets in `text`. Every rule searches the original text, so that no
    /// replacement hides a secret from another.
    pub(super) fn apply(&self, text: &str) -> String {
        let mut is_secret = vec![false; text.len()];
        // Each part is a slice of `text`.
        let mut hide = |part: &str| {
            let start = part.as_ptr().addr().wrapping_sub(text.as_ptr().addr());
            if let Some(bytes) = is_secret.get_mut(start..start.saturating_add(part.len())) {
                bytes.fill(true);
            }
        };
        for secret in &self.secrets {
            text.matches(secret).for_each(&mut hide);
        }
        find_private_keys(text, &mut hide);
        for line in text.split_inclusive('\n') {
            find_named_values(line, &mut hide);
            find_logins(line, &mut hide);
            find_patterns(line, &mut hide);
        }
        let (mut kept, mut rest) = (String::new(), text);
        for run in is_secret.chunk_by(|a, b| a == b) {
            let (part, after) = rest.split_at_checked(run.len()).unwrap_or_default();
            let is_hidden = run.first() == Some(&true);
            kept.push_str(if is_hidden { REDACTED } else { part });
            rest = after;
        }
        kept
    }
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase().replace('-', "_");
    let short = name.trim_start_matches('_').trim_start_matches("etcd_");
    SECRET_NAMES.iter().any(|end| name.ends_with(end)) && !PUBLIC_NAMES.contains(&short)
}

/// Finds the base64 near the marks of PEM private keys, also if a block has lost one of its marks.
/// Other text stays, because any client can get a mark into a log, for example as its user name.
fn find_private_keys(text: &str, hide: &mut impl FnMut(&str)) {
    const MARK: &str = "PRIVATE KEY-----";
    /// An RSA key of 8,192 bits has 100 lines, which a log may prefix.
    const MAX_BLOCK_BYTES: usize = 32 << 10;
    let is_base64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
    let mut sections = text.split(MARK).enumerate().peekable();
    while let Some((index, section)) = sections.next() {
        let (follows_mark, precedes_mark) = (index > 0, sections.peek().is_some());
        if !follows_mark && !precedes_mark {
            return;
        }
        for word in section.split(|c| !is_base64(c)) {
            let start = word.as_ptr().addr() - section.as_ptr().addr();
            let is_near = (follows_mark && start < MAX_BLOCK_BYTES)
                || (precedes_mark && section.len() - start - word.len() < MAX_BLOCK_BYTES);
            // Hashes, ids and most paths have no capitals.
            if is_near && word.len() >= MIN_PATTERN_BYTES && word.contains(char::is_uppercase) {
                hide(word);
            }
        }
        // The last line of a key may be short. It ends at the mark, or at the line of the mark.
        if precedes_mark
            && let Some((body, label)) = section.rsplit_once("-----")
            && label.starts_with("END")
        {
            let without_prefix = body.rsplit_once('\n').map_or(body, |(lines, _)| lines);
            for body in [body, without_prefix] {
                let body = body
                    .trim_end()
                    .trim_end_matches("\\n")
                    .trim_end_matches("\\r");
                body.rsplit(|c| !is_base64(c)).take(1).for_each(&mut *hide);
            }
        }
    }
}

/// Finds the value of `password=…`, `"token":"…"`, `secret: …` and `--password …`.
fn find_named_values(line: &str, hide: &mut impl FnMut(&str)) {
    let is_name = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    let mut rest = line;
    while let Some(start) = rest.find(is_name) {
        let is_first = rest.len() == line.len();
        let (_, word) = rest.split_at(start);
        let (name, after) = word.split_at(word.find(|c| !is_name(c)).unwrap_or(word.len()));
        rest = after;
        if is_secret_name(name)
            && let Some(value) = value_after(name, after, is_first)
        {
            let (separator, value) = after.split_at(after.len() - value.len());
            let (secret, after) = value.split_at(value_length(name, separator, value));
            hide(secret);
            rest = after;
        }
    }
}

/// The text from the start of a name's value on; `None` if the name is just a word of a sentence.
fn value_after<'a>(name: &str, after: &'a str, is_first: bool) -> Option<&'a str> {
    const QUOTES: [char; 3] = ['"', '\'', '\\'];
    let unquoted = after.trim_start_matches(QUOTES);
    let value = match unquoted.trim_start_matches(' ').split_at_checked(1)? {
        ("=", value) => value,
        // Sentences have colons, too. So a colon counts only after a line's first word, beside a
        // quote, or in the header Authorization.
        (":", value) => {
            let is_quoted = unquoted.len() < after.len() || value.trim_start().starts_with(QUOTES);
            let is_header = name.eq_ignore_ascii_case("authorization");
            (is_first || is_quoted || is_header).then_some(value)?
        }
        _ if name.starts_with("--") && after.starts_with(' ') => after,
        _ => return None,
    };
    let value = value.trim_start_matches(' ');
    let mut quotes = ["\"", "'", "\\\""].into_iter();
    Some(quotes.find_map(|q| value.strip_prefix(q)).unwrap_or(value))
}

/// A quoted value ends at its closing quote, one after a colon or in the header Authorization at
/// the end of the line, and any other at white space.
fn value_length(name: &str, separator: &str, value: &str) -> usize {
    let line_end = value.trim_end_matches(['\n', '\r']).len();
    let end = if separator.ends_with("\\\"") {
        value.find("\\\"")
    } else if let Some(quote) = separator.chars().last().filter(|c| "\"'".contains(*c)) {
        let mut is_escaped = false;
        value.find(|c| {
            let is_end = c == quote && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            is_end
        })
    } else if separator.starts_with(':') || name.eq_ignore_ascii_case("authorization") {
        None
    } else {
        value.find(char::is_whitespace)
    };
    end.unwrap_or(line_end)
}

/// Finds the `name:password` of URLs.
fn find_logins(line: &str, hide: &mut impl FnMut(&str)) {
    let mut rest = line;
    while let Some((_, after)) = rest.split_once("://") {
        // Not only up to the first slash, because keys of S3 contain slashes.
        let mut words = after.split(|c: char| c.is_whitespace() || "\",".contains(c));
        let (url, after) = after.split_at(words.next().unwrap_or_default().len());
        if let Some((login, _)) = url.rsplit_once('@') {
            hide(login);
        }
        rest = after;
    }
}

/// Finds words that begin like a token or a hash.
fn find_patterns(line: &str, hide: &mut impl FnMut(&str)) {
    let is_part = |c: char| c.is_ascii_alphanumeric() || "._-/+$".contains(c);
    for word in line.split(|c| !is_part(c)) {
        let is_secret = SECRET_PREFIXES.iter().any(|start| word.starts_with(start));
        if is_secret && word.len() >= MIN_PATTERN_BYTES {
            hide(word);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_recognized_by_their_form() {
        for (text, expected) in [
            ("a PASSWORD=x1 b\n", "a PASSWORD=* b\n"),
            (r#"{"token":"a \" b","n":1}"#, r#"{"token":"*","n":1}"#),
            (r#""{\"secret\":\"é b\"}""#, r#""{\"secret\":\"*\"}""#),
            ("  discovery-password: a b\nc", "  discovery-password: *\nc"),
            (
                "AZURE_STORAGE_ACCOUNT_KEY=a+b== c",
                "AZURE_STORAGE_ACCOUNT_KEY=* c",
            ),
            (
                "AZURE_STORAGE_SAS_KEY='sv=1&sig=a'",
                "AZURE_STORAGE_SAS_KEY='*'",
            ),
            (
                "GOOGLE_SERVICE_ACCOUNT_KEY='{a b}'",
                "GOOGLE_SERVICE_ACCOUNT_KEY='*'",
            ),
            ("run --password 'a b' c", "run --password '*' c"),
            ("> Authorization: Bearer abc\n", "> Authorization: *\n"),
            ("s3://id:a/b@bucket/x, y", "s3://*@bucket/x, y"),
            ("got eyJhbGciOiJFZERTQSJ9.e30.c2ln, ok", "got *, ok"),
        ] {
            let redacted = Redactor::default().apply(text);
            assert_eq!(redacted.replace(REDACTED, "*"), expected);
        }
    }

    #[test]
    fn a_key_is_removed_in_each_form_and_the_lines_around_it_stay() {
        let (begin, end) = (
            "-----BEGIN EC PRIVATE KEY-----",
            "-----END PRIVATE KEY-----",
        );
        let (long, short) = ("Ab+/".repeat(16), "xy==");
        for separator in ["\n", "\r\n", " ", "\\n", "\n12:00 host sh[1]: "] {
            for lines in [
                &[begin, &long, &long, short, end][..],
                &[&long, short, end],
                &[begin, &long],
            ] {
                let text = format!("before.\n{}\nafter.\n", lines.join(separator));
                let kept = Redactor::default().apply(&text);
                assert!(!kept.contains("Ab") && !kept.contains("xy"), "{kept}");
                assert!(kept.starts_with("before.\n") && kept.ends_with("\nafter.\n"));
            }
        }
    }

    #[test]
    fn text_without_secrets_is_unchanged() {
        let mut redactor = Redactor::default();
        redactor.add_if_secret("ETCD_AUTH_TOKEN", "simple");
        redactor.add_if_secret("--min-password-length", "1234");
        for text in [
            "auth-token     simple   # default\n",
            "min-password-length 1234\n",
            "error: invalid auth token: expired\n",
            "refused_total{reason=\"token\"} 3\n",
            "n1=https://a:2380,n2=https://b:2380 password",
        ] {
            assert_eq!(redactor.apply(text), text);
        }
    }
}
