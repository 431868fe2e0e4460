//! Executes v2 writes with optimistic concurrency. A write reads the nodes that it depends on, and
//! then sends one v3 transaction that fails if any of them has changed. After such a conflict, the
//! write starts again.

use crate::grpc::status::{is_compacted, is_denial, is_out_of_space};
use crate::v2::error::{Error, ErrorCode};
use crate::v2::leases::{self, GrantedLeases};
use crate::v2::node::{Action, Lease, Node, now_ms};
use crate::v2::path::Path;
use crate::v2::plan::{REWRITTEN_NODES_MAX, TxnBuilder, written_flags};
use crate::v2::request::Write;
use crate::v2::response::{self, Body, Event, Response};
use crate::v2::store::Store;
use crate::v2::tree::{Ancestry, Tree};
use bytes::Bytes;
use holdfast_proto::etcdserverpb as pb;
use http::StatusCode;
use std::time::Duration;
use tonic::{Code, Status};

/// Of the writes that conflict, one succeeds in each round. The delays add up to about 6 s.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_DELAY_MS_MAX: u64 = 128;

/// A change of a directory's TTL reads all below it. It also rewrites the nodes that expire with
/// the directory, and no request may be longer than this.
const REWRITTEN_BYTES_MAX: usize = 8 << 20;

/// How many removed nodes are searched for leases. The leases of further ones expire by themselves.
const SEARCHED_NODES_MAX: usize = 10_000;

/// Why an attempt did not succeed.
enum AttemptError {
    /// Another write came between the read and the transaction.
    Conflict,
    /// Nothing was changed.
    Refused(Error),
    /// The transaction may have been executed, or may still be.
    Unknown(Error),
}

impl From<Error> for AttemptError {
    fn from(error: Error) -> AttemptError {
        AttemptError::Refused(error)
    }
}

impl From<Status> for AttemptError {
    fn from(status: Status) -> AttemptError {
        // The lease of a directory can expire after it was read.
        match is_compacted(&status) || status.code() == Code::NotFound {
            true => AttemptError::Conflict,
            false => AttemptError::Refused(status.into()),
        }
    }
}

/// A write that has succeeded.
struct WriteOutcome {
    header: pb::ResponseHeader,
    event: Event,
    /// The leases that have no keys any more.
    released: Vec<i64>,
}

/// A node and its surroundings at one revision.
struct NodeLookup {
    revision: i64,
    /// The key's `mod_revision`, or 0.
    key_revision: i64,
    node: Option<Node>,
    ancestry: Ancestry,
}

/// The nodes that get another lease because the TTL of a directory changes.
#[derive(Default)]
struct ReattachedNodes {
    nodes: Vec<Node>,
    /// The leases that they give up.
    released: Vec<i64>,
}

/// The state of one write that all its attempts share.
struct Writer<'a, S> {
    tree: &'a Tree<S>,
    write: &'a Write,
    /// The end of the TTL, the same for all attempts; 0 without one.
    expires_ms: i64,
    grants: GrantedLeases,
}

pub(crate) async fn execute<S: Store>(tree: &Tree<S>, write: &Write) -> Result<Response, Error> {
    let mut writer = Writer {
        tree,
        write,
        expires_ms: write.ttl_secs.map_or(0, |ttl| now_ms() + ttl * 1000),
        grants: GrantedLeases::default(),
    };
    let mut result = writer.run().await;
    let mut released: Vec<i64> = writer.grants.unused().collect();
    if let Ok(written) = &mut result {
        released.append(&mut written.released);
    }
    // The time before the revocations, so that the response has the TTL that was asked for.
    let written_ms = now_ms();
    leases::revoke(&tree.store, released).await;
    result.map(|written| respond(write, written, written_ms))
}

