//! Reads a file, or lists a directory.

use crate::v2::error::{Error, ErrorCode};
use crate::v2::node::{Action, Node, now_ms};
use crate::v2::path::Path;
use crate::v2::request::Read;
use crate::v2::response::{self, Body, Response};
use crate::v2::store::Store;
use crate::v2::tree::{Scan, Tree};
use http::StatusCode;

/// The JSON of a listing is built in memory, because the API has no pages.
const LISTING_BYTES_MAX: usize = 32 << 20;

/// A node of a listing, with its JSON before and after its own nodes.
struct Entry {
    path: Path,
    head: String,
    tail: String,
}

impl Entry {
    fn new(node: &Node, now_ms: i64) -> Entry {
        let (head, tail) = node.json_parts(now_ms);
        let path = node.path.clone();
        Entry { path, head, tail }
    }

    fn json_bytes(&self) -> usize {
        self.head.len() + self.tail.len() + ",\"nodes\":[]".len()
    }
}

pub(crate) async fn get<S: Store>(tree: &Tree<S>, read: &Read) -> Result<Response, Error> {
    let mut scan = tree.scan(&read.path, 0, !read.quorum);
    let top = match read.path.is_root() {
        true => Node::implicit_directory(Path::default(), Default::default()),
        false => match scan.next().await?.filter(|node| node.path == read.path) {
            Some(node) => node,
            None => return Err(tree.not_found(&read.path, scan.header.revision).await),
        },
    };
    let mut entries = match top.is_directory {
        true => list(&tree.store, &mut scan, read).await?,
        false => Vec::new(),
    };
    // The order of the keys differs: `a-b/` is less than `a/`.
    entries.sort_by(|a, b| a.path.names().cmp(b.path.names()));
    let body = response::line(nest(Entry::new(&top, now_ms()), entries));
    Ok(response::success(
        StatusCode::OK,
        &scan.header,
        Body::Whole(body),
    ))
}

/// Collects the nodes below a directory, without hidden ones. Unless the read is recursive, these
/// are only its children.
async fn list<S: Store>(
    store: &S,
    scan: &mut Scan<'_, S>,
    read: &Read,
) -> Result<Vec<Entry>, Error> {
    let (mut entries, mut bytes, now_ms) = (Vec::new(), 0, now_ms());
    // The stack of listed directories that contain the current node.
    let mut directories = vec![read.path.clone()];
    while let Some(node) = scan.next().await? {
        if node.path.is_root() {
            continue;
        }
        while directories
            .pop_if(|last| !last.contains(&node.path))
            .is_some()
        {}
        // A node can outlive its directory for a moment, if both expire at about the same time.
        let has_parent = directories
            .last()
            .is_some_and(|last| last.is_parent_of(&node.path));
        let is_listed = has_parent && !node.path.is_hidden_from(&read.path);
        match is_listed && node.is_directory && read.recursive {
            true => directories.push(node.path.clone()),
            false => scan.skip_below(&node),
        }
        if !is_listed {
            continue;
        }
        let entry = Entry::new(&node, now_ms);
        bytes += entry.json_bytes();
        if bytes > LISTING_BYTES_MAX {
            let cause = format!("the listing exceeds {LISTING_BYTES_MAX} bytes: read a part of it");
            return Err(Error::new(ErrorCode::InvalidField, cause).at(scan.header.revision));
        }
        // The JSON is in memory twice while the entries are joined.
        store.reserve(2 * entry.json_bytes() + size_of::<Entry>() + entry.path.as_str().len())?;
        entries.push(entry);
    }
    Ok(entries)
}

/// Joins entries, each of which follows its parent or an earlier node below that.
fn nest(top: Entry, entries: Vec<Entry>) -> String {
    let mut json = format!(
        "{{\"action\":\"{}\",\"node\":{}",
        Action::Get.name(),
        top.head
    );
    json.reserve(entries.iter().map(Entry::json_bytes).sum::<usize>() + top.json_bytes());
    // The nodes that are not closed yet, and whether their lists have begun.
    let mut open = vec![(top, false)];
    let close = |json: &mut String, (entry, has_nodes): (Entry, bool)| {
        json.push_str(if has_nodes { "]" } else { "" });
        json.push_str(&entry.tail);
    };
    for entry in entries {
        while let Some(done) = open.pop_if(|(last, _)| !last.path.contains(&entry.path)) {
            close(&mut json, done);
        }
        if let Some((_, has_nodes)) = open.last_mut() {
            json.push_str(if *has_nodes { "," } else { ",\"nodes\":[" });
            *has_nodes = true;
        }
        json.push_str(&entry.head);
        open.push((entry, false));
    }
    open.into_iter()
        .rev()
        .for_each(|done| close(&mut json, done));
    json + "}"
}
