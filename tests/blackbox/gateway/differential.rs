//! Sends the same random requests to this gateway and to that of a real etcd, and compares status
//! and every field of the responses.
//!
//! The etcd is `ETCD_BIN`, or `etcd` on `PATH`. `HOLDFAST_SEED` repeats one run, and
//! `HOLDFAST_DIFFERENTIAL_PROGRAMS` sets their number. [`normalize`] lists what is not compared.

use super::{
    b64,
    client::{Client, json_of},
    pair,
    random_requests::Generator,
};
use holdfast_harness::{Server, ServerOptions, full_size, reference_etcd};
use serde_json::{Value, json};
use std::{cell::RefCell, path::Path};

const REQUESTS: usize = 500;

/// Removes what differs between two correct servers.
fn normalize(value: &mut Value) {
    let Some(members) = value.as_object_mut() else {
        return value
            .as_array_mut()
            .into_iter()
            .flatten()
            .for_each(normalize);
    };
    // Holdfast's errors repeat the message in the field `error`, as those of etcd 3.5 do.
    if members.get("error") == members.get("message") {
        members.remove("error");
    }
    // etcd has this field from 3.8.
    members.remove("leader_id");
    // Of ids, tokens and remaining TTLs, only the JSON type is compared.
    let counts_down = members.contains_key("grantedTTL");
    for (name, member) in members {
        match &**name {
            "cluster_id" | "member_id" | "raft_term" | "token" => {
                *member = member.is_string().into()
            }
            "TTL" if counts_down => *member = member.is_string().into(),
            // etcd lists these in the order of a hash table, or of their expiry.
            "keys" | "leases" => member.as_array_mut().unwrap().sort_by_key(Value::to_string),
            // The wording of decoding errors is that of a library.
            "message" if member.as_str().unwrap().starts_with("proto:") => *member = "proto".into(),
            _ => normalize(member),
        }
    }
}

/// Clients of the two servers, and the state of their comparison.
struct Pair {
    /// Ours, then etcd's.
    clients: [Client; 2],
    seed: u64,
    /// Whether etcd is 3.7 or later.
    is_recent: bool,
    /// The revision of the last compaction.
    compacted: i64,
    mismatches: RefCell<Vec<String>>,
}

impl Pair {
    /// Sends a request with each server's client, compares the responses, and returns etcd's.
    async fn compare(&self, clients: &[Client; 2], path: &str, body: &str) -> Value {
        let response = async |client: &Client| {
            let response = client.post(path, body).await;
            let mut message = json_of(&response.body);
            // Of an error in a stream, keep only the code and the message.
            if let Some(error) = message["error"].as_object() {
                let code = error.get("code").or(error.get("grpc_code"));
                message = json!({ "error": { "code": code, "message": error["message"] } });
            }
            normalize(&mut message);
            // etcd 3.4 has another status for a failed precondition.
            let is_old_status = response.status == 412 && !self.is_recent;
            (if is_old_status { 400 } else { response.status }, message)
        };
        let (ours, theirs) = tokio::join!(response(&clients[0]), response(&clients[1]));
        // Holdfast checks the caller before the request, and etcd after it
        // (docs/reference/differences.md).
        let texts = [
            "permission denied",
            "user name is empty",
            "invalid auth token",
        ];
        let is_denied =
            |message: &Value| texts.iter().any(|text| message.to_string().contains(text));
        // So Holdfast also denies a transaction without any key, in which etcd finds nothing to
        // check.
        let is_empty = path == "kv/txn" && !body.contains("\"key\"");
        let is_reordered =
            is_denied(&ours.1) && (theirs.0 != 200 || is_empty) && !is_denied(&theirs.1);
        let request = body.replace("\r\n\t", " ");
        // The harness shows this if the test fails.
        eprintln!("{path} {request}: {} {}", theirs.0, theirs.1["message"]);
        if ours != theirs && !is_reordered {
            let [ours, theirs] = [&ours, &theirs].map(|(status, body)| format!("{status} {body}"));
            let text = format!("{path} {request}\n  ours:   {ours}\n  etcd's: {theirs}");
            self.mismatches.borrow_mut().push(text);
        }
        theirs.1
    }

