//! The paths of nodes.

use crate::v2::error::{Error, ErrorCode};
use crate::v2::form::unescape;

/// A write may create all ancestors in one transaction, which has 128 operations by default.
const DEPTH_MAX: usize = 32;
/// Each ancestor's key repeats a part of the path.
const PATH_BYTES_MAX: usize = 4096;

/// A clean absolute path such as `/a/b`. The root is the empty text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Path(String);

impl Path {
    /// Decodes the part of a URL after `/v2/keys`. No `..` leads above the root.
    pub(crate) fn from_url(encoded: &str) -> Result<Path, Error> {
        let decoded = String::from_utf8(unescape(encoded.as_bytes(), b'+')?);
        let decoded = decoded.map_err(|_| invalid("the key is not UTF-8".to_owned()))?;
        let mut names = Vec::new();
        for name in decoded.split('/') {
            match name {
                "" | "." => {}
                ".." => drop(names.pop()),
                name => names.push(name),
            }
        }
        let mut names = names.into_iter();
        names.try_fold(Path::default(), |path, name| path.child(name))
    }

    /// The path of a v3 key without the prefix. `None` if v2 requests do not write such a key.
    pub(crate) fn from_key(key: &[u8]) -> Option<Path> {
        let text = str::from_utf8(key).ok()?.strip_suffix('/')?;
        let path = Path(text.to_owned());
        let is_clean = path.names().all(|name| !matches!(name, "" | "." | ".."));
        (is_clean && path.is_within_limits()).then_some(path)
    }

    pub(crate) fn child(&self, name: &str) -> Result<Path, Error> {
        let child = Path(format!("{}/{name}", self.0));
        match child.is_within_limits() {
            true => Ok(child),
            false => Err(invalid(format!(
                "a key may have at most {DEPTH_MAX} levels and {PATH_BYTES_MAX} bytes"
            ))),
        }
    }

    fn is_within_limits(&self) -> bool {
        self.0.len() <= PATH_BYTES_MAX && self.depth() <= DEPTH_MAX
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_root(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.split('/').skip(1)
    }

    pub(crate) fn depth(&self) -> usize {
        self.names().count()
    }

    /// The parent, unless it is the root, which always exists.
    pub(crate) fn parent(&self) -> Option<Path> {
        let (parent, _) = self.0.rsplit_once('/')?;
        (!parent.is_empty()).then(|| Path(parent.to_owned()))
    }

    /// Whether `other` is this path or below it.
    pub(crate) fn contains(&self, other: &Path) -> bool {
        let rest = other.0.strip_prefix(&self.0);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    pub(crate) fn is_parent_of(&self, other: &Path) -> bool {
        let split = other.0.rsplit_once('/');
        split.is_some_and(|(parent, _)| parent == self.0)
    }

    /// Whether listings and waits of `ancestor` omit this path.
    pub(crate) fn is_hidden_from(&self, ancestor: &Path) -> bool {
        let rest = self.0.strip_prefix(&ancestor.0);
        rest.is_some_and(|rest| rest.contains("/_"))
    }
}

fn invalid(cause: String) -> Error {
    Error::new(ErrorCode::InvalidField, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_url_leads_above_the_root() {
        for url in ["/../a", "/%2e%2e/a", "//b%2F..%2F..%2Fa/", "/./a/."] {
            assert_eq!(Path::from_url(url).unwrap().as_str(), "/a", "{url}");
        }
    }

    #[test]
    fn only_clean_keys_are_nodes() {
        assert_eq!(Path::from_key(b"/a/b/").unwrap().as_str(), "/a/b");
        let deep = format!("{}/", "/a".repeat(DEPTH_MAX + 1));
        for key in [&b"/a"[..], b"/a//", b"/../", b"/\xff/", deep.as_bytes()] {
            assert_eq!(Path::from_key(key), None);
        }
    }
}
