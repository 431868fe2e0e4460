//! A program with large ranges, transactions, keys and leases.

use super::{
    interpreter::{Mismatch, run},
    program::{LEASES, RELATIVE_BASE, Step},
};
use holdfast_harness::{
    Server, ServerOptions, reference_etcd, watch_key, watch_prefix,
    wire::{
        CompareOperand, IntoOp, always, b, cmp, del_range, get, in_groups, numbered, put,
        put_leased, range, txn,
    },
};
use holdfast_proto::etcdserverpb::{
    self as pb,
    compare::CompareResult,
    range_request::{SortOrder, SortTarget},
};

const KEYS_PER_TXN: usize = 4_096;
const KEYS: usize = 7 * KEYS_PER_TXN;

/// Writes keys that begin with `k`. All values differ, because etcd's sort is not stable.
fn fill(lease: i64) -> Vec<Step> {
    let write = |number: usize| put_leased(&numbered("k", number), &number.to_string(), lease);
    let step = |first: usize| Step::Txn(in_groups((first..first + KEYS_PER_TXN).map(write)));
    (0..KEYS).step_by(KEYS_PER_TXN).map(step).collect()
}

fn delete_all() -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        prev_kv: true,
        ..del_range("k", "l")
    }
}

/// Compares the history, and watches from the last revision on. With `prev_kv`, the events of
/// such a revision would take too long in etcd 3.4.
fn watch_last_revision() -> Vec<Step> {
    let request = pb::WatchCreateRequest {
        start_revision: RELATIVE_BASE,
        ..watch_prefix("k")
    };
    vec![Step::HashKv, Step::Watch(request)]
}

fn ranges_and_transactions() -> Vec<Step> {
    let (all, write) = (range("k", "l"), put("m", "").op());
    let by_value = pb::RangeRequest {
        limit: 100,
        sort_order: SortOrder::Descend.into(),
        sort_target: SortTarget::Value.into(),
        ..all.clone()
    };
    let none_is = |value: &str| pb::Compare {
        range_end: b("l"),
        ..cmp(
            "k",
            CompareResult::NotEqual,
            CompareOperand::Value(b(value)),
        )
    };
    // A transaction whose reads are guarded by a comparison: no key has `value`.
    let guarded = |value: &str| {
        let success = vec![write.clone(), all.clone().op(), by_value.clone().op()];
        Step::Txn(txn(vec![none_is(value)], success, vec![write.clone()]))
    };
    let old_reads = (0..200).map(|first| {
        let some = range(&numbered("k", first), &numbered("k", first + 10));
        pb::RangeRequest {
            revision: RELATIVE_BASE - 3,
            ..some
        }
        .op()
    });
    vec![
        Step::Range(all.clone()),
        Step::RangeStream(all.clone()),
        Step::Range(by_value.clone()),
        guarded("absent"),
        guarded(&(KEYS - 1).to_string()),
        Step::Txn(in_groups(old_reads.chain([write.clone()]))),
        Step::Delete(delete_all()),
        Step::Range(pb::RangeRequest {
            revision: RELATIVE_BASE - 1,
            ..all.clone()
        }),
    ]
}

fn long_keys_and_values() -> Vec<Step> {
    let keys = [1_025, 5_000, 70_000, 400_000].map(|bytes| "k".repeat(bytes));
    let mut steps = vec![Step::Watch(watch_key(&keys[2]))];
    for key in &keys {
        steps.extend([Step::Put(put(key, "v")), Step::Range(get(key))]);
    }
    steps.push(Step::Txn(always(vec![
        range("k", "l").op(),
        delete_all().op(),
    ])));

    let (keys, value) = (["v1", "v2", "v3", "v4"], "v".repeat(1_000_000));
    steps.extend(keys.map(|key| Step::Put(put(key, &value))));
    let are_set = pb::Compare {
        range_end: b("w"),
        ..cmp("v", CompareResult::Greater, CompareOperand::Value(b("v")))
    };
    let keep = keys.map(|key| {
        pb::PutRequest {
            ignore_value: true,
            ..put(key, "")
        }
        .op()
    });
    steps.push(Step::Txn(txn(vec![are_set; 8], keep.to_vec(), vec![])));
    steps
}

/// Shows only the surroundings of the first difference, because responses have megabytes.
fn describe(Mismatch { step, ours, theirs }: &Mismatch) -> String {
    let pairs = ours.chars().zip(theirs.chars());
    let start = pairs
        .take_while(|(a, b)| a == b)
        .count()
        .saturating_sub(200);
    let part = |text: &str| text.chars().skip(start).take(600).collect::<String>();
    format!(
        "step {step}\nours:   {}\netcd's: {}",
        part(ours),
        part(theirs)
    )
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn large_ranges_transactions_keys_and_leases_have_the_same_responses() {
    let lease = LEASES[0];
    let steps = [
        fill(0),
        ranges_and_transactions(),
        watch_last_revision(),
        vec![Step::Grant(lease)],
        fill(lease),
        vec![Step::TimeToLive(lease), Step::Revoke(lease)],
        watch_last_revision(),
        long_keys_and_values(),
        vec![Step::HashKv, Step::Compact(RELATIVE_BASE), Step::HashKv],
    ]
    .concat();
    let ours = Server::start();
    let theirs = Server::start_with(ServerOptions::etcd().binary(reference_etcd()));
    if let Err(mismatch) = run(&ours, &theirs, &steps).await {
        panic!("{}", describe(&mismatch));
    }
    // Equal errors are no mismatch, so count the revisions. `run` ends with three puts.
    let writes = steps.iter().filter(|step| {
        matches!(
            step,
            Step::Put(_) | Step::Delete(_) | Step::Txn(_) | Step::Revoke(_)
        )
    });
    assert_eq!(
        ours.raw().await.revision().await,
        1 + writes.count() as i64 + 3
    );
}