fn respond(
    write: &Write,
    WriteOutcome { header, event, .. }: WriteOutcome,
    now_ms: i64,
) -> Response {
    let status = match event.previous {
        None => StatusCode::CREATED,
        Some(_) => StatusCode::OK,
    };
    let json = match write.omits_nodes && !write.action.removes() {
        true => format!("{{\"action\":\"{}\"}}", write.action.name()),
        false => event.json(now_ms),
    };
    response::success(status, &header, Body::Whole(response::line(json)))
}

impl<S: Store> Writer<'_, S> {
    /// Makes attempts until one has no conflict, with a random exponential back-off.
    async fn run(&mut self) -> Result<WriteOutcome, Error> {
        for attempt in 0..ATTEMPTS_MAX {
            let result = match self.write.action.removes() {
                true => self.remove().await,
                false if self.write.in_order => self.append().await,
                false => self.put().await,
            };
            match result {
                Ok(written) => return Ok(written),
                Err(AttemptError::Unknown(error)) => return Err(error),
                Err(AttemptError::Refused(error)) => {
                    self.grants.mark_unused();
                    return Err(error);
                }
                Err(AttemptError::Conflict) => self.grants.mark_unused(),
            }
            let delay_ms =
                rand::random_range(0..2u64.saturating_pow(attempt).min(RETRY_DELAY_MS_MAX));
            tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        }
        let reason = "too many concurrent writes to the same node: try again";
        Err(Status::resource_exhausted(reason).into())
    }

    /// Reads a node and what is above it.
    async fn find(&self, path: &Path) -> Result<NodeLookup, Status> {
        let tree = self.tree;
        let paths = [Some(path.clone()), path.parent()];
        let reads: Vec<_> = paths
            .iter()
            .flatten()
            .map(|path| tree.read_request(path))
            .collect();
        let (revision, keys) = tree.first_keys(reads).await?;
        let node_at = |at: usize| tree.node(keys.get(at)?.as_ref()?);
        let ancestry = match node_at(1) {
            None => tree.ancestry(path, revision).await?,
            nearest => Ancestry {
                nearest,
                missing: Vec::new(),
            },
        };
        let node = node_at(0);
        Ok(NodeLookup {
            revision,
            key_revision: node.as_ref().map_or(0, |node| node.mod_revision),
            // A node that has outlived its directory is about to expire.
            node: node.filter(|_| ancestry.missing.is_empty()),
            ancestry,
        })
    }

    /// Makes one attempt of a PUT.
    async fn put(&mut self) -> Result<WriteOutcome, AttemptError> {
        let (write, mut plan) = (self.write, TxnBuilder::new(self.tree));
        let found = self.find(&write.path).await?;
        let mut node = self
            .new_node(&found)
            .map_err(|error| error.at(found.revision))?;
        // A plain set does not depend on the old value, so it only requires that the node is still
        // a file. All other writes require the node to be unchanged.
        let is_blind = write.action == Action::Set && !write.refresh;
        match &found.node {
            Some(old) if is_blind && !old.is_plain => plan.require_file(&write.path),
            _ => plan.require_revision(&write.path, found.key_revision),
        }
        let inherited = create_ancestors(&mut plan, &found.ancestry);
        node.lease = self
            .grants
            .lease_for(&self.tree.store, &node, inherited)
            .await?;
        // If a directory gets another lease, so do the nodes that expire with it.
        let mut moved = ReattachedNodes::default();
        if let Some(old) = &found.node
            && old.is_directory
            && old.lease.id != node.lease.id
        {
            moved = self
                .reattach_contents(&mut plan, &node, found.revision)
                .await?;
        }
        plan.put(&node, found.node.is_some());
        let txn_response = committed(self.tree.store.txn(plan.txn).await)?;
        let mut written = self.written_by_put(&txn_response, node);
        written.released.append(&mut moved.released);
        // A node that was deleted meanwhile was not rewritten, so its new lease has no key.
        for (node, is_written) in moved.nodes.iter().zip(written_flags(&txn_response)) {
            written
                .released
                .extend(node.own_lease().filter(|_| !is_written));
        }
        Ok(written)
    }

    /// The node that a PUT writes, without its lease.
    fn new_node(&self, found: &NodeLookup) -> Result<Node, Error> {
        let write = self.write;
        let fail = |code| Err(Error::new(code, write.path.as_str()));
        if write.path.is_root() {
            return Err(Error::new(ErrorCode::RootReadOnly, "/"));
        }
        found.ancestry.check()?;
        let mut node = self.requested_node(write.path.clone());
        let Some(old) = &found.node else {
            return match matches!(write.action, Action::Set | Action::Create) && !write.refresh {
                true => Ok(node),
                false => Err(found.ancestry.not_found(&write.path)),
            };
        };
        match write.action {
            Action::Create => return fail(ErrorCode::NodeExists),
            Action::Update if old.is_directory && write.value.is_empty() => {
                node.modified_index = old.modified_index;
            }
            _ if old.is_directory => return fail(ErrorCode::NotFile),
            Action::CompareAndSwap => compare(write, old)?,
            _ => {}
        }
        // A set replaces the node, the others change it.
        if write.action != Action::Set {
            node.created_index = old.created_index;
            node.is_directory = old.is_directory;
            node.value = write.value.clone();
        }
        if write.refresh && !node.is_directory {
            node.value = old.value.clone();
        }
        Ok(node)
    }

    fn requested_node(&self, path: Path) -> Node {
        let write = self.write;
        Node {
            path,
            is_directory: write.directory,
            value: match write.directory {
                true => Bytes::new(),
                false => write.value.clone(),
            },
            action: (!write.refresh).then_some(write.action),
            expires_ms: self.expires_ms,
            ..Node::default()
        }
    }

    /// Attaches the nodes below a directory to the leases that follow from its new one.
    async fn reattach_contents(
        &mut self,
        plan: &mut TxnBuilder<'_, S>,
        directory: &Node,
        revision: i64,
    ) -> Result<ReattachedNodes, AttemptError> {
        let nodes = self.contents(&directory.path, revision).await?;
        let mut moved = ReattachedNodes::default();
        // The stack of the current node's ancestors, each with the lease that its children inherit.
        let mut above = vec![(directory.path.clone(), directory.lease_for_children())];
        for mut node in nodes {
            while above
                .pop_if(|(last, _)| !last.contains(&node.path))
                .is_some()
            {}
            let inherited = above.last().map_or(Lease::default(), |(_, lease)| *lease);
            let lease = self
                .grants
                .lease_for(&self.tree.store, &node, inherited)
                .await?;
            let (old_id, own) = (node.lease.id, node.own_lease());
            (node.lease, node.action) = (lease, None);
            above.push((node.path.clone(), node.lease_for_children()));
            if lease.id != old_id {
                moved.released.extend(own);
                moved.nodes.push(node);
            }
        }
        plan.require_no_write_below(&directory.path, revision);
        plan.put_each_if_unchanged(&moved.nodes);
        Ok(moved)
    }

    /// All nodes below a directory, if one transaction can rewrite them.
    async fn contents(&self, path: &Path, revision: i64) -> Result<Vec<Node>, AttemptError> {
        let (mut nodes, mut bytes) = (Vec::new(), 0);
        let mut scan = self.tree.scan(path, revision, true);
        while let Some(node) = scan.next().await? {
            if node.path == *path {
                continue;
            }
            bytes += node.path.as_str().len() + node.value.len();
            if nodes.len() == REWRITTEN_NODES_MAX || bytes > REWRITTEN_BYTES_MAX {
                let cause = format!(
                    "cannot change the TTL of a directory with more than {REWRITTEN_NODES_MAX} \
                     nodes, or with more data than fits into a request"
                );
                return Err(Error::new(ErrorCode::InvalidField, cause)
                    .at(revision)
                    .into());
            }
            nodes.push(node);
        }
        self.tree.store.reserve(bytes)?;
        Ok(nodes)
    }

    /// POST. The name is the next revision. The directory is rewritten, so that a slower POST with
    /// a lower name conflicts: names rise in the order of creation, as queues and locks expect.
    async fn append(&mut self) -> Result<WriteOutcome, AttemptError> {
        let (path, mut plan) = (&self.write.path, TxnBuilder::new(self.tree));
        let found = self.find(path).await?;
        let fail = |error: Error| AttemptError::Refused(error.at(found.revision));
        found.ancestry.check().map_err(fail)?;
        let inherited = create_ancestors(&mut plan, &found.ancestry);
        let directory = match found.node.filter(|_| !path.is_root()) {
            Some(node) if node.is_directory => Node {
                action: None,
                ..node
            },
            Some(_) => return Err(fail(Error::new(ErrorCode::NotDirectory, path.as_str()))),
            None => Node::implicit_directory(path.clone(), inherited),
        };
        let mut node = self.requested_node(path.child(&format!("{:020}", found.revision + 1))?);
        let taken = self.tree.read_request_at(&node.path, found.revision);
        if !self.tree.store.range(taken).await?.kvs.is_empty() {
            return Err(fail(Error::new(ErrorCode::NodeExists, node.path.as_str())));
        }
        let inherited = directory.lease_for_children();
        node.lease = self
            .grants
            .lease_for(&self.tree.store, &node, inherited)
            .await?;
        plan.require_revision(path, found.key_revision);
        plan.require_revision(&node.path, 0);
        plan.put(&directory, false);
        plan.put(&node, false);
        let txn_response = committed(self.tree.store.txn(plan.txn).await)?;
        Ok(self.written_by_put(&txn_response, node))
    }

    /// The result of a transaction whose last operation has put `node`.
    fn written_by_put(&self, txn_response: &pb::TxnResponse, node: Node) -> WriteOutcome {
        let previous = match txn_response
            .responses
            .last()
            .and_then(|op| op.response.as_ref())
        {
            Some(pb::response_op::Response::ResponsePut(put)) => put.prev_kv.as_ref(),
            _ => None,
        };
        self.written(
            txn_response,
            node,
            previous.and_then(|stored| self.tree.node(stored)),
        )
    }

    fn written(
        &self,
        txn_response: &pb::TxnResponse,
        node: Node,
        previous: Option<Node>,
    ) -> WriteOutcome {
        let header = txn_response.header.unwrap_or_default();
        WriteOutcome {
            header,
            released: previous.iter().filter_map(Node::own_lease).collect(),
            event: Event {
                action: self.write.action,
                revision: header.revision,
                node,
                previous,
            },
        }
    }

    /// Makes one attempt of a DELETE.
    async fn remove(&self) -> Result<WriteOutcome, AttemptError> {
        let (tree, write) = (self.tree, self.write);
        let node = self.find_removable().await?;
        let plan = |marker: Option<&Node>| {
            let mut plan = TxnBuilder::new(tree);
            match node.is_directory {
                true => plan.require_directory(&node),
                false => plan.require_revision(&node.path, node.mod_revision),
            }
            if node.is_directory && !write.recursive {
                plan.require_no_write_below(&node.path, 0);
            }
            match marker {
                Some(marker) => plan.mark_and_delete(marker),
                None => plan.delete(&node.path),
            }
            plan.txn
        };
        // A *marker* is a value that is put just before the delete, to tell waiting clients the
        // action. Without one, they see `expire` if the node has a lease, or else `delete`.
        let marker = (node.lease.id != 0 || write.action != Action::Delete).then(|| Node {
            path: node.path.clone(),
            action: Some(write.action),
            ..Node::default()
        });
        let mut txn_response = tree.store.txn(plan(marker.as_ref())).await;
        // A full store refuses the put of the marker, but must still accept the delete.
        if marker.is_some() && txn_response.as_ref().is_err_and(is_out_of_space) {
            txn_response = tree.store.txn(plan(None)).await;
        }
        let mut written = self.written(&committed(txn_response)?, node.clone(), Some(node.clone()));
        if node.is_directory && write.recursive {
            let below = self.leases_below(&node.path, written.header.revision - 1);
            written.released.extend(below.await);
        }
        Ok(written)
    }

    /// Reads the node of a DELETE, and checks the request's conditions.
    async fn find_removable(&self) -> Result<Node, AttemptError> {
        let (tree, write, path) = (self.tree, self.write, &self.write.path);
        let mut reads = vec![tree.read_request(path)];
        if write.directory && !write.recursive {
            reads.push(pb::RangeRequest {
                key: tree.below(path),
                range_end: tree.end(path),
                limit: 1,
                keys_only: true,
                ..pb::RangeRequest::default()
            });
        }
        let (revision, keys) = tree.first_keys(reads).await?;
        let fail = |code, cause: &str| Err(Error::new(code, cause).at(revision).into());
        let compares = write.action == Action::CompareAndDelete;
        let node = match keys.first().and_then(|stored| tree.node(stored.as_ref()?)) {
            _ if path.is_root() && compares => return fail(ErrorCode::NotFile, ""),
            _ if path.is_root() => return fail(ErrorCode::RootReadOnly, "/"),
            Some(node) => node,
            None => return Err(tree.not_found(path, revision).await.into()),
        };
        if node.is_directory && (compares || !write.directory && !write.recursive) {
            return fail(ErrorCode::NotFile, path.as_str());
        }
        if node.is_directory && keys.get(1).is_some_and(Option::is_some) {
            return fail(ErrorCode::DirectoryNotEmpty, path.as_str());
        }
        compare(write, &node).map_err(|error| error.at(revision))?;
        Ok(node)
    }

    /// The leases that the nodes below a directory owned at `revision`, as far as they can be read.
    async fn leases_below(&self, path: &Path, revision: i64) -> Vec<i64> {
        let mut scan = self.tree.scan(path, revision, true);
        let mut leases = Vec::new();
        for _ in 0..SEARCHED_NODES_MAX {
            let Ok(Some(node)) = scan.next().await else {
                break;
            };
            leases.extend(node.own_lease().filter(|_| node.path != *path));
        }
        leases
    }
}

