//! A node, its form as a v3 value, and its form as JSON.
//!
//! A value begins with a line of six words: `file` or `dir`, the action that wrote it (`-` if
//! waiting clients are not told), `createdIndex`, `modifiedIndex`, the node's expiration, and the
//! expiration of an ancestor's lease or `own`. An index of 0 stands for the key's `mod_revision`,
//! which is unknown before the write. Times are milliseconds since 1970, or 0.

use crate::v2::path::Path;
use crate::v2::response::json_string;
use bytes::Bytes;
use holdfast_proto::mvccpb::KeyValue;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The values of files are greater than this, and those of directories are less.
pub(crate) const FILE_VALUES_START: &[u8] = b"file ";

/// Room for the longest words and four numbers of 19 digits.
const HEADER_BYTES_MAX: usize = 128;

/// What a request or an event does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Get,
    Set,
    Create,
    Update,
    CompareAndSwap,
    Delete,
    CompareAndDelete,
    Expire,
}

impl Action {
    const STORED: [Action; 6] = [
        Self::Set,
        Self::Create,
        Self::Update,
        Self::CompareAndSwap,
        Self::Delete,
        Self::CompareAndDelete,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Set => "set",
            Self::Create => "create",
            Self::Update => "update",
            Self::CompareAndSwap => "compareAndSwap",
            Self::Delete => "delete",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }

    pub(crate) fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::CompareAndDelete | Self::Expire)
    }
}

/// The lease of a node: its own, or that of an ancestor that expires no later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Lease {
    /// 0 for none.
    pub(crate) id: i64,
    pub(crate) expires_ms: i64,
    /// Whether the lease was granted for this node.
    pub(crate) is_own: bool,
}

/// A file or directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Node {
    pub(crate) path: Path,
    pub(crate) is_directory: bool,
    pub(crate) value: Bytes,
    /// What waiting clients are told about the last write.
    pub(crate) action: Option<Action>,
    pub(crate) created_index: i64,
    pub(crate) modified_index: i64,
    /// When the node's own TTL ends; 0 without one.
    pub(crate) expires_ms: i64,
    pub(crate) lease: Lease,
    /// The `create_revision` of the key.
    pub(crate) create_revision: i64,
    /// The `mod_revision` of the key.
    pub(crate) mod_revision: i64,
    /// Whether a v3 client wrote the value without the first line.
    pub(crate) is_plain: bool,
}

impl Node {
    /// A directory that is created because a node below it is.
    pub(crate) fn implicit_directory(path: Path, lease: Lease) -> Node {
        Node {
            path,
            is_directory: true,
            lease,
            ..Node::default()
        }
    }

    /// A value without a valid first line is the content of a file.
    pub(crate) fn decode(path: Path, stored: &KeyValue) -> Node {
        let node = Node::with_header(&stored.value).unwrap_or_else(|| Node {
            value: stored.value.clone(),
            action: Some(Action::Set),
            is_plain: true,
            ..Node::default()
        });
        Node {
            path,
            lease: Lease {
                id: stored.lease,
                ..node.lease
            },
            create_revision: stored.create_revision,
            mod_revision: stored.mod_revision,
            ..node.written_at(stored.mod_revision)
        }
    }

    fn with_header(value: &Bytes) -> Option<Node> {
        let mut start = value.iter().take(HEADER_BYTES_MAX);
        let end = start.position(|byte| *byte == b'\n')?;
        let words: Vec<&str> = str::from_utf8(&value[..end]).ok()?.split(' ').collect();
        let [
            kind @ ("file" | "dir"),
            action,
            created,
            modified,
            expires,
            lease,
        ] = words[..]
        else {
            return None;
        };
        let number = |word: &str| word.parse().ok().filter(|number: &i64| *number >= 0);
        let mut actions = Action::STORED.into_iter();
        Some(Node {
            is_directory: kind == "dir",
            value: value.slice(end + 1..),
            action: actions.find(|known| known.name() == action),
            created_index: number(created)?,
            modified_index: number(modified)?,
            expires_ms: number(expires)?,
            lease: Lease {
                id: 0,
                expires_ms: number(if lease == "own" { expires } else { lease })?,
                is_own: lease == "own",
            },
            ..Node::default()
        })
    }

