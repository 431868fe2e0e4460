//! Encodes long responses in steps, between which their thread may pause. In one piece, the longest
//! ones take a third of a second.

use holdfast_connections::answer_body::Reply;
use holdfast_proto::etcdserverpb::{self as pb, response_op::Response};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_threads::{ByteSteps, yield_point};
use holdfast_traces::count;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message};

// Field numbers of `mvccpb` and `etcdserverpb`.
const KV_VALUE: u32 = 5;
const KV_LEASE: u32 = 6;
const RANGE_KVS: u32 = 2;
const DELETE_PREV_KVS: u32 = 3;
const TXN_RESPONSES: u32 = 3;
const LEASES: u32 = 2;
const OP_RANGE: u32 = 1;
const OP_PUT: u32 = 2;
const OP_DELETE: u32 = 3;
const OP_TXN: u32 = 4;

/// Keys or leases whose length is computed in one step.
const MEASURED_AT_ONCE: usize = 4_096;

/// A message that may have many keys. Those that do not are encoded at once.
pub(super) trait LongMessage: Message + Sized {
    /// The same as [`Message::encoded_len`].
    fn length(&self) -> usize {
        self.encoded_len()
    }

    /// The same as [`Message::encode_raw`]. Keys are also freed in steps.
    fn write(self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        let before = buffer.len();
        self.encode_raw(buffer);
        steps.count_row(buffer.len() - before);
    }
}

/// The same as [`super::report::encoded`], with yield points.
pub(super) fn encoded_in_steps<M: LongMessage>(answer: M) -> Reply<M> {
    let length = answer.length();
    count(|counts| counts.response_bytes = Some(length as u64));
    Reply::encoded_by(length, |buffer| {
        answer.write(buffer, &mut ByteSteps::default());
    })
}

fn field_length(field: u32, value: &impl LongMessage) -> usize {
    let length = value.length();
    key_len(field) + encoded_len_varint(length as u64) + length
}

fn write_field(field: u32, value: impl LongMessage, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
    encode_key(field, WireType::LengthDelimited, buffer);
    encode_varint(value.length() as u64, buffer);
    value.write(buffer, steps);
}

fn list_length(field: u32, list: &[impl Message]) -> usize {
    let lengths = list.chunks(MEASURED_AT_ONCE).map(|part| {
        if part.len() == MEASURED_AT_ONCE {
            yield_point();
        }
        message::encoded_len_repeated(field, part)
    });
    lengths.sum()
}

impl LongMessage for KeyValue {
    fn write(mut self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        let value = std::mem::take(&mut self.value);
        let lease = std::mem::take(&mut self.lease);
        self.encode_raw(buffer);
        steps.count_row(self.key.len());
        if !value.is_empty() {
            encode_key(KV_VALUE, WireType::LengthDelimited, buffer);
            encode_varint(value.len() as u64, buffer);
            steps.in_pieces(&value, |piece| buffer.extend_from_slice(piece));
        }
        if lease != 0 {
            prost::encoding::int64::encode(KV_LEASE, &lease, buffer);
        }
    }
}

impl LongMessage for pb::PutResponse {}

impl LongMessage for pb::AuthUserGetResponse {}

impl LongMessage for pb::AuthUserListResponse {}

impl LongMessage for pb::AuthRoleGetResponse {}

impl LongMessage for pb::AuthRoleListResponse {}

impl LongMessage for pb::LeaseLeasesResponse {
    fn length(&self) -> usize {
        let leases = Vec::new();
        Self { leases, ..*self }.encoded_len() + list_length(LEASES, &self.leases)
    }

    fn write(mut self, buffer: &mut Vec<u8>, _: &mut ByteSteps) {
        let leases = std::mem::take(&mut self.leases);
        self.encode_raw(buffer);
        for part in leases.chunks(MEASURED_AT_ONCE) {
            message::encode_repeated(LEASES, part, buffer);
            yield_point();
        }
    }
}

impl LongMessage for pb::RangeResponse {
    fn length(&self) -> usize {
        let kvs = Vec::new();
        Self { kvs, ..*self }.encoded_len() + list_length(RANGE_KVS, &self.kvs)
    }

    fn write(mut self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        let before_keys = Self {
            header: self.header.take(),
            ..Self::default()
        };
        before_keys.encode_raw(buffer);
        for kv in std::mem::take(&mut self.kvs) {
            write_field(RANGE_KVS, kv, buffer, steps);
        }
        self.encode_raw(buffer);
    }
}

impl LongMessage for pb::DeleteRangeResponse {
    fn length(&self) -> usize {
        let prev_kvs = Vec::new();
        Self { prev_kvs, ..*self }.encoded_len() + list_length(DELETE_PREV_KVS, &self.prev_kvs)
    }

