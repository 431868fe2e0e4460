//! Which keys of the source are imported, and under which names.

use bytes::Bytes;

#[derive(Clone, Default)]
pub(super) struct KeyMap {
    /// Only keys with this prefix are imported.
    pub(super) source_prefix: String,
    /// Replaces `source_prefix` in the target.
    pub(super) target_prefix: String,
}

impl KeyMap {
    /// Whether only one prefix is imported. The source's users and leases then probably belong to
    /// other applications, too.
    pub(super) fn is_partial(&self) -> bool {
        !self.source_prefix.is_empty()
    }

    /// The name of a source's key in the target, if it is imported. No key can be empty.
    pub(super) fn target_key(&self, key: &Bytes) -> Option<Bytes> {
        let rest = key.strip_prefix(self.source_prefix.as_bytes())?;
        let key = match self.target_prefix.as_bytes() {
            [] => key.slice(self.source_prefix.len()..),
            prefix => [prefix, rest].concat().into(),
        };
        Some(key).filter(|key| !key.is_empty())
    }

    /// The imported keys of the source, as `key` and `range_end` of a request.
    pub(super) fn source_range(&self) -> (Bytes, Bytes) {
        let mut start = self.source_prefix.clone().into_bytes();
        let mut end = start.clone();
        match end.last_mut() {
            // No byte of UTF-8 is 0xff.
            Some(last) => *last += 1,
            None => end.push(0),
        }
        // Skip the key that equals the prefix, if it would be empty on either side.
        if start.is_empty() || self.target_prefix.is_empty() {
            start.push(0);
        }
        (start.into(), end.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_has_exactly_the_keys_that_are_imported() {
        for (source, target) in [("", ""), ("", "/t"), ("/a/", ""), ("/a/", "/t/")] {
            let map = KeyMap {
                source_prefix: source.to_owned(),
                target_prefix: target.to_owned(),
            };
            let (start, end) = map.source_range();
            for key in ["\0", "/a", "/a/", "/a/\0", "/a/b", "/a0", "z"].map(Bytes::from) {
                let is_inside = key >= start && (end == "\0" || key < end);
                assert_eq!(
                    map.target_key(&key).is_some(),
                    is_inside,
                    "{source} {key:?}"
                );
            }
        }
    }
}
