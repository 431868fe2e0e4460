//! The tree of nodes in the v3 store.
//!
//! The node `/a/b` is the key `<prefix>/a/b/`. So a node and all below it are one range of keys,
//! for reads, deletes, watches and permissions, and a directory precedes its contents.

use crate::v2::error::{Error, ErrorCode};
use crate::v2::node::Node;
use crate::v2::path::Path;
use crate::v2::store::Store;
use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use holdfast_proto::mvccpb::KeyValue;
use pb::request_op::Request;
use pb::response_op::Response;
use tonic::{Code, Status};

/// Keys of a scan's first page, before the size of its values is known.
const FIRST_PAGE_KEYS: usize = 128;
/// The size of later pages. The store counts the remaining keys for each, so they should be few.
const PAGE_BYTES: usize = 1 << 20;
const PAGE_KEYS_MAX: usize = 8192;

/// The nodes under one prefix of a store.
pub(crate) struct Tree<S> {
    pub(crate) store: S,
    prefix: String,
}

/// What is above a node.
pub(crate) struct Ancestry {
    /// The nearest ancestor that exists; `None` for the root.
    pub(crate) nearest: Option<Node>,
    /// The ancestors below that one, from the top down.
    pub(crate) missing: Vec<Path>,
}

impl Ancestry {
    /// Fails if the node would be below a file.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.nearest.as_ref().filter(|node| !node.is_directory) {
            Some(file) => Err(Error::new(ErrorCode::NotDirectory, file.path.as_str())),
            None => Ok(()),
        }
    }

    /// The error for a missing node. As in etcd, it names the first missing level.
    pub(crate) fn not_found(&self, path: &Path) -> Error {
        let first = self.missing.first().unwrap_or(path);
        let not_found = || Error::new(ErrorCode::KeyNotFound, first.as_str());
        self.check().err().unwrap_or_else(not_found)
    }
}

impl<S: Store> Tree<S> {
    pub(crate) fn new(store: S, prefix: &str) -> Self {
        let prefix = prefix.trim_end_matches('/').to_owned();
        Tree { store, prefix }
    }

    fn key_with(&self, path: &Path, suffix: &str) -> Bytes {
        [&self.prefix, path.as_str(), suffix].concat().into()
    }

    pub(crate) fn key(&self, path: &Path) -> Bytes {
        self.key_with(path, "/")
    }

    /// The start of the range of all nodes below `path`.
    pub(crate) fn below(&self, path: &Path) -> Bytes {
        self.key_with(path, "/\0")
    }

    /// The end of that range: `0` follows the slash.
    pub(crate) fn end(&self, path: &Path) -> Bytes {
        self.key_with(path, "0")
    }

    /// `None` for keys that only v3 clients write.
    pub(crate) fn node(&self, stored: &KeyValue) -> Option<Node> {
        let path = Path::from_key(stored.key.strip_prefix(self.prefix.as_bytes())?)?;
        Some(Node::decode(path, stored))
    }

