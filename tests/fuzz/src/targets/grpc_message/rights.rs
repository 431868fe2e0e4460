//! An independent authorization check. It reads the keys from the wire message and compares single
//! keys, and shares no code with the server's range checks.

use holdfast_auth::PermissionKind::{self, Read, ReadWrite, Write};
use holdfast_auth::Verb;
use holdfast_proto::etcdserverpb as pb;

/// Role, permission type, key and range end, in etcd's encoding.
pub(super) const GRANTS: &[(&str, PermissionKind, &str, &str)] = &[
    ("narrow", Read, "a", "c"),
    ("narrow", Read, "k", ""),
    ("narrow", Read, "k\0", ""),
    ("narrow", Write, "b", "d"),
    ("narrow", ReadWrite, "x/", "x0"),
    ("tail", Read, "c", "e"),
    ("tail", Write, "y", "\0"),
    ("tail", Read, "z", "\0"),
];

/// The keys from the first one up to but not including the second one; without a second one, there
/// is no upper bound.
type Interval = (Vec<u8>, Option<Vec<u8>>);

/// The access to one range that a message needs.
#[derive(Debug)]
pub(super) struct NeededAccess {
    verb: Verb,
    keys: Interval,
}

impl NeededAccess {
    fn new(verb: Verb, key: &[u8], end: &[u8]) -> NeededAccess {
        NeededAccess {
            verb,
            keys: interval(key, end),
        }
    }

    pub(super) fn of_watch(wire: &pb::WatchCreateRequest) -> NeededAccess {
        let key: &[u8] = if wire.key.is_empty() {
            b"\0"
        } else {
            &wire.key
        };
        NeededAccess::new(Verb::Read, key, &wire.range_end)
    }
}

fn interval(key: &[u8], end: &[u8]) -> Interval {
    match (key, end) {
        // The smallest possible key is the empty one.
        (b"" | b"\0", b"\0") => (Vec::new(), None),
        (_, b"\0") => (key.to_vec(), None),
        // The next possible key after `key` is `key` with a zero byte appended.
        (_, b"") => (key.to_vec(), Some([key, b"\0"].concat())),
        _ => (key.to_vec(), Some(end.to_vec())),
    }
}

pub(super) fn of_range(wire: &pb::RangeRequest, needs: &mut Vec<NeededAccess>) {
    needs.push(NeededAccess::new(Verb::Read, &wire.key, &wire.range_end));
}

pub(super) fn of_put(wire: &pb::PutRequest, needs: &mut Vec<NeededAccess>) {
    needs.push(NeededAccess::new(Verb::Write, &wire.key, b""));
    if wire.prev_kv {
        needs.push(NeededAccess::new(Verb::Read, &wire.key, b""));
    }
}

pub(super) fn of_delete(wire: &pb::DeleteRangeRequest, needs: &mut Vec<NeededAccess>) {
    needs.push(NeededAccess::new(Verb::Write, &wire.key, &wire.range_end));
    if wire.prev_kv {
        needs.push(NeededAccess::new(Verb::Read, &wire.key, &wire.range_end));
    }
}

pub(super) fn of_txn(wire: &pb::TxnRequest, needs: &mut Vec<NeededAccess>) {
    use pb::request_op::Request;
    for compare in &wire.compare {
        needs.push(NeededAccess::new(
            Verb::Read,
            &compare.key,
            &compare.range_end,
        ));
    }
    for op in wire.success.iter().chain(&wire.failure) {
        match &op.request {
            Some(Request::RequestRange(wire)) => of_range(wire, needs),
            Some(Request::RequestPut(wire)) => of_put(wire, needs),
            Some(Request::RequestDeleteRange(wire)) => of_delete(wire, needs),
            Some(Request::RequestTxn(wire)) => of_txn(wire, needs),
            None => {}
        }
    }
}

/// The permissions of a caller.
pub(super) struct Rights {
    read: Vec<Interval>,
    write: Vec<Interval>,
}

impl Rights {
    pub(super) fn of(roles: &[&str]) -> Rights {
        // Collects the grants of all kinds except `other`. So `ReadWrite` counts for both verbs.
        let intervals = |other: PermissionKind| {
            GRANTS
                .iter()
                .filter(|(role, kind, ..)| roles.contains(role) && *kind != other)
                .map(|(_, _, key, end)| interval(key.as_bytes(), end.as_bytes()))
                .collect()
        };
        Rights {
            read: intervals(Write),
            write: intervals(Read),
        }
    }

    /// Whether every requested key is granted. In ascending order, coverage can only end where a
    /// granted range ends. So it is enough to check the first key and these ends.
    pub(super) fn cover(&self, need: &NeededAccess) -> bool {
        let granted = match need.verb {
            Verb::Read => &self.read,
            Verb::Write => &self.write,
        };
        let (first, end) = &need.keys;
        let asked = |key: &[u8]| first[..] <= *key && end.as_ref().is_none_or(|end| *key < end[..]);
        if !asked(first) {
            // The range is empty.
            return true;
        }
        let ends = granted.iter().filter_map(|(_, end)| end.as_deref());
        std::iter::once(&first[..])
            .chain(ends.filter(|key| asked(key)))
            .all(|key| {
                granted.iter().any(|(first, end)| {
                    first[..] <= *key && end.as_ref().is_none_or(|end| *key < end[..])
                })
            })
    }
}
