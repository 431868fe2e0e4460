//! make-mirror: copies the keys of a prefix, and then follows their changes.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use holdfast_proto::{
    etcdserverpb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
        WatchCreateRequest, request_op::Request,
    },
    mvccpb::{Event, KeyValue, event::EventType},
};
use tokio::time::sleep;
use tonic::Status;

use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    cli::MirrorArgs,
    connect::{Client, Link},
    failover::{Failover, RETRY_DELAY},
    go_syntax::quote,
    key_range::prefix_range,
    output,
};

const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// Keys in one read of the first copy.
const PAGE_KEYS: i64 = 256;
/// A transaction gets no further change beyond this size. Servers accept 1.5 MiB by default.
const MAX_TXN_BYTES: usize = 1 << 20;
const MAX_SHOWN_KEY_BYTES: usize = 256;
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

pub(super) async fn run(context: &Context<'_>, args: &MirrorArgs) -> Result<(), Failure> {
    let prefix = args.prefix.as_str();
    let new_prefix = match (args.dest_prefix.as_str(), args.no_dest_prefix) {
        ("", false) => prefix,
        ("", true) => "",
        (new_prefix, false) => new_prefix,
        (_, true) => {
            return bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            );
        }
    };
    let Ok(max_changes @ 1..) = usize::try_from(args.max_txn_ops) else {
        return bad_arguments("--max-txn-ops must be at least 1");
    };
    if args.dest_cert.is_empty() != args.dest_key.is_empty() {
        return bad_arguments("--dest-cert and --dest-key must be given together");
    }
    let globals = context.client.globals().for_mirror(args)?;
    let client = Client::new(&globals)?;
    let total = Cell::new(0);
    let mut mirror = Mirror {
        destination: Failover::connect(&client).await.map_err(at_destination)?,
        source: Failover::connect(&context.client).await?,
        prefix: prefix.as_bytes(),
        new_prefix: new_prefix.as_bytes(),
        max_changes,
        changes: Vec::new(),
        bytes: 0,
        total: &total,
    };
    let overlaps = prefix.starts_with(new_prefix) || new_prefix.starts_with(prefix);
    if overlaps && !args.allow_same_cluster && mirror.has_one_key_space().await? {
        return bad_arguments(
            "source and destination have the same cluster ID and revision, and the prefixes \
             overlap: the mirror would overwrite its source. Check --endpoints and the \
             destination. If they are different clusters or tenants, give --allow-same-cluster",
        );
    }
    tokio::select! {
        outcome = mirror.run(args.rev) => outcome,
        outcome = report(&total) => outcome,
    }
}

async fn report(total: &Cell<usize>) -> Result<(), Failure> {
    loop {
        sleep(REPORT_INTERVAL).await;
        output::write_stdout(format!("{}\n", total.get()).as_bytes())?;
    }
}

fn at_destination(failure: Failure) -> Failure {
    failure.map_text(|text| format!("destination: {text}"))
}

/// The header of a linearizable read. An empty transaction needs no permission for any key.
async fn header(side: &mut Failover) -> Result<ResponseHeader, Failure> {
    let read = |link: Link| async move { link.kv().txn(TxnRequest::default()).await };
    let response = side.repeat(read).await?.into_inner();
    Ok(response.header.unwrap_or_default())
}

struct Mirror<'a> {
    source: Failover,
    destination: Failover,
    prefix: &'a [u8],
    new_prefix: &'a [u8],
    max_changes: usize,
    /// The next transaction: keys with their values, or with `None` if they are deleted.
    changes: Vec<(Bytes, Option<Bytes>)>,
    bytes: usize,
    /// The number of changes written so far.
    total: &'a Cell<usize>,
}

