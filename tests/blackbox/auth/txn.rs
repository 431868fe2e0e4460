//! Random nested transactions by users with random permissions, compared with a simple model that
//! checks each key.

use holdfast_harness::{
    AuthServer,
    Kind::{self, Read, Readwrite, Write},
    Permission, Raw, denied, full_size,
    wire::{IntoOp, always, b, del, del_range, exists, get, put, put_leased, range, txn},
};
use holdfast_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use pb::response_op::Response;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use std::collections::BTreeSet;

/// The keys used in requests and permissions.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

/// The key space, divided into parts that each range over [`KEYS`] covers completely or not at all.
/// `2i` is the key `KEYS[i]`, and `2i + 1` are all keys between it and the next one.
type Pieces = BTreeSet<usize>;

/// A range in the model, by indexes into [`KEYS`].
#[derive(Clone, Copy, Debug)]
enum Span {
    Point(usize),
    Between(usize, usize),
    From(usize),
}

impl Span {
    fn random(random: &mut StdRng) -> Self {
        let first = random.random_range(0..KEYS.len());
        match random.random_range(0..10) {
            0..6 => Self::Point(first),
            6..9 if first + 1 < KEYS.len() => {
                Self::Between(first, random.random_range(first + 1..KEYS.len()))
            }
            _ => Self::From(first),
        }
    }

    fn pieces(self) -> Pieces {
        match self {
            Self::Point(key) => [2 * key].into(),
            Self::Between(first, end) => (2 * first..2 * end).collect(),
            Self::From(first) => (2 * first..2 * KEYS.len()).collect(),
        }
    }

    /// The key and the range end, as in a request.
    fn wire(self) -> (&'static str, &'static str) {
        match self {
            Self::Point(key) => (KEYS[key], ""),
            Self::Between(first, end) => (KEYS[first], KEYS[end]),
            Self::From(first) => (KEYS[first], "\0"),
        }
    }
}

/// Granted or needed permissions.
#[derive(Clone, Debug, Default)]
struct Rights {
    read: Pieces,
    write: Pieces,
}

impl Rights {
    fn add(&mut self, kind: Kind, span: Span) {
        if kind != Write {
            self.read.extend(span.pieces());
        }
        if kind != Read {
            self.write.extend(span.pieces());
        }
    }

    fn covers(&self, needed: &Self) -> bool {
        self.read.is_superset(&needed.read) && self.write.is_superset(&needed.write)
    }
}

fn random_kind(random: &mut StdRng) -> Kind {
    [Read, Write, Readwrite, Readwrite][random.random_range(0..4)]
}

/// Random permissions, both for the server and for the model.
fn random_grants(random: &mut StdRng) -> (Vec<Permission<'static>>, Rights) {
    let mut grants: Vec<Permission<'static>> = Vec::new();
    let mut rights = Rights::default();
    for _ in 0..random.random_range(1..10) {
        let (kind, span) = (random_kind(random), Span::random(random));
        let (key, end) = span.wire();
        // A second permission for the same range would replace the first one.
        if !grants.iter().any(|grant| (grant.1, grant.2) == (key, end)) {
            rights.add(kind, span);
            grants.push((kind, key, end));
        }
    }
    (grants, rights)
}

/// Generates a transaction and collects the permissions that it needs.
struct TxnGenerator<'a> {
    random: &'a mut StdRng,
    needs: Rights,
    /// Written keys and deleted ranges. A transaction must not do both to the same key.
    puts: BTreeSet<usize>,
    deletes: Pieces,
}

