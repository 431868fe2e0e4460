//! Sends the same requests to Holdfast and to an etcd that still has its v2 store.
//!
//! `HOLDFAST_SEED` repeats one program. `HOLDFAST_DIFFERENTIAL_PROGRAMS` sets their number.

use super::client::{OpenResponse, V2, V2Response, options, start};
use holdfast_harness::{
    PATIENCE, Server, eventually, holdfast_only, http_get, on_path, outcome, reference_etcd,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::process::Command;

const STEPS: usize = 300;
/// The names of nodes. A name that begins with `_` is hidden from listings.
const NAMES: [&str; 4] = ["a", "a-b", "c", "_h"];

/// Two servers with the same nodes and the same index.
struct Pair {
    servers: [Server; 2],
    clients: [V2; 2],
    /// The requests so far, for the report of a difference.
    log: Vec<String>,
}

impl Pair {
    async fn start() -> Pair {
        let has_v2 = |etcd: &std::path::PathBuf| {
            let version = outcome(Command::new(etcd).arg("--version")).unwrap_or_default();
            ["3.4.", "3.5."]
                .iter()
                .any(|old| version.starts_with(&format!("etcd Version: {old}")))
        };
        let mut candidates = [reference_etcd()].into_iter().chain(on_path("etcd"));
        let etcd = candidates
            .find(has_v2)
            .expect("this test needs etcd 3.4 or 3.5");
        let (ours, v2) = start();
        let theirs = Server::start_with(options().binary(etcd));
        // etcd records its cluster version in the v2 store, which advances the index.
        eventually(PATIENCE, "a cluster version", || async {
            let version = http_get(theirs.port(), "/version").await.body;
            (!version.contains("not_decided")).then_some(())
        })
        .await;
        let clients = [v2, V2::of(&theirs)];
        // Holdfast's v2 index is its revision, so v3 puts raise it to etcd's index.
        for _ in 1..index(&clients[1].get("/").await) {
            ours.client().await.put("v3", "", None).await.unwrap();
        }
        Pair {
            servers: [ours, theirs],
            clients,
            log: Vec::new(),
        }
    }

    async fn open(&mut self, method: &str, key: &str, form: &str) -> [OpenResponse; 2] {
        self.log.push(format!("{method} {key} {form}"));
        let target = format!("/v2/keys{key}");
        let [ours, theirs] = self
            .clients
            .each_ref()
            .map(|v2| v2.open(method, &target, form));
        tokio::join!(ours, theirs).into()
    }

    async fn compare(&self, what: &str, [mut ours, mut theirs]: [OpenResponse; 2]) -> V2Response {
        let (theirs, ours) = (theirs.response().await, ours.response().await);
        let (a, b) = (comparable(&ours), comparable(&theirs));
        assert!(
            a == b,
            "{}\n{what}\nours:   {a}\netcd's: {b}",
            self.log.join("\n")
        );
        ours
    }

    async fn check(&mut self, method: &str, key: &str, form: &str) -> V2Response {
        let open = self.open(method, key, form).await;
        self.compare("the last request", open).await
    }
}

fn index(response: &V2Response) -> u64 {
    response.headers["x-etcd-index"].parse().unwrap()
}

fn comparable(response: &V2Response) -> Value {
    let mut body = response.json.clone();
    normalize(&mut body);
    let headers = ["x-etcd-index", "content-type", "allow"].map(|name| response.headers.get(name));
    json!([response.status, headers, body])
}

/// Removes what depends on the clock, and sorts listings.
fn normalize(value: &mut Value) {
    let Some(object) = value.as_object_mut() else {
        return;
    };
    for (name, field) in object {
        match (name.as_str(), field) {
            ("expiration", field) => *field = true.into(),
            ("ttl", field) => *field = field.as_u64().unwrap().next_multiple_of(1000).into(),
            (_, Value::Array(nodes)) => {
                nodes.sort_by_key(|node| node["key"].as_str().map(str::to_owned));
                nodes.iter_mut().for_each(normalize);
            }
            (_, field) => normalize(field),
        }
    }
}

fn random_key(random: &mut StdRng) -> String {
    let depth = *[0, 1, 1, 1, 1, 2, 2, 2, 2, 2, 3, 3].choose(random).unwrap();
    (0..depth)
        .map(|_| format!("/{}", NAMES.choose(random).unwrap()))
        .collect()
}

/// A form that has each of `fields` with the given chance in percent.
fn random_form(random: &mut StdRng, fields: &[(u32, &str)]) -> String {
    let chosen = fields
        .iter()
        .filter(|(chance, _)| random.random_ratio(*chance, 100));
    chosen
        .map(|(_, field)| *field)
        .collect::<Vec<_>>()
        .join("&")
}

async fn random_step(pair: &mut Pair, random: &mut StdRng) {
    let key = random_key(random);
    let found = pair.clients[0].get(&key).await;
    let modified = found.json["node"]["modifiedIndex"].as_u64().unwrap_or(1);
    let prev_index = format!(
        "prevIndex={}",
        modified + u64::from(random.random_ratio(1, 4))
    );
    let value = format!(
        "value={}",
        ["", "1", "1", "%22%C3%A4+%0A"].choose(random).unwrap()
    );
    let ttl = format!("ttl={}000", random.random_range(1..4));
    let conditions = [(12, "prevValue=1"), (12, prev_index.as_str())];
    let (method, mut fields) = match random.random_range(0..100) {
        0..35 => (
            "PUT",
            vec![(70, value.as_str()), (20, "dir=true"), (30, &ttl)],
        ),
        35..50 => (
            "PUT",
            vec![(100, "prevExist=true"), (30, "refresh=true"), (70, &ttl)],
        ),
        50..55 => ("PUT", vec![(100, "refresh=true"), (95, &ttl), (5, &value)]),
        55..62 => (
            "POST",
            vec![(80, value.as_str()), (20, "dir=true"), (30, &ttl)],
        ),
        62..82 => ("DELETE", vec![(40, "dir=true"), (40, "recursive=true")]),
        _ => (
            "GET",
            vec![
                (50, "recursive=true"),
                (50, "sorted=true"),
                (20, "quorum=true"),
            ],
        ),
    };
    fields.extend(conditions);
    fields.extend([
        (8, "prevExist=false"),
        (8, "prevExist=true"),
        (5, "noValueOnSuccess=true"),
    ]);
    let form = random_form(random, &fields);
    let response = match method {
        "PUT" | "POST" => pair.check(method, &key, &form).await,
        _ => pair.check(method, &format!("{key}?{form}"), "").await,
    };
    // Compare the event of a write, too. Refreshes and hidden nodes have none for this wait.
    let is_announced = method != "GET" && !form.contains("refresh") && !key.contains("/_");
    if is_announced && response.status < 300 {
        let past = format!("?wait=true&recursive=true&waitIndex={}", index(&response));
        pair.check("GET", &past, "").await;
    }
}

async fn run_program(pair: &mut Pair, seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    pair.log = vec![format!("HOLDFAST_SEED={seed}")];
    let mut waits = Vec::new();
    for _ in 0..STEPS {
        if random.random_ratio(1, 5) {
            let key = random_key(random);
            let recursive = key.is_empty() || random.random();
            let wait = format!("{key}?wait=true&recursive={recursive}");
            let open = pair.open("GET", &wait, "").await;
            waits.push((format!("line {}: {wait}", pair.log.len()), key, open));
        }
        random_step(pair, random).await;
    }
    pair.check("GET", "?recursive=true", "").await;
    clear(pair).await;
    for (what, key, open) in waits {
        // This write ends the wait, if no earlier one has.
        let key = if key.is_empty() { "/a" } else { &key };
        pair.check("PUT", key, "dir=true").await;
        pair.compare(&what, open).await;
        let top = key.split('/').nth(1).unwrap();
        pair.check("DELETE", &format!("/{top}?recursive=true"), "")
            .await;
    }
    assert_eq!(super::lease_count(&pair.servers[0]).await, 0, "seed {seed}");
}

async fn clear(pair: &mut Pair) {
    let listing = pair.check("GET", "/", "").await.json;
    let nodes = listing["node"]["nodes"].as_array().into_iter().flatten();
    for key in nodes
        .map(|node| node["key"].as_str().unwrap())
        .chain(["/_h"])
    {
        pair.check("DELETE", &format!("{key}?recursive=true"), "")
            .await;
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.4 or 3.5"]
async fn random_requests_have_etcds_responses_and_events() {
    holdfast_only!();
    let mut pair = Pair::start().await;
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = match number("HOLDFAST_SEED") {
        Some(seed) => seed..=seed,
        None => 1..=number("HOLDFAST_DIFFERENTIAL_PROGRAMS").unwrap_or(2),
    };
    for seed in seeds {
        run_program(&mut pair, seed).await;
    }
}

#[tokio::test]
#[ignore = "needs etcd 3.4 or 3.5"]
async fn unusual_requests_have_etcds_responses() {
    holdfast_only!();
    let mut pair = Pair::start().await;
    let forms = "prevIndex=x prevIndex=-1 prevIndex=%2B1 prevIndex= waitIndex=1.5 recursive=yes \
        sorted= wait=2 dir=no quorum=y stream=n wait=true prevValue= noValueOnSuccess=x ttl=-1 \
        ttl=x ttl= prevExist= refresh=x refresh=true refresh=1&ttl=5&value=x value=%zz value=%4 \
        value=a;b value=a=b value=1&value=2 value &&value=%3C%26%00 value=%FF dir=F&unknown=1";
    for form in forms.split_whitespace() {
        pair.check("PUT", "/k", form).await;
        pair.check("PUT", &format!("/k?{form}"), "value=body").await;
    }
    for key in [
        "/k/",
        "/a%20b+c",
        "/%C3%A4%22",
        "/x%2Fy",
        "/k/below",
        "/",
        "",
    ] {
        for method in ["PUT", "GET", "HEAD", "PATCH", "POST", "DELETE"] {
            pair.check(method, key, "value=1").await;
        }
    }
    pair.clients = pair.clients.map(|v2| v2.with("Content-Type", "text/plain"));
    pair.check("PUT", "/k?value=query", "value=body").await;
}

#[tokio::test]
#[ignore = "needs etcd 3.4 or 3.5"]
async fn expiry_has_etcds_event() {
    holdfast_only!();
    let mut pair = Pair::start().await;
    let set = pair.check("PUT", "/d/k", "value=1&ttl=1").await;
    let wait = format!(
        "/v2/keys/d?wait=true&recursive=true&waitIndex={}",
        index(&set) + 1
    );
    let mut events = Vec::new();
    for v2 in &pair.clients {
        let mut event = v2.request("GET", &wait, "").await.json;
        // etcd has 0 or a negative number here.
        event["prevNode"].as_object_mut().unwrap().remove("ttl");
        normalize(&mut event);
        events.push(event);
    }
    assert_eq!(events[0], events[1]);
}
