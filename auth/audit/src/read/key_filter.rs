//! Finds the records of requests that may concern a key.
//!
//! A record that cannot rule the key out matches. Otherwise a client could hide a change behind
//! more keys than a record holds.

use super::entry::Entry;
use crate::KeySpan;
use holdfast_rpc::{Effect, Rpc};

/// A key or a prefix.
#[derive(Clone, Debug)]
pub enum KeyFilter {
    /// One key.
    Key(Vec<u8>),
    /// All keys that begin with these bytes.
    Prefix(Vec<u8>),
}

impl KeyFilter {
    pub(super) fn may_match(&self, entry: &Entry) -> bool {
        // A hash may stand for any key.
        if entry.keys_hashed.is_some() {
            return true;
        }
        if entry.keys().next().is_none() {
            // A rule of level `metadata` omits the keys, and imports and rollbacks never name any.
            let rpc = entry
                .rpc
                .as_ref()
                .and_then(|it| Rpc::from_short_name(&it.0));
            return rpc.is_some_and(|rpc| rpc.row().effect == Effect::ChangesKeys);
        }
        entry.keys_truncated || entry.keys().any(|span| self.overlaps(span))
    }

    fn overlaps(&self, span: KeySpan<'_>) -> bool {
        match (self, span) {
            (Self::Prefix(prefix), span) => span.touches(prefix),
            (Self::Key(name), KeySpan::Point(key)) => name == key,
            (Self::Key(name), KeySpan::Span(start, end)) => (start..end).contains(&name.as_slice()),
            (Self::Key(name), KeySpan::From(start)) => start <= name.as_slice(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_matches_unless_it_rules_the_key_out() {
        let key = KeyFilter::Key(b"k".into());
        // Each case: a record's fields, and whether it matches the key `k` and the prefix `k`.
        for (fields, expected) in [
            (r#""keys":[["a"],["k"]]"#, [true, true]),
            (r#""keys":[["k1"]]"#, [false, true]),
            (r#""keys":[["a","z"]]"#, [true, true]),
            (r#""keys":[["a","k"],["l",null]]"#, [false, false]),
            (r#""keys":[["a"]],"keys_truncated":true"#, [true, true]),
            (r#""keys_hashed":[["11"]]"#, [true, true]),
            (r#""keys_hashed":[["22","33"]]"#, [true, true]),
            (r#""rpc":"KV/Put""#, [true, true]),
            (r#""rpc":"KV/Range""#, [false, false]),
        ] {
            let line = format!(r#"{{"type":"rpc","time":"1",{fields}}}"#);
            let entry = Entry::read(line.as_bytes()).unwrap();
            let found = [&key, &KeyFilter::Prefix(b"k".into())].map(|it| it.may_match(&entry));
            assert_eq!(found, expected, "{fields}");
        }
    }
}