impl TxnGenerator<'_> {
    fn compare(&mut self) -> pb::Compare {
        let span = Span::random(self.random);
        self.needs.add(Read, span);
        let (key, end) = span.wire();
        pb::Compare {
            range_end: b(end),
            ..exists(key)
        }
    }

    /// A nested transaction (while `depth` is above 0), a put, a deletion or a read. A write that
    /// would conflict with an earlier one becomes a read.
    fn operation(&mut self, depth: usize) -> pb::RequestOp {
        let prev_kv = self.random.random_range(0..3) == 0;
        let also_read = if prev_kv { Readwrite } else { Write };
        match self.random.random_range(0..8) {
            0..3 if depth > 0 => return self.transaction(depth - 1).op(),
            3..5 => {
                let key = self.random.random_range(0..KEYS.len());
                if !self.deletes.contains(&(2 * key)) && self.puts.insert(key) {
                    self.needs.add(also_read, Span::Point(key));
                    return pb::PutRequest {
                        prev_kv,
                        ..put(KEYS[key], "new")
                    }
                    .op();
                }
            }
            5 => {
                let span = Span::random(self.random);
                if !self
                    .puts
                    .iter()
                    .any(|key| span.pieces().contains(&(2 * key)))
                {
                    self.needs.add(also_read, span);
                    self.deletes.extend(span.pieces());
                    let (key, end) = span.wire();
                    return pb::DeleteRangeRequest {
                        prev_kv,
                        ..del_range(key, end)
                    }
                    .op();
                }
            }
            _ => {}
        }
        let span = Span::random(self.random);
        self.needs.add(Read, span);
        let (key, end) = span.wire();
        range(key, end).op()
    }

    fn operations(&mut self, depth: usize) -> Vec<pb::RequestOp> {
        let count = self.random.random_range(0..3);
        (0..count).map(|_| self.operation(depth)).collect()
    }

    fn transaction(&mut self, depth: usize) -> pb::TxnRequest {
        let count = self.random.random_range(0..2);
        let compares = (0..count).map(|_| self.compare()).collect();
        txn(compares, self.operations(depth), self.operations(depth))
    }
}

/// All key-value pairs in a response.
fn returned_kvs(result: &pb::TxnResponse) -> Vec<KeyValue> {
    let mut all = Vec::new();
    for response in &result.responses {
        match response.response.as_ref().unwrap() {
            Response::ResponseRange(range) => all.extend(range.kvs.iter().cloned()),
            Response::ResponsePut(put) => all.extend(put.prev_kv.iter().cloned()),
            Response::ResponseDeleteRange(delete) => all.extend(delete.prev_kvs.iter().cloned()),
            Response::ResponseTxn(txn) => all.extend(returned_kvs(txn)),
        }
    }
    all
}

/// All keys in the store with their mod revisions.
async fn contents(root: &Raw) -> BTreeSet<(String, i64)> {
    let response = root.range(range("\0", "\0")).await.unwrap();
    let text = |kv: &KeyValue| String::from_utf8(kv.key.to_vec()).unwrap();
    let pairs = response.kvs.iter().map(|kv| (text(kv), kv.mod_revision));
    pairs.collect()
}

/// The part of the key space that is this key.
fn piece(key: &str) -> usize {
    let known = KEYS.iter().position(|known| *known == &key[..1]).unwrap();
    2 * known + usize::from(key.len() > 1)
}