/// Creates the missing ancestors. Returns the lease of the last one.
fn create_ancestors<S: Store>(plan: &mut TxnBuilder<'_, S>, ancestry: &Ancestry) -> Lease {
    let mut lease = Lease::default();
    if let Some(nearest) = &ancestry.nearest {
        plan.require_directory(nearest);
        lease = nearest.lease_for_children();
    }
    for path in &ancestry.missing {
        plan.require_revision(path, 0);
        plan.put(&Node::implicit_directory(path.clone(), lease), false);
    }
    lease
}

/// Checks `prevValue` and `prevIndex`.
fn compare(write: &Write, node: &Node) -> Result<(), Error> {
    let mut differences = Vec::new();
    if !write.prev_value.is_empty() && write.prev_value != node.value {
        let [given, found] = [&write.prev_value, &node.value].map(|v| String::from_utf8_lossy(v));
        differences.push(format!("[{given} != {found}]"));
    }
    if write.prev_index != 0 && write.prev_index != node.modified_index as u64 {
        differences.push(format!("[{} != {}]", write.prev_index, node.modified_index));
    }
    match differences.is_empty() {
        true => Ok(()),
        false => Err(Error::new(ErrorCode::CompareFailed, differences.join(" "))),
    }
}

/// The response of a transaction whose compares have held.
fn committed(
    txn_response: Result<pb::TxnResponse, Status>,
) -> Result<pb::TxnResponse, AttemptError> {
    use Code::{InvalidArgument, NotFound, ResourceExhausted};
    match txn_response {
        Ok(txn_response) if txn_response.succeeded => Ok(txn_response),
        Ok(_) => Err(AttemptError::Conflict),
        Err(status) if is_denial(&status) => Err(status.into()),
        Err(status) => Err(match status.code() {
            InvalidArgument | NotFound | ResourceExhausted => status.into(),
            _ => AttemptError::Unknown(status.into()),
        }),
    }
}