impl Mirror<'_> {
    /// Whether both sides appear to be one key space. The cluster ID alone does not show that:
    /// tenants share it, and so do clusters with default settings.
    async fn has_one_key_space(&mut self) -> Result<bool, Failure> {
        let before = header(&mut self.source).await?;
        let other = header(&mut self.destination)
            .await
            .map_err(at_destination)?;
        let after = header(&mut self.source).await?;
        Ok(other.cluster_id == before.cluster_id
            && (before.revision..=after.revision).contains(&other.revision))
    }

    /// Follows the changes from `first_revision` on. Without such a revision, it first copies all
    /// keys.
    async fn run(&mut self, first_revision: i64) -> Result<(), Failure> {
        let mut next = match first_revision {
            ..=1 => self.copy().await?.saturating_add(1),
            revision => revision,
        };
        let (key, range_end) = prefix_range(self.prefix);
        loop {
            let create = WatchCreateRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                start_revision: next,
                ..WatchCreateRequest::default()
            };
            let mut responses = self.source.watch(&create).await?;
            while let Ok(Some(response)) = responses.message().await {
                if response.compact_revision != 0 {
                    return Err(Failure::new(Exit::Error, COMPACTED));
                }
                let revision_of = |event: &Event| event.kv.as_ref().map(|pair| pair.mod_revision);
                for events in (response.events).chunk_by(|a, b| revision_of(a) == revision_of(b)) {
                    self.apply(events).await.map_err(|failure| {
                        failure.map_text(|text| format!("{text}; continue with --rev {next}"))
                    })?;
                    let applied = events.first().and_then(revision_of);
                    next = applied.map_or(next, |revision| revision.saturating_add(1));
                }
                if response.canceled {
                    break;
                }
            }
            self.source.disconnect();
            sleep(RETRY_DELAY).await;
        }
    }

    /// Copies the keys as they are at one revision, and returns it.
    async fn copy(&mut self) -> Result<i64, Failure> {
        let (key, range_end) = prefix_range(self.prefix);
        let mut request = RangeRequest {
            key,
            range_end,
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        loop {
            let read = |link: Link| {
                let request = request.clone();
                async move { link.kv().range(request).await }
            };
            let page = self.source.repeat(read).await?.into_inner();
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            for pair in &page.kvs {
                self.add(pair, true).await?;
            }
            self.commit().await?;
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(request.revision),
            }
        }
    }

    /// Writes the events of one revision, in one transaction if they fit.
    async fn apply(&mut self, events: &[Event]) -> Result<(), Failure> {
        for event in events {
            if let Some(pair) = &event.kv {
                self.add(pair, event.r#type() == EventType::Put).await?;
            }
        }
        self.commit().await
    }

    /// Adds a change to the next transaction. If it does not fit, that transaction is sent first.
    async fn add(&mut self, pair: &KeyValue, is_put: bool) -> Result<(), Failure> {
        // A source must not be able to write outside of the prefix.
        let Some(rest) = pair.key.strip_prefix(self.prefix) else {
            let text = "the source has sent a key that does not begin with --prefix";
            return Err(Failure::new(Exit::Error, text));
        };
        let key = Bytes::from([self.new_prefix, rest].concat());
        if key.is_empty() {
            let key = shown(&pair.key);
            let text = format!("warning: skipping key {key}: it is empty without the prefix\n");
            output::write_stderr(text.as_bytes());
            return Ok(());
        }
        let bytes = key.len() + pair.value.len();
        if self.changes.len() >= self.max_changes
            || self.bytes + bytes > MAX_TXN_BYTES
            // A transaction may change a key only once.
            || self.changes.iter().any(|(other, _)| *other == key)
        {
            self.commit().await?;
        }
        self.bytes += bytes;
        self.changes.push((key, is_put.then(|| pair.value.clone())));
        Ok(())
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let keys = match self.changes.as_slice() {
            [] => return Ok(()),
            [(key, _)] => format!("key {}", shown(key)),
            [(key, _), more @ ..] => format!("key {} and {} more", shown(key), more.len()),
        };
        self.bytes = 0;
        let requests: Vec<Request> = self.changes.drain(..).map(operation).collect();
        // A write with an unknown outcome may still be executed, and then undo later ones.
        let written = self.destination.at_most_once(|link| write(link, &requests));
        written.await.map_err(|failure| {
            failure.map_text(|text| format!("cannot write {keys} to the destination: {text}"))
        })?;
        self.total.set(self.total.get() + requests.len());
        Ok(())
    }
}

/// A key for a message.
fn shown(key: &[u8]) -> String {
    match key.split_at_checked(MAX_SHOWN_KEY_BYTES) {
        Some((start, [_, ..])) => format!("{}...", quote(start)),
        _ => quote(key),
    }
}

async fn write(link: Link, requests: &[Request]) -> Result<(), Status> {
    let mut kv = link.kv();
    match requests {
        // The largest value that the source accepts does not fit into a transaction.
        [Request::RequestPut(put)] => kv.put(put.clone()).await.map(drop),
        [Request::RequestDeleteRange(delete)] => kv.delete_range(delete.clone()).await.map(drop),
        _ => {
            let requests = requests.iter().cloned().map(Some);
            let request = TxnRequest {
                success: requests.map(|request| RequestOp { request }).collect(),
                ..TxnRequest::default()
            };
            kv.txn(request).await.map(drop)
        }
    }
}

fn operation((key, value): (Bytes, Option<Bytes>)) -> Request {
    match value {
        Some(value) => Request::RequestPut(PutRequest {
            key,
            value,
            ..PutRequest::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest {
            key,
            ..DeleteRangeRequest::default()
        }),
    }
}