    pub(crate) fn encode(&self) -> Bytes {
        let kind = if self.is_directory { "dir" } else { "file" };
        let action = self.action.map_or("-", Action::name);
        let (created, modified) = (self.created_index, self.modified_index);
        let lease = match self.lease.is_own {
            true => "own".to_owned(),
            false => self.lease.expires_ms.to_string(),
        };
        let expires = self.expires_ms;
        let header = format!("{kind} {action} {created} {modified} {expires} {lease}\n");
        [header.as_bytes(), &self.value].concat().into()
    }

    /// Fills in the indexes that were unknown before the write.
    pub(crate) fn written_at(self, revision: i64) -> Node {
        let known = |index| if index == 0 { revision } else { index };
        Node {
            created_index: known(self.created_index),
            modified_index: known(self.modified_index),
            ..self
        }
    }

    /// The lease that is no longer needed when the node is replaced or removed.
    pub(crate) fn own_lease(&self) -> Option<i64> {
        (self.lease.is_own && self.lease.id != 0).then_some(self.lease.id)
    }

    /// The lease that nodes below this one get, unless they expire earlier.
    pub(crate) fn lease_for_children(&self) -> Lease {
        Lease {
            is_own: false,
            ..self.lease
        }
    }

    /// The JSON before and after the list of a directory's nodes.
    pub(crate) fn json_parts(&self, now_ms: i64) -> (String, String) {
        if self.path.is_root() {
            return ("{\"dir\":true".to_owned(), "}".to_owned());
        }
        let content = match self.is_directory {
            true => "\"dir\":true".to_owned(),
            false => format!(
                "\"value\":{}",
                json_string(&String::from_utf8_lossy(&self.value))
            ),
        };
        let key = json_string(self.path.as_str());
        let expiration = self.expiration_json(now_ms).unwrap_or_default();
        let head = format!("{{\"key\":{key},{content}{expiration}");
        (head, indexes_json(self.modified_index, self.created_index))
    }

    pub(crate) fn json(&self, now_ms: i64) -> String {
        let (head, tail) = self.json_parts(now_ms);
        head + &tail
    }

    /// The JSON of the node in the event that removes it.
    pub(crate) fn removed_json(&self, revision: i64) -> String {
        let key = json_string(self.path.as_str());
        let kind = if self.is_directory {
            ",\"dir\":true"
        } else {
            ""
        };
        let indexes = indexes_json(revision, self.created_index);
        format!("{{\"key\":{key}{kind}{indexes}")
    }

    fn expiration_json(&self, now_ms: i64) -> Option<String> {
        let nanos = (self.expires_ms != 0).then(|| i128::from(self.expires_ms) * 1_000_000)?;
        let time = OffsetDateTime::from_unix_timestamp_nanos(nanos).ok()?;
        let time = time.format(&Rfc3339).ok()?;
        let ttl = seconds_until(self.expires_ms, now_ms);
        Some(format!(",\"expiration\":\"{time}\",\"ttl\":{ttl}"))
    }
}

fn indexes_json(modified: i64, created: i64) -> String {
    format!(",\"modifiedIndex\":{modified},\"createdIndex\":{created}}}")
}

/// Rounded up, and at least 1: a lease can outlive its expiration, and clients take 0 for no TTL.
pub(crate) fn seconds_until(expires_ms: i64, now_ms: i64) -> i64 {
    (expires_ms.saturating_sub(now_ms).saturating_add(999) / 1000).max(1)
}

/// Milliseconds since 1970.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as i64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode(value: &'static str) -> Node {
        let stored = KeyValue {
            value: value.into(),
            mod_revision: 9,
            lease: 5,
            ..KeyValue::default()
        };
        Node::decode(Path::from_key(b"/a/").unwrap(), &stored)
    }

    #[test]
    fn stored_values_keep_their_form() {
        for value in ["file update 3 4 1000 own\na\nb", "dir - 3 3 2000 1000\n"] {
            assert_eq!(decode(value).encode(), value);
        }
        assert_eq!(decode("file set 0 0 0 0\n").created_index, 9);
    }

    #[test]
    fn a_value_of_a_v3_client_is_a_file_that_owns_no_lease() {
        for value in ["", "text", "dir - 1 1 -1 own\n", "dir - 1 1 1\n"] {
            let node = decode(value);
            assert_eq!((node.is_directory, node.own_lease()), (false, None));
            assert_eq!(node.value, value);
        }
    }

    #[test]
    fn an_expiration_beyond_the_calendar_is_omitted() {
        let json = decode("file set 0 0 9223372036854775807 own\n").json(0);
        assert_eq!(
            json,
            r#"{"key":"/a","value":"","modifiedIndex":9,"createdIndex":9}"#
        );
    }
}
