//! The server's variant of the watch response. On the wire, a `repeated` message field and a
//! `repeated bytes` field are identical. An event is therefore encoded once and copied into the
//! responses of all its watchers.
//!
//! Field numbers are those of `etcdserverpb.WatchResponse`; a test encodes one type and decodes the
//! other.

use crate::etcdserverpb::ResponseHeader;
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::encode_varint;

/// `etcdserverpb.WatchResponse` with encoded `mvccpb.Event`s.
#[derive(Clone, PartialEq, prost::Message)]
pub struct WatchResponse {
    /// Responding member and current revision.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// ID of the watch on its stream; -1 for responses to no watch or to all.
    #[prost(int64, tag = "2")]
    pub watch_id: i64,
    /// Response to a create request.
    #[prost(bool, tag = "3")]
    pub created: bool,
    /// The watch has ended.
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    /// The compacted revision that ended the watch.
    #[prost(int64, tag = "5")]
    pub compact_revision: i64,
    /// Why the watch ended.
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    /// More events of the same revision follow.
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    /// The events, each an encoded `mvccpb.Event`.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    pub events: Vec<Bytes>,
}

/// Minimum size of events that are sent without copying them into the message.
const SHARED_EVENT_BYTES_MIN: usize = 16 << 10;
/// Protobuf key of `events`: field 11, length-delimited.
const EVENTS_KEY: u8 = 11 << 3 | 2;

impl WatchResponse {
    /// Encodes the message as consecutive parts; the last one is appended to `buffer`. Long events
    /// are separate parts that all watchers share, so a large transaction is in memory only once.
    pub fn encode_parts(mut self, buffer: &mut BytesMut, parts: &mut impl Extend<Bytes>) {
        let events = std::mem::take(&mut self.events);
        self.encode_raw(buffer);
        for event in events {
            buffer.put_u8(EVENTS_KEY);
            encode_varint(event.len() as u64, buffer);
            if event.len() < SHARED_EVENT_BYTES_MIN {
                buffer.extend_from_slice(&event);
            } else {
                parts.extend([buffer.split().freeze(), event]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{etcdserverpb, mvccpb};

    fn header() -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: 1,
            member_id: 2,
            revision: 3,
            raft_term: 4,
            leader_id: 5,
        })
    }

    fn key_value() -> mvccpb::KeyValue {
        mvccpb::KeyValue {
            key: Bytes::from_static(b"k"),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: Bytes::from_static(b"v"),
            lease: 7,
        }
    }

    #[test]
    fn a_watch_response_with_encoded_events_decodes_as_etcds_message() {
        let event = mvccpb::Event {
            r#type: mvccpb::event::EventType::Delete as i32,
            kv: Some(key_value()),
            prev_kv: Some(key_value()),
        };
        let encoded = WatchResponse {
            header: header(),
            watch_id: -1,
            created: true,
            canceled: true,
            compact_revision: 5,
            cancel_reason: "r".into(),
            fragment: true,
            events: vec![event.encode_to_vec().into()],
        };
        let plain = etcdserverpb::WatchResponse {
            header: header(),
            watch_id: -1,
            created: true,
            canceled: true,
            compact_revision: 5,
            cancel_reason: "r".into(),
            fragment: true,
            events: vec![event],
        };
        assert_eq!(
            etcdserverpb::WatchResponse::decode(encoded.encode_to_vec().as_slice()),
            Ok(plain)
        );
    }

    #[test]
    fn the_concatenated_parts_equal_the_encoded_message() {
        let response = WatchResponse {
            header: header(),
            watch_id: 7,
            events: [
                0,
                3,
                SHARED_EVENT_BYTES_MIN,
                SHARED_EVENT_BYTES_MIN + 200,
                1,
            ]
            .map(|length| vec![length as u8; length].into())
            .into(),
            ..WatchResponse::default()
        };
        let whole = response.encode_to_vec();
        let mut buffer = BytesMut::from(&b"before"[..]);
        let mut parts: Vec<Bytes> = Vec::new();
        response.encode_parts(&mut buffer, &mut parts);
        assert_eq!(parts.len(), 4);
        parts.push(buffer.freeze());
        assert_eq!(parts.concat(), [b"before", whole.as_slice()].concat());
    }
}
