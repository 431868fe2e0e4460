//! How JSON spells each type of field, in requests and in responses.

use super::{b64, client::Client, key, pair, start, start_with};
use holdfast_harness::{ServerOptions, is_reference};
use serde_json::{Value, json};
use tonic::Code;

/// Checks that the JSON decoder refuses the body, and not a later step of the server.
async fn malformed(client: &Client, path: &str, body: &str) {
    match client.call(path, body).await {
        Ok(response) => panic!("{body} was accepted: {response}"),
        Err(status) => {
            assert_eq!(status.code(), Code::InvalidArgument, "{body}: {status:?}");
            let is_later = status.message().starts_with("etcdserver: ");
            assert!(!is_later, "{body} was decoded: {status:?}");
        }
    }
}

#[tokio::test]
async fn bytes_are_base64_of_either_alphabet_with_or_without_padding() {
    let (_server, client) = start(&[]);
    let put = |value: &str| format!(r#"{{"key":"YQ==","value":{value}}}"#);
    for (spelled, canonical) in [
        (r#""+/8=""#, "+/8="),
        (r#""-_8=""#, "+/8="),
        (r#""+/8""#, "+/8="),
        (r#""-_8""#, "+/8="),
        (r#""+\/8=""#, "+/8="),
        (r#""YQ""#, "YQ=="),
        (r#""YR==""#, "YQ=="),
        (r#""\u0059Q==""#, "YQ=="),
        (r#""YWJj\r\nYWJj""#, "YWJjYWJj"),
        (r#""YWJj\n""#, "YWJj"),
    ] {
        client.ok("kv/put", &put(spelled)).await;
        let response = client.ok("kv/range", &key("a")).await;
        assert_eq!(response["kvs"][0]["value"], canonical, "{spelled}");
    }
    for text in [
        "+_8=",
        "YQ=",
        "YQ===",
        "Y",
        "YW Jj",
        " YWJj",
        "YQ==YQ==",
        "=",
        "é",
        "YQ\\u0000",
    ] {
        malformed(&client, "kv/put", &put(&format!("\"{text}\""))).await;
    }
    for value in ["1", "true", "[97]", "{}"] {
        malformed(&client, "kv/put", &put(value)).await;
    }
}

#[tokio::test]
async fn integers_are_strings_or_numbers_without_a_fraction() {
    let (_server, client) = start_with(ServerOptions::platform(), &[]);
    let query = |id: &str| format!(r#"{{"ID":{id}}}"#);
    for (spelled, canonical) in [
        ("60", "60"),
        (r#""60""#, "60"),
        ("60.0", "60"),
        (r#""60.0""#, "60"),
        ("6e1", "60"),
        ("6E+1", "60"),
        (r#""6e1""#, "60"),
        ("600e-1", "60"),
        ("0.6e2", "60"),
        ("-60", "-60"),
        // A double cannot hold these.
        ("9007199254740993", "9007199254740993"),
        ("9007199254740993.0", "9007199254740993"),
        ("9223372036854775807", "9223372036854775807"),
        (r#""-9223372036854775808""#, "-9223372036854775808"),
    ] {
        let response = client.ok("lease/timetolive", &query(spelled)).await;
        assert_eq!(response["ID"], canonical, "{spelled}");
    }
    let bare = "1.5 1e-1 1e19 9223372036854775808 -9223372036854775809 NaN 0x10 +1 01 1. .5 -";
    for spelled in bare.split(' ') {
        malformed(&client, "lease/timetolive", &query(spelled)).await;
        malformed(
            &client,
            "lease/timetolive",
            &query(&format!("\"{spelled}\"")),
        )
        .await;
    }
    for spelled in [r#""""#, r#"" 1""#, r#""1 ""#, "true", "[1]", "{}"] {
        malformed(&client, "lease/timetolive", &query(spelled)).await;
    }
    // Member ids are unsigned: the largest one is decoded, but names no member.
    for spelled in ["-1", "18446744073709551616"] {
        malformed(&client, "cluster/member/promote", &query(spelled)).await;
    }
    let largest = query("18446744073709551615");
    let unknown = client.call("cluster/member/promote", &largest).await;
    assert_eq!(unknown.unwrap_err().code(), Code::NotFound);
}

/// The keys that a read of all keys returns with these further fields.
async fn keys_with(client: &Client, fields: &str) -> String {
    let body = format!(r#"{{"key":"AA==","range_end":"AA==",{fields}}}"#);
    let response = client.ok("kv/range", &body).await;
    let kvs = response["kvs"].as_array().into_iter().flatten();
    String::from_utf8(kvs.flat_map(|kv| super::bytes_of(&kv["key"])).collect()).unwrap()
}

#[tokio::test]
async fn names_enums_booleans_and_null_are_read_as_in_etcd() {
    let (_server, client) = start(&[]);
    for name in ["a", "b"] {
        client.ok("kv/put", &pair(name, "1")).await;
    }
    // `ab` means that the fields were ignored or had no effect.
    for (fields, keys) in [
        (r#""sort_order":"DESCEND""#, "ba"),
        (r#""sort_order":2"#, "ba"),
        (r#""sortOrder":2"#, "ba"),
        (r#""sort\u005forder":2"#, "ba"),
        (r#""sort_order":"descend""#, "ab"),
        (r#""sort_order":"2""#, "ab"),
        (r#""sort_order":"SIDEWAYS""#, "ab"),
        (r#""sort_order":null"#, "ab"),
        (r#""SortOrder":2,"sortorder":2,"SORT_ORDER":2"#, "ab"),
        (r#""count_only":true"#, ""),
        (r#""count_only":false,"limit":null"#, "ab"),
        (r#""zz":{"limit":1,"a":[[null],"]"]},"zz":1e999"#, "ab"),
    ] {
        assert_eq!(keys_with(&client, fields).await, keys, "{fields}");
    }
    for fields in [
        r#""count_only":"true""#,
        r#""count_only":1"#,
        r#""count_only":True"#,
        r#""sort_order":true"#,
        r#""sort_order":1.5"#,
        r#""sort_order":4294967298"#,
        r#""limit":1,"limit":1"#,
        r#""limit":null,"limit":1"#,
        r#""count_only":true,"countOnly":true"#,
        r#""zz":[1,]"#,
        r#""zz":"\x""#,
        r#""zz":1,"#,
        "zz:1",
    ] {
        malformed(
            &client,
            "kv/range",
            &format!(r#"{{"key":"YQ==",{fields}}}"#),
        )
        .await;
    }
    // The fields are named `TTL` and `ID`, so these are ignored.
    let granted = client.ok("lease/grant", r#"{"ttl":600,"id":7}"#).await;
    assert!(granted["TTL"] != "600" && granted["ID"] != "7", "{granted}");
}

#[tokio::test]
async fn a_oneof_has_one_member_and_zero_counts_as_set() {
    let (_server, client) = start(&[]);
    for body in [
        r#"{"compare":[{"key":"YQ==","version":1,"mod_revision":1}]}"#,
        r#"{"compare":[{"key":"YQ==","version":0,"create_revision":0}]}"#,
        r#"{"success":[{"request_put":{"key":"YQ=="},"request_range":{"key":"YQ=="}}]}"#,
        r#"{"success":[null]}"#,
        r#"{"success":{}}"#,
        r#"{"success":[[]]}"#,
    ] {
        malformed(&client, "kv/txn", body).await;
    }
    // A field that is `null` does not count as a second member of the oneof.
    let create = r#"{
        "compare":[{"key":"YQ==","target":"CREATE","create_revision":0,"version":null}],
        "success":[{"request_put":{"key":"YQ=="}}],"failure":null}"#;
    let response = client.ok("kv/txn", create).await;
    assert_eq!(response["succeeded"], true);
    let put = json!([{ "response_put": { "header": { "revision": "2" } } }]);
    assert_eq!(response["responses"], put);
    assert!(client.ok("kv/txn", create).await["succeeded"].is_null());
}

#[tokio::test]
async fn strings_survive_with_every_escape() {
    let (_server, client) = start_with(ServerOptions::new().without_users(), &[]);
    let add = r#"{"name":"\"\\\/<é\u00e9\ud83d\ude00😀\u2028"}"#;
    client.ok("auth/role/add", add).await;
    let roles = client.ok("auth/role/list", "").await["roles"].take();
    assert_eq!(roles, json!(["\"\\/<éé😀😀\u{2028}"]));
    for name in [r#""\ud83d""#, r#""\ude00x""#, r#""\u12""#, "\"a\nb\"", "1"] {
        malformed(&client, "auth/role/add", &format!(r#"{{"name":{name}}}"#)).await;
    }
}

fn names(object: &Value) -> Vec<&str> {
    let names = object.as_object().unwrap().keys();
    names.map(String::as_str).collect()
}

#[tokio::test]
async fn responses_have_the_names_and_types_of_the_proto_files() {
    let (server, client) = start_with(ServerOptions::platform(), &[]);
    let members = client.ok("cluster/member/list", "").await;
    let header = &members["header"];
    let mut expected = vec!["cluster_id", "member_id", "raft_term"];
    if !is_reference() {
        expected.insert(1, "leader_id");
        assert_eq!(header["leader_id"], header["member_id"]);
    }
    assert_eq!(names(header), expected);
    let member = &members["members"][0];
    assert_eq!(names(member), ["ID", "clientURLs", "name", "peerURLs"]);
    assert_eq!(member["clientURLs"], json!([server.endpoint()]));
    assert_eq!(member["ID"], header["member_id"]);

    // Integers of 64 bits are strings, and those of 32 bits are numbers.
    let status = client.ok("maintenance/status", "").await;
    let strings = "version dbSize dbSizeInUse dbSizeQuota raftIndex raftTerm raftAppliedIndex";
    for name in strings.split(' ') {
        assert!(status[name].is_string(), "{name}: {status}");
    }
    let leader = server.raw().await.status().await.unwrap().leader;
    assert_eq!(status["leader"], leader.to_string());
    assert!(client.ok("maintenance/hash", "").await["hash"].is_u64());
    assert_eq!(client.ok("maintenance/defragment", "").await, json!({}));
    assert!(client.ok("auth/status", "").await["authRevision"].is_string());

    client.ok("lease/grant", r#"{"ID":7,"TTL":600}"#).await;
    client.ok("kv/put", r#"{"key":"YQ==","lease":7}"#).await;
    let lease = client
        .ok("lease/timetolive", r#"{"ID":7,"keys":true}"#)
        .await;
    assert_eq!(names(&lease), ["ID", "TTL", "grantedTTL", "header", "keys"]);
    assert_eq!(lease["keys"], json!([b64("a")]));

    client.ok("auth/role/add", r#"{"name":"r"}"#).await;
    for (kind, key) in [("READ", "YQ=="), ("READWRITE", "Yg==")] {
        let grant = json!({ "name": "r", "perm": { "permType": kind, "key": key } });
        client.ok("auth/role/grant", &grant.to_string()).await;
    }
    let role = client.ok("auth/role/get", r#"{"role":"r"}"#).await;
    // `READ` is the default value, so it is omitted.
    let permissions = json!([{ "key": "YQ==" }, { "permType": "READWRITE", "key": "Yg==" }]);
    assert_eq!(role["perm"], permissions);

    let raise = json!({ "action": "ACTIVATE", "memberID": member["ID"], "alarm": "NOSPACE" });
    let raised = client.ok("maintenance/alarm", &raise.to_string()).await;
    let alarms = json!([{ "memberID": member["ID"], "alarm": "NOSPACE" }]);
    assert_eq!(raised["alarms"], alarms);
    let full = "etcdserver: mvcc: database space exceeded";
    let put = client.call("kv/put", &pair("a", "1")).await;
    holdfast_harness::refused(put, Code::ResourceExhausted, full);
}
