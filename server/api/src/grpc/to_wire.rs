//! Converts domain responses to wire responses.

use bytes::Bytes;
use holdfast_proto::{etcdserverpb as pb, mvccpb};
use holdfast_state::{Alarm, AlarmKind, RangeResponse, StepResponse, TxnResponse};
use holdfast_storage::Row;
use prost::Message;

/// Converts a key-value pair.
pub fn key_value(row: Row) -> mvccpb::KeyValue {
    mvccpb::KeyValue {
        key: row.key,
        create_revision: row.create_revision,
        mod_revision: row.revision.main,
        version: row.version,
        value: row.value,
        lease: row.lease,
    }
}

/// Encodes an event for watchers. A deletion has only its key and revision.
pub fn encode_event(row: &Row, replaced: Option<&Row>) -> Bytes {
    use mvccpb::event::EventType;
    let kind = if row.tombstone {
        EventType::Delete
    } else {
        EventType::Put
    };
    mvccpb::Event {
        r#type: kind as i32,
        kv: Some(key_value(row.clone())),
        prev_kv: replaced.map(|row| key_value(row.clone())),
    }
    .encode_to_vec()
    .into()
}

/// Converts the response to a range request.
pub fn range(response: RangeResponse, header: pb::ResponseHeader) -> pb::RangeResponse {
    pb::RangeResponse {
        header: Some(header),
        kvs: response.rows.into_iter().map(key_value).collect(),
        more: response.more,
        count: response.count as i64,
    }
}

/// The header of an operation in a transaction's response: only the revision.
fn step_header(revision: i64) -> pb::ResponseHeader {
    pb::ResponseHeader {
        revision,
        ..pb::ResponseHeader::default()
    }
}

/// Converts the response to a transaction.
pub fn txn(response: TxnResponse, header: pb::ResponseHeader) -> pb::TxnResponse {
    pb::TxnResponse {
        header: Some(header),
        succeeded: response.succeeded,
        responses: response.steps.into_iter().map(step).collect(),
    }
}

fn step(response: StepResponse) -> pb::ResponseOp {
    use pb::response_op::Response;
    let wire = match response {
        StepResponse::Range(response) => {
            let header = step_header(response.revision);
            Response::ResponseRange(range(response, header))
        }
        StepResponse::Put(response) => Response::ResponsePut(pb::PutResponse {
            header: Some(step_header(response.revision)),
            prev_kv: response.previous.map(key_value),
        }),
        StepResponse::Delete(response) => Response::ResponseDeleteRange(pb::DeleteRangeResponse {
            header: Some(step_header(response.revision)),
            deleted: response.deleted as i64,
            prev_kvs: response.previous.into_iter().map(key_value).collect(),
        }),
        // A nested transaction's response has an empty header
        // (docs/internals/etcd-behaviour.md §1.3).
        StepResponse::Txn(response) => {
            Response::ResponseTxn(txn(response, pb::ResponseHeader::default()))
        }
    };
    pb::ResponseOp {
        response: Some(wire),
    }
}

/// Converts an alarm.
pub fn alarm(alarm: Alarm) -> pb::AlarmMember {
    pb::AlarmMember {
        member_id: alarm.member,
        alarm: match alarm.kind {
            AlarmKind::NoSpace => pb::AlarmType::Nospace,
            AlarmKind::Corrupt => pb::AlarmType::Corrupt,
        } as i32,
    }
}