/// GHSA-rfx7-8w68-q57q: permissions were not checked in nested transactions.
#[tokio::test]
async fn cve_2026_33343_nested_txn_cannot_bypass_permissions() {
    let seed = match std::env::var("HOLDFAST_SEED") {
        Ok(text) => text.parse().unwrap(),
        Err(_) => rand::rng().random(),
    };
    eprintln!("HOLDFAST_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    let user = auth_server.user("u", &[]).await;
    // One key in each piece of the key space.
    let mut fill = Vec::new();
    for key in KEYS {
        fill.extend([put(key, "old").op(), put(&format!("{key}x"), "old").op()]);
    }
    let rounds = if full_size() { 1_000 } else { 40 };
    let (mut granted, mut refused) = (0, 0);
    for _ in 0..rounds {
        let (grants, rights) = random_grants(&mut random);
        root.role_set("u", &grants).await;
        for _ in 0..15 {
            let depth = random.random_range(0..6);
            let mut generator = TxnGenerator {
                random: &mut random,
                needs: Rights::default(),
                puts: BTreeSet::new(),
                deletes: Pieces::new(),
            };
            let request = generator.transaction(depth);
            let needs = generator.needs;
            root.txn(always(fill.clone())).await.unwrap();
            let before = contents(root).await;
            let response = user.txn(request.clone()).await;
            let after = contents(root).await;
            let context = || format!("{request:#?}\nwith {grants:?}");
            if !rights.covers(&needs) {
                refused += 1;
                assert!(response.is_err(), "permitted: {}", context());
                denied(response);
                assert_eq!(before, after, "{}", context());
                continue;
            }
            granted += 1;
            let response = response.unwrap_or_else(|status| panic!("{status:?}: {}", context()));
            // Check the response as well as the request: it must contain only readable keys.
            for kv in returned_kvs(&response) {
                let key = std::str::from_utf8(&kv.key).unwrap();
                assert!(rights.read.contains(&piece(key)), "{key}: {}", context());
            }
            // Only writable keys have changed.
            for (key, _) in before.symmetric_difference(&after) {
                assert!(rights.write.contains(&piece(key)), "{key}: {}", context());
            }
        }
    }
    // Each outcome must occur in more than 5% of the transactions.
    assert!(
        granted.min(refused) * 20 > rounds * 15,
        "{granted} granted, {refused} refused: the test says little"
    );
}

#[tokio::test]
async fn cve_2026_33343_permissions_are_checked_at_every_nesting_depth() {
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    root.put(put("secret", "value")).await.unwrap();
    let user = auth_server.user("u", &[(Readwrite, "u", "")]).await;
    let forbidden: [(&str, pb::TxnRequest); 7] = [
        ("read", always(vec![get("secret").op()])),
        ("write", always(vec![put("secret", "mine").op()])),
        ("delete", always(vec![del("secret").op()])),
        ("compare", txn(vec![exists("secret")], vec![], vec![])),
        (
            "the other arm",
            txn(vec![], vec![], vec![get("secret").op()]),
        ),
        (
            "beside a permitted one",
            always(vec![put("u", "1").op(), get("secret").op()]),
        ),
        ("from a key on", always(vec![range("u", "\0").op()])),
    ];
    for (what, innermost) in forbidden {
        let mut request = innermost;
        for depth in 0..12 {
            eprintln!("{what} at depth {depth}");
            denied(user.txn(request.clone()).await);
            request = match depth % 3 {
                0 => always(vec![get("u").op(), request.op()]),
                1 => txn(vec![exists("u")], vec![], vec![request.op()]),
                _ => always(vec![txn(vec![], vec![], vec![request.op()]).op()]),
            };
        }
    }
    assert_eq!(root.revision().await, 2);
    // The nesting depth alone does not cause a denial.
    let mut request = always(vec![put("u", "1").op()]);
    for _ in 0..12 {
        request = always(vec![request.op()]);
    }
    user.txn(request).await.unwrap();
    assert_eq!(root.revision().await, 3);
}

/// Within transactions, etcd did not check the previous value and the lease of a put.
#[tokio::test]
async fn cve_2026_44283_prev_kv_and_lease_of_a_put_in_a_txn_are_checked() {
    let auth_server = AuthServer::start().await;
    let root = &auth_server.root;
    root.put(put("w", "secret")).await.unwrap();
    for (id, key) in [(10, "foreign"), (11, "u")] {
        let lease = pb::LeaseGrantRequest { ttl: 600, id };
        root.grant(lease).await.unwrap();
        root.put(put_leased(key, "1", id)).await.unwrap();
    }
    let user = auth_server
        .user("u", &[(Write, "w", ""), (Readwrite, "u", "")])
        .await;
    let prev = || pb::PutRequest {
        prev_kv: true,
        ..put("w", "mine")
    };
    let prev_delete = || pb::DeleteRangeRequest {
        prev_kv: true,
        ..del("w")
    };
    let leased = || put_leased("w", "mine", 10);
    let before = root.revision().await;
    for forbidden in [prev().op(), prev_delete().op(), leased().op()] {
        let inner = always(vec![forbidden.clone()]);
        for request in [
            inner.clone(),
            txn(vec![], vec![], vec![forbidden.clone()]),
            always(vec![inner.clone().op()]),
            txn(vec![], vec![], vec![inner.clone().op()]),
            txn(
                vec![exists("u")],
                vec![get("u").op()],
                vec![txn(vec![], vec![], vec![forbidden.clone()]).op()],
            ),
        ] {
            eprintln!("{request:?}");
            denied(user.txn(request).await);
        }
    }
    denied(user.put(prev()).await);
    denied(user.put(leased()).await);
    denied(user.delete(prev_delete()).await);
    assert_eq!(root.revision().await, before);
    // The user can write all keys of this lease.
    let request = always(vec![always(vec![put_leased("w", "mine", 11).op()]).op()]);
    user.txn(request).await.unwrap();
}
