//! Compares source and target, key by key.

use std::collections::HashMap;

use bytes::Bytes;
use holdfast_proto::{etcdserverpb::RangeRequest, mvccpb::KeyValue};
use tonic::Code;

use super::{
    failed,
    keys::KeyMap,
    side::{ImportClient, migration_request},
    unrecoverable_error,
};
use crate::{Failure, go_syntax::quote};

/// The intended size of a page. etcd counts all remaining keys of the range for each page, so small
/// pages are slow.
const PAGE_BYTES: usize = 8 << 20;
const FIRST_PAGE_KEYS: i64 = 32;
const PAGE_KEYS_MAX: i64 = 16_384;

#[derive(Default)]
pub(super) struct Comparison {
    pub(super) keys: usize,
    /// The id of the lease of each key in the target that has one.
    pub(super) leases: HashMap<Bytes, i64>,
}

/// Fails unless both sides have the same keys at `revision`, with equal values, revisions, versions
/// and leases.
pub(super) async fn compare(
    (source, target): (&ImportClient<'_>, &ImportClient<'_>),
    map: &KeyMap,
    revision: i64,
) -> Result<Comparison, Failure> {
    let (mut source_start, source_end) = map.source_range();
    let (mut target_start, target_end) = KeyMap::default().source_range();
    let (mut compared, mut limit) = (Comparison::default(), FIRST_PAGE_KEYS);
    loop {
        let pages = tokio::try_join!(
            page(source, (&source_start, &source_end), revision, limit),
            page(target, (&target_start, &target_end), revision, limit),
        )?;
        let (Some(expected), Some(found)) = pages else {
            limit = (limit / 4).max(1);
            continue;
        };
        check_equal(&expected, &found, map, revision)?;
        let (Some(source_last), Some(target_last)) = (expected.last(), found.last()) else {
            return Ok(compared);
        };
        let after = |last: &KeyValue| Bytes::from([&last.key[..], &[0]].concat());
        (source_start, target_start) = (after(source_last), after(target_last));
        compared.keys += found.len();
        // The keys are copied, because a slice would keep the whole page in memory.
        let leased = found.iter().filter(|kv| kv.lease != 0);
        let leased = leased.map(|kv| (Bytes::copy_from_slice(&kv.key), kv.lease));
        compared.leases.extend(leased);
        // Size the next page for `PAGE_BYTES`, but let it grow at most fourfold.
        let bytes: usize = found.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let fitting = (PAGE_BYTES * found.len() / bytes.max(1)) as i64;
        limit = fitting.clamp(1, PAGE_KEYS_MAX.min(4 * limit));
    }
}

/// Reads up to `limit` keys at `revision`. Returns `None` if the response would be too large.
async fn page(
    side: &ImportClient<'_>,
    (key, range_end): (&Bytes, &Bytes),
    revision: i64,
    limit: i64,
) -> Result<Option<Vec<KeyValue>>, Failure> {
    let request = RangeRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        revision,
        limit,
        ..RangeRequest::default()
    };
    let request = &request;
    let read = side
        .try_call(|link| async move { link.kv().range(migration_request(request.clone())).await });
    match read.await? {
        Ok(response) => Ok(Some(response.kvs)),
        Err(status) if status.code() == Code::ResourceExhausted && limit > 1 => Ok(None),
        Err(status) if status.code() == Code::OutOfRange => Err(failed(format!(
            "{}, during the comparison. Run the same command again",
            side.refused(&status)
        ))),
        Err(status) => Err(side.refused(&status)),
    }
}

fn check_equal(
    expected: &[KeyValue],
    found: &[KeyValue],
    map: &KeyMap,
    revision: i64,
) -> Result<(), Failure> {
    for at in 0..expected.len().max(found.len()) {
        let expected = expected.get(at).map(|kv| KeyValue {
            key: map.target_key(&kv.key).unwrap_or_default(),
            ..kv.clone()
        });
        if expected.as_ref() != found.get(at) {
            let keys = expected.iter().chain(found.get(at)).map(|kv| &kv.key[..]);
            let key = quote(keys.min().unwrap_or_default());
            return Err(unrecoverable_error(&format!(
                "source and target differ at revision {revision}, first in key {key}"
            )));
        }
    }
    Ok(())
}
