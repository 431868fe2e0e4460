//! JSON and protobuf say the same, however the bytes are cut.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_api::json::{Encoder, MessageType, Splitter, decode, route};
use holdfast_proto::{admin, etcdserverpb as pb};
use prost::Message;

fn request(path: &str) -> &'static MessageType {
    route(path).unwrap().request
}

fn refusal(path: &str, text: &str) -> String {
    decode(request(path), text.as_bytes())
        .unwrap_err()
        .to_string()
}

/// The JSON of two such messages in one body, which arrives in pieces of this length.
fn encoded(message: &'static MessageType, wire: &[u8], piece_bytes: usize) -> Vec<String> {
    let framed = [&[0], &(wire.len() as u32).to_be_bytes()[..], wire].concat();
    let (mut encoder, mut text, mut texts) = (Encoder::new(message), String::new(), Vec::new());
    for mut piece in framed.repeat(2).chunks(piece_bytes) {
        while encoder.push(&mut piece, &mut text).unwrap() {
            texts.push(std::mem::take(&mut text));
        }
    }
    texts
}

#[test]
fn responses_round_trip_in_pieces_of_any_length() {
    let long = "QUJD".repeat(100);
    let range = format!(
        r#"{{"header":{{}},"kvs":[{{"key":"YQ==","lease":"-7"}},{{}},{{"value":"{long}"}}],"more":true}}"#
    );
    for (path, text) in [
        ("kv/range", &*range),
        ("kv/put", "{}"),
        (
            "tenant/list",
            r#"{"tenants":[{"id":7,"limits":{"a€":"1","b":"-2"},"alarms":["x"]},{"limits":{"c":"3"}}]}"#,
        ),
        (
            "admin/user-limits/get",
            r#"{"limits":[{"own":"0","used":"1"}]}"#,
        ),
        ("auth/user/list", r#"{"users":["","a\"\\\u000a€😀"]}"#),
        ("maintenance/hash", r#"{"hash":4294967295}"#),
        (
            "maintenance/alarm",
            r#"{"alarms":[{"memberID":"18446744073709551615","alarm":"NOSPACE"},{"alarm":-9}]}"#,
        ),
    ] {
        let message = route(path).unwrap().response;
        let wire = decode(message, text.as_bytes()).unwrap();
        for piece_bytes in [1, 2, 3, 4, 7, 1000] {
            assert_eq!(encoded(message, &wire, piece_bytes), [text, text]);
        }
    }
}

#[test]
fn every_spelling_of_a_request_means_the_same() {
    let expected = pb::RangeRequest {
        key: vec![0xfb, 0xff].into(),
        limit: 60,
        sort_order: 2,
        keys_only: true,
        ..Default::default()
    };
    for text in [
        r#"{"key":"+/8=","limit":"60","sort_order":"DESCEND","keys_only":true}"#,
        r#"{"key":"-_8","limit":6e1,"sortOrder":2,"keysOnly":true,"revision":null}"#,
        r#"{"k\u0065y":"+\/\r\n8=","limit":"60.0","sort_order":2,"keys_only":true,"Key":[{"a":1}],"sort_target":"x"}"#,
    ] {
        let wire = decode(request("kv/range"), text.as_bytes()).unwrap();
        assert_eq!(
            pb::RangeRequest::decode(&*wire).unwrap(),
            expected,
            "{text}"
        );
    }
}

#[test]
fn an_invalid_request_is_refused_with_its_position_and_reason() {
    assert_eq!(
        refusal("kv/range", "{\n\"é\":1, \"key\":\"YQ=\"}"),
        r#"proto: (line 2:14): invalid value for bytes field key: "YQ=""#
    );
    assert_eq!(
        refusal("kv/range", r#"{"keys_only":null,"keysOnly":true}"#),
        r#"proto: (line 1:19): duplicate field "keysOnly""#
    );
    let both = r#"{"compare":[{"version":0,"lease":0}]}"#;
    assert!(refusal("kv/txn", both).ends_with("Compare.target_union is already set"));
    let long = format!(r#"{{"compare":"{}"}}"#, "é".repeat(100_000));
    let deep = r#"{"success":[{"request_txn":"#.repeat(1_000);
    for (path, text) in [
        ("kv/txn", &*long),
        ("kv/txn", &*deep),
        ("kv/txn", r#"{"compare":[null]}"#),
        ("kv/range", r#"{"key":"+_8="}"#),
        ("kv/range", r#"{"keys_only":"true"}"#),
        ("kv/range", r#"{"limit":9223372036854775808}"#),
        ("kv/range", r#"{"sort_order":2147483648}"#),
        ("auth/user/add", r#"{"name":"\ud800"}"#),
        ("watch", r#"{"create_request":{"filters":[null]}}"#),
    ] {
        assert!(refusal(path, text).len() < 200);
    }
}

#[test]
fn objects_are_found_in_pieces_of_any_length() {
    let objects = [r#"{"a":"}\"\\"}"#, "{}", r#"{"b":[{},{"c":"["}]}"#];
    let stream = format!(" {}{}\r\n{}\n", objects[0], objects[1], objects[2]);
    for piece_bytes in 1..=stream.len() {
        let (mut splitter, mut found) = (Splitter::default(), Vec::new());
        for piece in stream.as_bytes().chunks(piece_bytes) {
            splitter.push(piece);
            found.extend(std::iter::from_fn(|| splitter.next_object().unwrap()));
        }
        assert_eq!(found, objects);
        splitter.finish().unwrap();
    }
}

#[test]
fn an_entry_of_a_map_keeps_an_empty_key_and_the_value_zero() {
    let message = request("tenant/update");
    for (key, value) in [("a", 1), ("a", 0), ("", 1), ("", 0)] {
        let update = admin::TenantUpdateRequest {
            limits: [(key.to_owned(), value)].into(),
            ..Default::default()
        };
        let text = format!(r#"{{"limits":{{"{key}":"{value}"}}}}"#);
        assert_eq!(encoded(message, &update.encode_to_vec(), 1), [&*text; 2]);
        let wire = decode(message, text.as_bytes()).unwrap();
        assert_eq!(admin::TenantUpdateRequest::decode(&*wire).unwrap(), update);
    }
}

#[test]
fn holdfast_services_refuse_unknown_names_at_any_depth() {
    assert_eq!(
        refusal("access/apply", r#"{"dryrun":true}"#),
        r#"proto: (line 1:2): unknown field "dryrun""#
    );
    let long = format!(r#"{{"{}":1}}"#, "é".repeat(100_000));
    for (path, text) in [
        ("access/whoami", &*long),
        ("access/can-i", r#"{"permission":{"rangeend":"AA=="}}"#),
        ("access/can-i", r#"{"permission":{"permType":"write"}}"#),
        ("tenant/update", r#"{"limits":[{"key":"a","value":1}]}"#),
        ("tenant/update", r#"{"limits":{"a":null}}"#),
    ] {
        assert!(refusal(path, text).len() < 200);
    }
}
