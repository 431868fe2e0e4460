//! The bounds of key ranges, as etcd's API expresses them.

use bytes::Bytes;

/// The `range_end` of a range without an upper bound.
pub(crate) const OPEN_END: Bytes = Bytes::from_static(b"\0");
/// The smallest key, because etcd does not allow an empty key.
pub(crate) const FIRST_KEY: Bytes = Bytes::from_static(b"\0");

/// The range of all keys that start with `prefix`.
pub(crate) fn prefix_range(prefix: &[u8]) -> (Bytes, Bytes) {
    let Some(last) = prefix.iter().rposition(|byte| *byte < 0xff) else {
        let first = if prefix.is_empty() {
            FIRST_KEY
        } else {
            Bytes::copy_from_slice(prefix)
        };
        return (first, OPEN_END);
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    (Bytes::copy_from_slice(prefix), end.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_at_its_successor() {
        for (prefix, end) in [
            (&b"foo"[..], &b"fop"[..]),
            (b"a\xff\xff", b"b"),
            (b"\xff\xff", b"\0"),
        ] {
            let range = prefix_range(prefix);
            assert_eq!((&range.0[..], &range.1[..]), (prefix, end));
        }
        assert_eq!(prefix_range(b""), (FIRST_KEY, OPEN_END));
    }
}