    fn write(mut self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        let kvs = std::mem::take(&mut self.prev_kvs);
        self.encode_raw(buffer);
        for kv in kvs {
            write_field(DELETE_PREV_KVS, kv, buffer, steps);
        }
    }
}

impl LongMessage for pb::TxnResponse {
    fn length(&self) -> usize {
        let responses = Vec::new();
        let of_op = |op| field_length(TXN_RESPONSES, op);
        Self { responses, ..*self }.encoded_len() + self.responses.iter().map(of_op).sum::<usize>()
    }

    fn write(mut self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        let responses = std::mem::take(&mut self.responses);
        self.encode_raw(buffer);
        for op in responses {
            write_field(TXN_RESPONSES, op, buffer, steps);
        }
    }
}

impl LongMessage for pb::ResponseOp {
    fn length(&self) -> usize {
        match &self.response {
            None => 0,
            Some(Response::ResponseRange(range)) => field_length(OP_RANGE, range),
            Some(Response::ResponsePut(put)) => field_length(OP_PUT, put),
            Some(Response::ResponseDeleteRange(delete)) => field_length(OP_DELETE, delete),
            Some(Response::ResponseTxn(txn)) => field_length(OP_TXN, txn),
        }
    }

    fn write(self, buffer: &mut Vec<u8>, steps: &mut ByteSteps) {
        match self.response {
            None => {}
            Some(Response::ResponseRange(range)) => write_field(OP_RANGE, range, buffer, steps),
            Some(Response::ResponsePut(put)) => write_field(OP_PUT, put, buffer, steps),
            Some(Response::ResponseDeleteRange(delete)) => {
                write_field(OP_DELETE, delete, buffer, steps);
            }
            Some(Response::ResponseTxn(txn)) => write_field(OP_TXN, txn, buffer, steps),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_threads::with_yield_points;

    /// A transaction with every kind of response, and `count` keys in each of two lists.
    fn txn(count: usize) -> pb::TxnResponse {
        let kv = |number: usize| KeyValue {
            key: number.to_string().into(),
            value: vec![7; number % 300].into(),
            lease: number as i64 % 3 - 1,
            ..KeyValue::default()
        };
        let of = |responses: Vec<Option<Response>>| pb::TxnResponse {
            header: Some(pb::ResponseHeader::default()),
            succeeded: true,
            responses: (responses.into_iter())
                .map(|response| pb::ResponseOp { response })
                .collect(),
        };
        let header = Some(pb::ResponseHeader::default());
        let range = pb::RangeResponse {
            header,
            kvs: (0..count).map(kv).collect(),
            more: true,
            count: 1 << 40,
        };
        let delete = pb::DeleteRangeResponse {
            header,
            deleted: 1,
            prev_kvs: range.kvs.clone(),
        };
        let prev_kv = Some(kv(1));
        of(vec![
            Some(Response::ResponseTxn(of(vec![Some(
                Response::ResponseRange(range),
            )]))),
            Some(Response::ResponsePut(pb::PutResponse { header, prev_kv })),
            Some(Response::ResponseDeleteRange(delete)),
            None,
        ])
    }

    /// Checks that the bytes are those of prost. Returns the number of yield points.
    fn yield_points_of(message: impl LongMessage) -> usize {
        let (expected, mut buffer) = (message.encode_to_vec(), Vec::new());
        assert_eq!(message.length(), expected.len());
        let (point, points) = std::sync::mpsc::channel();
        let write = || message.write(&mut buffer, &mut ByteSteps::default());
        with_yield_points(move || point.send(()).unwrap(), write);
        assert!(buffer == expected);
        points.try_iter().count()
    }

    #[test]
    fn a_large_value_has_yield_points_within() {
        let kv = KeyValue {
            key: "key".into(),
            create_revision: 1,
            mod_revision: 2,
            version: 3,
            value: (0..1_400_000).map(|n| (n % 251) as u8).collect(),
            lease: 4,
        };
        assert!(yield_points_of(kv) > 20);
    }

    #[test]
    fn the_bytes_are_those_of_prost_with_yield_points_between() {
        for count in [0, 1, 2 * MEASURED_AT_ONCE + 1] {
            assert!(yield_points_of(txn(count)) > 2 * count / 256);
            let leases = pb::LeaseLeasesResponse {
                header: Some(pb::ResponseHeader::default()),
                leases: (0..count as i64).map(|id| pb::LeaseStatus { id }).collect(),
            };
            assert!(yield_points_of(leases) > count / MEASURED_AT_ONCE);
        }
    }
}
