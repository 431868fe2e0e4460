//! The 40 requests of `checklist.txt`, whose responses were recorded from etcd.

use super::{
    client::{Client, Transport, json_of, outcome},
    site_with_server_named, start_with,
};
use holdfast_harness::{ServerOptions, holdfast_only};
use serde_json::Value;

/// Checks all rows. `prefix` replaces `/v3/`.
async fn check_all(client: &Client, prefix: &str) {
    let header = client.ok("kv/range", &super::key("a")).await["header"].take();
    let lines = include_str!("checklist.txt").lines();
    let rows: Vec<_> = lines.filter(|line| !line.starts_with('#')).collect();
    assert_eq!(rows.len(), 40);
    let mut wrong = Vec::new();
    for (row, number) in rows.iter().zip(1..) {
        let row = expand(row, &header);
        let cells: Vec<_> = row.split('|').collect();
        let [method, path, timeout, body, status, expected] = cells[..] else {
            panic!("not six columns: {row}");
        };
        let path = match path.starts_with('/') {
            true => path.to_owned(),
            false => format!("{prefix}{path}"),
        };
        let client = match timeout {
            "" => client.clone(),
            // Longer than the recorded timeout, so that the messages arrive before it expires on a
            // busy machine.
            _ => client.header("Grpc-Timeout", "2S"),
        };
        let response = client.request(method, &path, body).await;
        let found = shorten(&response.body);
        // Holdfast may add what it serves to the text of a 404.
        let is_same = match expected {
            "404 page not found\n" => found.starts_with(expected),
            _ => found == expected,
        };
        if response.status.to_string() != status || !is_same {
            let got = response.status;
            wrong.push(format!(
                "row {number}:\n  {got} {found}\n  {status} {expected}"
            ));
        }
    }
    assert!(wrong.is_empty(), "found, expected:\n{}", wrong.join("\n"));
}

/// Replaces the abbreviations of a row, except those of errors.
fn expand(row: &str, header: &Value) -> String {
    let mut row = row
        .replace("<K>", r#""key":"Zm9v""#)
        .replace('~', "etcdserver: ")
        .replace("\\n", "\n");
    let [cluster, member, term] = ["cluster_id", "member_id", "raft_term"].map(|name| {
        assert!(header[name].is_string(), "{header}");
        format!(r#""{name}":{}"#, header[name])
    });
    // etcd has this field from 3.8.
    let leader = header
        .get("leader_id")
        .map(|id| format!(r#","leader_id":{id}"#))
        .unwrap_or_default();
    for revision in 2..=7 {
        let header =
            format!(r#""header":{{{cluster},{member},"revision":"{revision}",{term}{leader}}}"#);
        row = row.replace(&format!("<H{revision}>"), &header);
    }
    row
}

/// Abbreviates the errors of a body. Other messages stay text, so that the order of their fields
/// is compared, too.
fn shorten(body: &str) -> String {
    let shorten_line = |line: &str| {
        let text = line.trim_end_matches('\n');
        let error = text.starts_with('{').then(|| outcome(json_of(text)).err());
        let Some(status) = error.flatten() else {
            // Some builds of etcd put a space after commas.
            return line.replace(", \"", ",\"");
        };
        // `S` is an error within a stream, and `E` that of a unary call.
        let kind = if json_of(text)["error"].is_object() {
            'S'
        } else {
            'E'
        };
        // Some builds of etcd have a no-break space after `proto:`.
        let message = status.message().replace('\u{a0}', " ");
        format!(
            "<{kind}{} {message}>{}",
            status.code() as i32,
            &line[text.len()..]
        )
    };
    body.split_inclusive('\n').map(shorten_line).collect()
}

#[tokio::test]
async fn all_40_requests_have_etcds_responses() {
    let (_server, client) = start_with(ServerOptions::new().without_users(), &[]);
    check_all(&client, "/v3/").await;
}

#[tokio::test]
async fn the_responses_are_the_same_below_v3beta() {
    let (_server, client) = start_with(ServerOptions::new().without_users(), &[]);
    check_all(&client, "/v3beta/").await;
}

#[tokio::test]
async fn the_responses_are_the_same_over_http_2_with_tls() {
    let site = site_with_server_named("server");
    let tls_server = site.etcd(&[]);
    let client = Client::tls(&site, tls_server.port, &site.nobody());
    check_all(&client.over(Transport::Http2), "/v3/").await;
}

#[tokio::test]
async fn the_responses_are_the_same_over_plaintext_http_2() {
    holdfast_only!();
    let (_server, client) = start_with(ServerOptions::new().without_users(), &[]);
    check_all(&client.over(Transport::Http2), "/v3/").await;
}
