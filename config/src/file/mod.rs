//! The configuration file, in YAML or JSON. Keys are named after the flags, except for some nested
//! sections.

mod node;

use crate::origin::Origin;
use std::collections::BTreeMap;
use std::path::Path;

use holdfast_runtime::{input, terminal::nearest};

use crate::error::ConfigError;
use crate::settings::Settings;
use crate::table::{Key, ROWS, Row, ValueKind};
use node::{Node, shown_key};

/// Maximum file size. A configuration has a few KiB; do not parse anything much larger.
const MAX_FILE_BYTES: usize = 1 << 20;

/// Passes every key of the file to `settings`. A key with an empty value counts as unset.
pub(crate) fn apply(path: &Path, bytes: &[u8], settings: &mut Settings) -> Result<(), ConfigError> {
    let malformed = |reason: String| ConfigError::MalformedFile {
        path: path.to_owned(),
        reason,
    };
    if bytes.len() > MAX_FILE_BYTES {
        return Err(malformed(format!(
            "its size of {} bytes exceeds the limit of {MAX_FILE_BYTES} bytes",
            bytes.len()
        )));
    }
    let text = input::decode(bytes).map_err(|error| malformed(error.to_string()))?;
    let entries = match Node::parse(&text).map_err(malformed)? {
        Node::Null => Vec::new(),
        Node::Section(entries) => entries,
        Node::Scalar { .. } | Node::List(_) => {
            return Err(malformed("expected keys with values".to_owned()));
        }
    };
    let known = known_keys();
    let mut flat = Vec::new();
    flatten(entries, &known, &mut flat).map_err(malformed)?;

    for (name, node) in flat {
        let Some((file_key, (key, older))) = known.get_key_value(name.as_str()) else {
            return Err(misplaced_flag_hint(&name).map_or_else(
                || ConfigError::UnknownKey {
                    path: path.to_owned(),
                    nearest: nearest(&name, known.keys().copied()).to_owned(),
                    key: shown_key(&name),
                },
                malformed,
            ));
        };
        let Some(value) =
            value(key.row(), node).map_err(|reason| malformed(format!("{name:?} {reason}")))?
        else {
            continue;
        };
        settings.set_from_source(
            *key,
            *older,
            &value,
            Origin::File {
                path: path.to_owned(),
                key: file_key,
            },
        )?;
    }
    Ok(())
}

/// Replaces each known section by its entries, named `section/key`. The known keys limit the depth.
fn flatten(
    entries: Vec<(String, Node)>,
    known: &KnownKeys,
    flat: &mut Vec<(String, Node)>,
) -> Result<(), String> {
    for (key, node) in entries {
        let prefix = format!("{key}/");
        if !known.keys().any(|known| known.starts_with(&prefix)) {
            flat.push((key, node));
            continue;
        }
        match node {
            Node::Null => {}
            Node::Section(nested) => {
                let named = |(inner, node)| (format!("{prefix}{inner}"), node);
                flatten(nested.into_iter().map(named).collect(), known, flat)?;
            }
            Node::Scalar { .. } | Node::List(_) => {
                return Err(format!("{key:?} must be a section of keys with values"));
            }
        }
    }
    Ok(())
}

/// Converts a value to its form on the command line.
fn value(row: &Row, node: Node) -> Result<Option<String>, &'static str> {
    let value = match (row.kind, node) {
        (_, Node::Null) => return Ok(None),
        // etcd's configuration file has durations as integer nanoseconds. Nobody means that for a
        // setting of ours, so its unit is required.
        (
            ValueKind::Time(..),
            Node::Scalar {
                text,
                is_integer: true,
            },
        ) if row.etcd => format!("{text}ns"),
        // etcd reads YAML 1.1, in which these words are booleans.
        (ValueKind::Bool, Node::Scalar { text, .. }) => match &*text.to_ascii_lowercase() {
            "y" | "yes" | "on" => "true".to_owned(),
            "n" | "no" | "off" => "false".to_owned(),
            _ => text,
        },
        (_, Node::Scalar { text, .. }) => text,
        (
            ValueKind::List
            | ValueKind::ListenUrls
            | ValueKind::DialUrls
            | ValueKind::PeerListenUrls
            | ValueKind::PeerUrls,
            Node::List(items),
        ) => {
            let items: Option<Vec<_>> = items.into_iter().map(Node::into_scalar).collect();
            items.ok_or("must be a list of plain values")?.join(",")
        }
        (_, Node::List(_)) => return Err("takes one value, not a list"),
        (_, Node::Section(_)) => return Err("takes a value, not a section"),
    };
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// The setting of each key, and the key itself if it is an older name.
type KnownKeys = BTreeMap<&'static str, (Key, Option<&'static str>)>;

fn known_keys() -> KnownKeys {
    let keys = Key::ALL
        .iter()
        .zip(ROWS)
        .flat_map(|(key, row)| row.keys().map(|(name, older)| (name, (*key, older))));
    keys.collect()
}

/// A hint for a name that is a flag but not a valid key at this place.
fn misplaced_flag_hint(name: &str) -> Option<String> {
    let (key, _) = Key::by_flag(name)?;
    Some(
        match key
            .row()
            .file_keys
            .first()
            .and_then(|path| path.split_once('/'))
        {
            Some((section, inner)) => format!(
                "{name:?} is the name of a flag; in this file it is {inner:?} in the section {section:?}"
            ),
            None => format!("{name:?} is a command-line flag that cannot be set in the file"),
        },
    )
}
