//! The syntax that names a root key (`docs/reference/key-sources.md`).

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use url::{Host, Url};

/// Where a root key is. It contains no secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeySource {
    /// `PATH` or `file:PATH`: lines of 64 hexadecimal digits.
    File(PathBuf),
    /// `vault:URL`.
    Vault(Box<TransitKey>),
    /// `kms:PATH`: the Unix socket of a Kubernetes KMS v2 plugin.
    Plugin(PathBuf),
    /// `recovery:PATH`: a private RSA key, which only unwraps.
    Recovery(PathBuf),
}

/// A key in the transit engine of Vault or OpenBao.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransitKey {
    url: Url,
    /// Scheme, host and port, without a trailing slash.
    pub origin: String,
    /// The path of the engine.
    pub mount: String,
    /// The name of the key.
    pub name: String,
    /// The file with the Vault token. Without it, the token is taken from `VAULT_TOKEN`.
    pub token_file: Option<PathBuf>,
    /// Replaces the system's CAs.
    pub ca_file: Option<PathBuf>,
    /// The namespace of the engine and the auth method.
    pub namespace: Option<String>,
    /// With a role, the token is a JWT for a login at `auth_mount`.
    pub role: Option<String>,
    /// The path of a Kubernetes or JWT auth method.
    pub auth_mount: String,
}

/// A [`KeySource`] is malformed. The message omits the input, which may be a misplaced secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct KeySourceError(&'static str);

const SOURCE_FORM: KeySourceError =
    KeySourceError("expected PATH, file:PATH, vault:URL, kms:SOCKET or recovery:PATH");
const VAULT_FORM: KeySourceError = KeySourceError("expected vault:https://HOST:PORT/MOUNT/KEY");
const VAULT_PARAMETERS: KeySourceError = KeySourceError(
    "vault: takes token-file, ca-file, namespace, role and auth-mount, each once and with a value",
);

impl KeySource {
    /// The files that are read at each use. A plugin's socket is not among them.
    pub fn files(&self) -> Vec<PathBuf> {
        match self {
            Self::File(path) | Self::Recovery(path) => vec![path.clone()],
            Self::Vault(key) => key.token_file.iter().chain(&key.ca_file).cloned().collect(),
            Self::Plugin(_) => Vec::new(),
        }
    }
}

/// Splits `scheme:rest`. A colon after a slash is part of a path, and ends no scheme.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once(':')
        .filter(|(scheme, _)| !scheme.contains('/'))
}

/// Whether a setting has the content of a key file instead of its path.
pub(crate) fn is_key(text: &str) -> bool {
    text.trim().len() == 64 && text.trim().bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl FromStr for KeySource {
    type Err = KeySourceError;

    fn from_str(text: &str) -> Result<Self, KeySourceError> {
        match split_scheme(text).unwrap_or(("file", text)) {
            (_, "") => Err(SOURCE_FORM),
            ("file", path) if is_key(path) => Err(KeySourceError(
                "this is a key: write it to a file, and give the path",
            )),
            ("file", path) => Ok(Self::File(path.into())),
            ("vault", url) => Ok(Self::Vault(Box::new(TransitKey::parse(url)?))),
            // Plugins document their sockets with this prefix.
            ("kms", path) => Ok(Self::Plugin(path.trim_start_matches("unix://").into())),
            ("recovery", path) => Ok(Self::Recovery(path.into())),
            _ => Err(SOURCE_FORM),
        }
    }
}

impl fmt::Display for KeySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => match split_scheme(&path.to_string_lossy()) {
                Some(_) => write!(f, "file:{}", path.display()),
                None => write!(f, "{}", path.display()),
            },
            Self::Vault(key) => write!(f, "vault:{}", key.url),
            Self::Plugin(path) => write!(f, "kms:{}", path.display()),
            Self::Recovery(path) => write!(f, "recovery:{}", path.display()),
        }
    }
}

impl TransitKey {
    fn parse(text: &str) -> Result<Self, KeySourceError> {
        let url = Url::parse(text).map_err(|_| VAULT_FORM)?;
        let is_loopback = match url.host().ok_or(VAULT_FORM)? {
            Host::Domain(name) => name == "localhost",
            Host::Ipv4(address) => address.is_loopback(),
            Host::Ipv6(address) => address.is_loopback(),
        };
        if !matches!((url.scheme(), is_loopback), ("https", _) | ("http", true)) {
            return Err(KeySourceError(
                "vault: requires https, except on the loopback interface",
            ));
        }
        let path = url.path().trim_matches('/');
        let (mount, name) = path.rsplit_once('/').ok_or(VAULT_FORM)?;
        if url.authority().contains('@') || url.fragment().is_some() {
            return Err(VAULT_FORM);
        }
        let mut parameters = BTreeMap::new();
        for (name, value) in url.query_pairs().into_owned() {
            if value.is_empty() || parameters.insert(name, value).is_some() {
                return Err(VAULT_PARAMETERS);
            }
        }
        let mut take = |name: &str| parameters.remove(name);
        let key = Self {
            url: url.clone(),
            origin: url.origin().ascii_serialization(),
            mount: mount.to_owned(),
            name: name.to_owned(),
            token_file: take("token-file").map(PathBuf::from),
            ca_file: take("ca-file").map(PathBuf::from),
            namespace: take("namespace"),
            role: take("role"),
            auth_mount: take("auth-mount").unwrap_or_else(|| "kubernetes".to_owned()),
        };
        parameters.is_empty().then_some(key).ok_or(VAULT_PARAMETERS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_printed_as_written_and_lists_its_files() {
        for (text, files) in [
            ("key", "key"),
            ("/a:b", "/a:b"),
            ("file:a:b", "a:b"),
            ("recovery:/a.pem", "/a.pem"),
            ("kms:/a.sock", ""),
            ("vault:http://[::1]:8200/transit/a", ""),
            (
                "vault:https://v/team/transit/a?ca-file=/c&token-file=/t&namespace=n",
                "/t /c",
            ),
        ] {
            let source: KeySource = text.parse().unwrap();
            assert_eq!(source.to_string(), text);
            let files: Vec<_> = files.split_whitespace().map(PathBuf::from).collect();
            assert_eq!(source.files(), files);
        }
    }

    #[test]
    fn malformed_and_insecure_sources_are_refused() {
        for text in [
            "",
            "kms:",
            "https://v/transit/a",
            "vault:http://v/transit/a",
            "vault:https://v/transit/",
            "vault:https://user:secret@v/transit/a",
            "vault:https://v/transit/a?token=secret",
            "vault:https://v/transit/a?ca-file=",
            "vault:https://v/transit/a?role=a&role=b",
        ] {
            assert!(text.parse::<KeySource>().is_err(), "{text}");
        }
    }
}