    /// Sends random requests, each as one of these callers.
    async fn run(&mut self, generator: &mut Generator, callers: &[[Client; 2]]) {
        for _ in 0..REQUESTS {
            let (path, body) = generator.request();
            let clients = &callers[generator.below(callers.len())];
            let mut response = self.compare(clients, path, &body).await;
            if path == "lock/lock" && response["key"].is_string() {
                let unlock = json!({ "key": response["key"] }).to_string();
                response = self.compare(clients, "lock/unlock", &unlock).await;
            }
            if let Some(revision) = response["header"]["revision"].as_str() {
                generator.revision = revision.parse().unwrap();
                if path == "kv/compaction" {
                    self.compacted = generator.revision;
                }
            }
        }
        // Later mismatches may be consequences of the first.
        let mismatches = self.mismatches.take();
        let first = mismatches[..mismatches.len().min(8)].join("\n");
        assert!(first.is_empty(), "HOLDFAST_SEED={}:\n{first}", self.seed);
    }

    /// Compares the events since the last compaction.
    async fn compare_events(&self) {
        let create = json!({ "create_request": {
            "key": "AA==", "range_end": "AA==", "prev_kv": true,
            "start_revision": self.compacted + 1,
        } });
        let mut both = [Vec::new(), Vec::new()];
        for (client, events) in self.clients.iter().zip(&mut both) {
            client.ok("kv/put", &pair("the end", "")).await;
            let mut stream = client.open("watch", &create.to_string()).await;
            while events
                .last()
                .is_none_or(|last: &Value| last["kv"]["key"] != b64("the end"))
            {
                events.extend(
                    stream.result().await["events"]
                        .as_array()
                        .cloned()
                        .unwrap_or_default(),
                );
            }
        }
        assert_eq!(both[0], both[1], "HOLDFAST_SEED={}", self.seed);
    }

    /// Enables authentication. Returns root, a user with some permissions, and callers without any.
    async fn enable_auth(&self) -> Vec<[Client; 2]> {
        let login = |name: &str| json!({ "name": name, "password": "a long password" });
        let permit = |kind: &str, key: &str, end: &str| {
            let permission = json!({ "permType": kind, "key": b64(key), "range_end": b64(end) });
            (
                "auth/role/grant",
                json!({ "name": "u", "perm": permission }),
            )
        };
        for (path, body) in [
            ("auth/user/add", login("root")),
            ("auth/user/grant", json!({ "user": "root", "role": "root" })),
            ("auth/user/add", login("u")),
            ("auth/role/add", json!({ "name": "u" })),
            ("auth/user/grant", json!({ "user": "u", "role": "u" })),
            permit("READWRITE", "a", "c"),
            permit("READ", "c", ""),
            permit("READWRITE", "l1/", "l20"),
            ("auth/enable", json!({})),
            ("auth/authenticate", login("nobody")),
        ] {
            self.compare(&self.clients, path, &body.to_string()).await;
        }
        let mut callers = vec![self.clients.clone()];
        callers.push(self.clients.clone().map(|client| client.token("garbage")));
        for name in ["root", "u"] {
            let mut clients = self.clients.clone();
            for client in &mut clients {
                let response = client
                    .ok("auth/authenticate", &login(name).to_string())
                    .await;
                *client = client.token(response["token"].as_str().unwrap());
            }
            // Four copies, so that most requests come from these two users.
            callers.extend(vec![clients; 4]);
        }
        callers
    }
}

/// Starts both servers, and compares them without and then with authentication.
async fn compare_with(etcd: &Path, seed: u64) {
    let options = ServerOptions::etcd().flag("--bcrypt-cost=4");
    let servers = [options.clone(), options.binary(etcd.to_owned())].map(Server::start_with);
    let clients = servers
        .each_ref()
        .map(|server| Client::plain(server.port()));
    let version = json_of(&clients[1].request("GET", "/version", "").await.body);
    let minor = version["etcdserver"].as_str().unwrap().split('.').nth(1);
    let mut pair = Pair {
        clients: clients.clone(),
        seed,
        is_recent: minor.unwrap().parse::<u32>().unwrap() >= 7,
        compacted: 0,
        mismatches: RefCell::default(),
    };
    let mut generator = Generator::new(seed, pair.is_recent);
    pair.run(&mut generator, &[clients]).await;
    pair.compare_events().await;
    // Earlier releases check the permissions of fewer calls.
    if pair.is_recent {
        let callers = pair.enable_auth().await;
        generator.has_empty_ranges = false;
        pair.run(&mut generator, &callers).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn random_requests_have_the_same_responses_as_from_etcds_gateway() {
    let etcd = reference_etcd();
    let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = match number("HOLDFAST_SEED") {
        Some(seed) => seed..=seed,
        None => {
            1..=number("HOLDFAST_DIFFERENTIAL_PROGRAMS").unwrap_or(if full_size() { 8 } else { 1 })
        }
    };
    for seed in seeds {
        Box::pin(compare_with(&etcd, seed)).await;
    }
}