    /// A linearizable read of one node.
    pub(crate) fn read_request(&self, path: &Path) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key(path),
            ..pb::RangeRequest::default()
        }
    }

    /// A read of one node at a revision that this member has applied.
    pub(crate) fn read_request_at(&self, path: &Path, revision: i64) -> pb::RangeRequest {
        pb::RangeRequest {
            revision,
            serializable: true,
            ..self.read_request(path)
        }
    }

    /// Reads several ranges at one revision. Returns that and the first key of each range.
    pub(crate) async fn first_keys(
        &self,
        ranges: impl IntoIterator<Item = pb::RangeRequest>,
    ) -> Result<(i64, Vec<Option<KeyValue>>), Status> {
        let ranges = ranges.into_iter().map(Request::RequestRange);
        let txn = pb::TxnRequest {
            success: ranges.map(operation).collect(),
            ..pb::TxnRequest::default()
        };
        let txn_response = self.store.txn(txn).await?;
        let keys = txn_response
            .responses
            .into_iter()
            .map(|op| match op.response {
                Some(Response::ResponseRange(range)) => range.kvs.into_iter().next(),
                _ => None,
            });
        Ok((
            txn_response.header.unwrap_or_default().revision,
            keys.collect(),
        ))
    }

    /// Reads upwards, one level at a time: the caller may have no permission for higher ones.
    pub(crate) async fn ancestry(&self, path: &Path, revision: i64) -> Result<Ancestry, Status> {
        let (mut nearest, mut missing) = (None, Vec::new());
        let mut next = path.parent();
        while let Some(path) = next {
            let found = self
                .store
                .range(self.read_request_at(&path, revision))
                .await?;
            if let Some(stored) = found.kvs.first() {
                nearest = Some(Node::decode(path, stored));
                break;
            }
            next = path.parent();
            missing.insert(0, path);
        }
        Ok(Ancestry { nearest, missing })
    }

    /// The error for a node that is missing at `revision`.
    pub(crate) async fn not_found(&self, path: &Path, revision: i64) -> Error {
        let error = match self.ancestry(path, revision).await {
            Ok(ancestry) => ancestry.not_found(path),
            // The ancestors only add detail.
            Err(_) => Error::new(ErrorCode::KeyNotFound, path.as_str()),
        };
        error.at(revision)
    }

    /// Reads a node and all below it, at `revision` or, if that is 0, at the current one.
    pub(crate) fn scan(&self, path: &Path, revision: i64, serializable: bool) -> Scan<'_, S> {
        Scan {
            tree: self,
            request: pb::RangeRequest {
                range_end: self.end(path),
                limit: FIRST_PAGE_KEYS as i64,
                revision,
                serializable,
                ..self.read_request(path)
            },
            page: Vec::new().into_iter(),
            has_more: true,
            header: pb::ResponseHeader::default(),
        }
    }
}

pub(crate) fn operation(request: Request) -> pb::RequestOp {
    pb::RequestOp {
        request: Some(request),
    }
}

/// Reads nodes in pages, all at one revision. Directories precede their contents.
pub(crate) struct Scan<'a, S> {
    tree: &'a Tree<S>,
    /// The request for the next page. Its key is the first one that may still be returned.
    request: pb::RangeRequest,
    page: std::vec::IntoIter<KeyValue>,
    has_more: bool,
    /// The header of the first page.
    pub(crate) header: pb::ResponseHeader,
}

impl<S: Store> Scan<'_, S> {
    pub(crate) async fn next(&mut self) -> Result<Option<Node>, Status> {
        loop {
            for stored in self.page.by_ref() {
                // The key is in a subtree that `skip_below` has excluded.
                if stored.key < self.request.key {
                    // Large pages would be read for nothing.
                    self.request.limit = self.request.limit.min(FIRST_PAGE_KEYS as i64);
                    continue;
                }
                self.request.key = [&stored.key[..], b"\0"].concat().into();
                if let Some(node) = self.tree.node(&stored) {
                    return Ok(Some(node));
                }
            }
            if !self.has_more || self.request.key >= self.request.range_end {
                return Ok(None);
            }
            self.read_page().await?;
        }
    }

    /// Omits all that is below the node that was returned last.
    pub(crate) fn skip_below(&mut self, node: &Node) {
        self.request.key = self.tree.end(&node.path);
    }

    async fn read_page(&mut self) -> Result<(), Status> {
        if self.header.revision != 0 {
            // The store may answer without waiting, and other clients share the thread.
            tokio::task::yield_now().await;
        }
        let page = loop {
            match self.tree.store.range(self.request.clone()).await {
                // The values may be too large for so many keys.
                Err(status)
                    if status.code() == Code::ResourceExhausted && self.request.limit > 1 =>
                {
                    self.request.limit = (self.request.limit / 16).max(1);
                }
                page => break page?,
            }
        };
        if self.header.revision == 0 {
            self.header = page.header.unwrap_or_default();
        }
        if self.request.revision == 0 {
            self.request.revision = self.header.revision;
        }
        // Size the next page by the average size of the keys and values in this one.
        let sizes = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
        let keys = page.kvs.len() * PAGE_BYTES / sizes.sum::<usize>().max(1);
        self.request.limit = keys.clamp(1, PAGE_KEYS_MAX) as i64;
        self.request.serializable = true;
        self.has_more = page.more && !page.kvs.is_empty();
        self.page = page.kvs.into_iter();
        Ok(())
    }
}
