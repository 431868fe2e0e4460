//! Short descriptions of calls and events. The first bytes of a value identify it.

use super::{Operation, Outcome, Request, calls::without_headers};
use holdfast_proto::{
    etcdserverpb::{request_op::Request as Op, response_op::Response},
    mvccpb::{Event, KeyValue},
};

fn pair(key: &[u8], value: &[u8]) -> String {
    let head = String::from_iter(value.iter().take(4).map(|byte| format!("{byte:02x}")));
    format!("{}={head}", key.escape_ascii())
}

fn list<T>(items: impl IntoIterator<Item = T>, text: impl Fn(T) -> String) -> String {
    format!(
        "[{}]",
        Vec::from_iter(items.into_iter().take(20).map(text)).join(", ")
    )
}

pub(super) fn keys<'a>(kvs: impl IntoIterator<Item = &'a KeyValue>) -> String {
    list(kvs, |kv| {
        let KeyValue {
            mod_revision,
            create_revision,
            version,
            lease,
            ..
        } = kv;
        let pair = pair(&kv.key, &kv.value);
        format!("{pair} mod {mod_revision} create {create_revision} v{version} lease {lease:x}")
    })
}

/// A deletion has version 0. A previous value follows the new one.
pub fn events(events: &[Event]) -> String {
    list(events, |event| keys(event.kv.iter().chain(&event.prev_kv)))
}

fn operation(op: &Op) -> String {
    match op {
        Op::RequestRange(range) => {
            let verb = if range.serializable {
                "serializable range"
            } else {
                "range"
            };
            format!("{verb} {} rev {}", range.key.escape_ascii(), range.revision)
        }
        Op::RequestPut(put) => format!("put {} lease {:x}", pair(&put.key, &put.value), put.lease),
        Op::RequestDeleteRange(delete) => format!("delete {}", delete.key.escape_ascii()),
        Op::RequestTxn(txn) => {
            let compares = list(&txn.compare, |compare| {
                let target = list(&compare.target_union, |target| format!("{target:?}"));
                format!("{} {target}", compare.key.escape_ascii())
            });
            let success = list(txn.success.iter().flat_map(|op| &op.request), operation);
            format!("if {compares} then {success}")
        }
    }
}

pub(super) fn response(of: &Response) -> String {
    match of {
        Response::ResponseRange(range) => format!("{} of {}", keys(&range.kvs), range.count),
        Response::ResponsePut(put) => keys(&put.prev_kv),
        Response::ResponseDeleteRange(delete) => format!("deleted {}", delete.deleted),
        Response::ResponseTxn(txn) => {
            let nested = list(txn.responses.iter().flat_map(|op| &op.response), response);
            format!("{} {nested}", txn.succeeded)
        }
    }
}

/// The request, the outcome and the duration.
pub fn call(call: &Operation) -> String {
    let request = match call.request.clone() {
        Request::Range(range) => operation(&Op::RequestRange(range)),
        Request::Put(put) => operation(&Op::RequestPut(put)),
        Request::Delete(delete) => operation(&Op::RequestDeleteRange(delete)),
        Request::Txn(txn) => operation(&Op::RequestTxn(txn)),
        Request::Grant(grant) => format!("grant {:x}", grant.id),
        Request::Renew(id) => format!("renew {id:x}"),
        Request::Revoke(id) => format!("revoke {id:x}"),
    };
    let outcome = match (
        call.position().zip(without_headers(&call.outcome)),
        &call.outcome,
    ) {
        (Some(((revision, _), body)), _) => format!("at {revision}: {}", response(&body)),
        (None, Outcome::Refused(status)) => status.message().to_owned(),
        (None, other) => format!("{other:?}"),
    };
    format!(
        "{request} -> {outcome} ({:.0?})",
        call.returned - call.called
    )
}
