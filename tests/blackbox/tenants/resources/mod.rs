//! No RPC or page lets a client hold memory, descriptors or threads without a bound.
//!
//! The attacks are generated from the API's descriptors, the gateway's OpenAPI document and the
//! table of HTTP pages. There are thousands, so each starts with a few calls. The number of calls
//! doubles as long as the server's resource usage grows with it. That growth must stop before the
//! usage exceeds a bound.
//!
//! `HOLDFAST_ENDPOINT=Range` attacks only the paths with this text.

mod attacks;
mod caller;
mod requests;
mod usage;

use super::create;
use attacks::{Attack, Front};
use caller::{Caller, Calls};
use holdfast_certs::Issued;
use holdfast_harness::security::{self, Dial, Site};
use holdfast_harness::wire::{get, put, put_leased, values};
use holdfast_harness::{
    Kind, PATIENCE, Raw, Server, eventually, free_port, full_size, holdfast_only, peak_rss_bytes,
    server_binary, soon,
};
use holdfast_proto::etcdserverpb::LeaseGrantRequest;
use requests::{Api, LEASE};
use std::os::unix::fs::PermissionsExt;
use std::{env, fs};
use usage::Usage;

const MIB: u64 = 1 << 20;
const BUDGET_BYTES: u64 = 16 * MIB;
const MEMORY_BYTES_MAX: u64 = BUDGET_BYTES + 256 * MIB;
/// What the store, its caches and the new tenants may keep after all attacks.
const KEPT_BYTES_MAX: u64 = 128 * MIB;
/// How many more files the log and the store may keep open after all attacks.
const KEPT_FILES_MAX: u64 = 32;
/// The server's `ulimit -n`, and how many of these descriptors must stay free.
const DESCRIPTORS: u64 = 1_024;
const FREE_DESCRIPTORS_MIN: u64 = 512;
const THREADS_MAX: u64 = 64;

/// An attack is not doubled if its connections and calls have taken less memory than this each.
const CONNECTION_BYTES: u64 = 96 << 10;
const CALL_BYTES: u64 = 16 << 10;
/// The number of calls when all attacks run at once, which exposes smaller costs for each call.
const CROWD_CALLS: u32 = 60_000;
const CALLS_PER_CONNECTION: u32 = 128;

struct Target {
    server: Server,
    site: Site,
    port: u16,
    admin: Raw,
    neighbour: Raw,
    /// The server's usage before any attack.
    idle: Usage,
}

fn request_bytes_max() -> usize {
    if full_size() { 1_300_000 } else { 200_000 }
}

impl Target {
    async fn start() -> Target {
        let (site, port) = (Site::new(), free_port());
        let (script, binary) = (site.path("holdfast"), server_binary());
        let lines = format!(
            "#!/bin/sh\nulimit -n {DESCRIPTORS}\nexec '{}' \"$@\"\n",
            binary.display()
        );
        fs::write(&script, lines).unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
        let options = (site.flags(port, free_port()).holdfast_binary(script))
            // Otherwise freed memory stays resident for a second, and hides the next attack.
            .env("_RJEM_MALLOC_CONF", "dirty_decay_ms:0")
            .flag("--profile=strict")
            .flag("--workers=2")
            .flag("--enable-v2")
            .flag("--unsafe-no-fsync")
            .flag(format!("--quota-backend-bytes={}", 8 * MIB))
            .flag(format!("--max-request-bytes={}", request_bytes_max()))
            .flag(format!("--memory-budget-bytes={BUDGET_BYTES}"));
        let server = Server::start_with(options);
        let raw = async |shown: Issued| {
            Dial::tls(port, site.tls(Some(&shown), "h2"))
                .raw()
                .await
                .unwrap()
        };
        let admin = raw(site.client("root")).await;
        let neighbour = raw(create(&admin, "neighbour").await.client("root")).await;
        neighbour
            .put(put("long", &"v".repeat(64 << 10)))
            .await
            .unwrap();
        Target {
            idle: Usage::when_idle(server.pid()).await,
            server,
            site,
            port,
            admin,
            neighbour,
        }
    }

    fn caller(&self, name: &'static str, shown: &Issued) -> Caller {
        let [http2, http1] =
            ["h2", "http/1.1"].map(|alpn| Dial::tls(self.port, self.site.tls(Some(shown), alpn)));
        Caller { name, http2, http1 }
    }

    /// Creates a tenant with the keys, lease, user and role that the requests name. Returns three
    /// callers: one without a user, an ordinary user, and root.
    async fn new_tenant(&self, name: &str) -> [Caller; 3] {
        let owner = create(&self.admin, name).await;
        let callers = ["", "user", "root"].map(|name| self.caller(name, &owner.client(name)));
        let root = callers[2].http2.raw().await.unwrap();
        for name in ["user", "k"] {
            root.user_add_without_password(name).await.unwrap();
            root.role_add(name).await.unwrap();
            root.role_grant(name, (Kind::Readwrite, "\0", "\0"))
                .await
                .unwrap();
            root.user_grant_role(name, name).await.unwrap();
        }
        let user = callers[1].http2.raw().await.unwrap();
        user.grant(LeaseGrantRequest {
            id: LEASE,
            ttl: 3_600,
        })
        .await
        .unwrap();
        // A streamed range needs two messages for these keys.
        for key in 10..22 {
            let request = put_leased(&format!("k/{key}"), &"v".repeat(8 << 10), LEASE);
            user.put(request).await.unwrap();
        }
        callers
    }

    /// Returns the server's usage, after asserting that it is within the bounds.
    async fn measure(&self, what: &str) -> Usage {
        let usage = Usage::when_idle(self.server.pid()).await;
        let peak = peak_rss_bytes(self.server.pid());
        assert!(peak <= MEMORY_BYTES_MAX, "{what}: {} MiB", peak / MIB);
        let free = DESCRIPTORS - usage.sockets - usage.files;
        assert!(free >= FREE_DESCRIPTORS_MIN, "{what}: {usage:?}");
        assert!(usage.threads <= THREADS_MAX, "{what}: {usage:?}");
        usage
    }

    /// Checks that another tenant is served, even with a request and a response that exceed the
    /// memory which every connection is guaranteed.
    async fn serves_neighbour(&self, what: &str) {
        self.neighbour.put(put("k", "v")).await.expect(what);
        let mut request = get("long");
        request.range_end = vec![b'm'; 32 << 10].into();
        let read = self.neighbour.range(request).await.expect(what);
        assert_eq!(values(&read).len(), 1, "{what}");
    }

    /// Waits until the server has closed and freed what the attackers had.
    async fn released(&self, what: &str) -> Usage {
        let is_released = async || {
            let usage = Usage::when_idle(self.server.pid()).await;
            let is_released = usage.sockets <= self.idle.sockets
                && usage.files <= self.idle.files + KEPT_FILES_MAX
                && usage.memory_bytes <= self.idle.memory_bytes + KEPT_BYTES_MAX;
            is_released.then_some(usage)
        };
        eventually(PATIENCE, &format!("the release after {what}"), is_released).await
    }

    /// Doubles the number of calls until the new calls add little to the server's usage. Then
    /// closes them all, and returns the remaining usage.
    async fn withstands(&self, caller: &Caller, attack: &Attack, mut before: Usage) -> Usage {
        let Attack {
            name, front, path, ..
        } = attack;
        let what = format!("{front:?} {path:.60}, {name}, by {:?}", caller.name);
        let (first, per_connection) = match front {
            Front::WebSocket => (2, 1),
            _ if attack.body.len() > 4_000 || name.starts_with("compressed") => {
                (4, CALLS_PER_CONNECTION)
            }
            _ => (16, CALLS_PER_CONNECTION),
        };
        let (mut count, mut open) = (if full_size() { 4 * first } else { first }, Vec::new());
        loop {
            let connections = u32::div_ceil(count, per_connection);
            for _ in 0..connections {
                open.extend(caller.call(attack, count / connections).await);
            }
            let after = self.measure(&what).await;
            let little = u64::from(connections) * CONNECTION_BYTES + u64::from(count) * CALL_BYTES;
            if after.memory_bytes < before.memory_bytes + little
                && after.files + after.threads
                    < before.files + before.threads + u64::from(count / 2)
            {
                break;
            }
            (before, count) = (after, 2 * count);
        }
        // An unread response can count against the budget without taking memory, and each
        // connection has an allowance. So long responses are also tried on as many connections as
        // possible.
        let is_long = open.len() > 1 && *front != Front::WebSocket || *front == Front::Page;
        if name == attacks::UNREAD && is_long && (caller.name == "root" || full_size()) {
            open.extend(caller.call_on_all_connections(attack).await);
            self.measure(&what).await;
        }
        self.serves_neighbour(&what).await;
        drop(open);
        self.released(&what).await
    }

    /// Makes all these attacks at once, on more connections than the server accepts.
    async fn withstands_crowd(&self, caller: &Caller, attacks: &[Attack], name: &str) {
        let what = format!("all calls at once, {name}, by {:?}", caller.name);
        let attacks: Vec<_> = attacks.iter().filter(|it| it.name == name).collect();
        let mut open: Vec<Calls> = Vec::new();
        for attack in &attacks {
            open.extend(
                caller
                    .call(attack, (CROWD_CALLS / attacks.len() as u32).min(15_000))
                    .await,
            );
        }
        open.extend(
            caller
                .call_on_all_connections(&Attack::new(Front::Page, "/version"))
                .await,
        );
        self.measure(&what).await;
        self.serves_neighbour(&what).await;
        let newcomer = self
            .caller("root", &self.site.client("root"))
            .http2
            .raw()
            .await;
        newcomer
            .expect(&what)
            .put(put("k", "v"))
            .await
            .expect(&what);
        drop(open);
        self.released(&what).await;
    }
}

#[tokio::test]
#[ignore = "slow: thousands of attacks"]
async fn no_rpc_or_page_holds_resources_without_a_bound() {
    holdfast_only!();
    let (target, api) = (Target::start().await, Api::read());
    let [_, user, _] = target.new_tenant("first").await;
    let openapi = security::get(&user.http1, "/openapi.json").await.unwrap();
    let openapi = serde_json::from_str(openapi.body()).unwrap();
    let attacks_on = |path| attacks::on(path, &api, &openapi, request_bytes_max() - 1_000);

    // Generated requests must reach the handlers on each front.
    let mut valid = attacks_on("/etcdserverpb.KV/Range");
    valid.retain(|attack| attack.name == attacks::UNREAD);
    assert_eq!(valid.len(), 3);
    for attack in valid {
        let mut call = user.call(&attack, 1).await.unwrap();
        soon("a response", call.succeeds(attack.front)).await;
    }

    let (mut endpoints, mut short) = (attacks::endpoints(&api), Vec::new());
    endpoints.retain(|path| path.contains(&env::var("HOLDFAST_ENDPOINT").unwrap_or_default()));
    for (number, endpoint) in endpoints.into_iter().enumerate() {
        // The calls may change or delete anything in their tenant.
        let callers = target.new_tenant(&format!("attacked-{number}")).await;
        let (mut usage, mut attacks) =
            (target.released("a new tenant").await, attacks_on(endpoint));
        for (turn, caller) in callers.iter().enumerate() {
            // These two attacks take longest, and reach no handler. So only one caller runs them
            // for each endpoint.
            let is_skipped = |name: &str| {
                matches!(name, "unfinished" | "a long token") && turn != number % 3 && !full_size()
            };
            for attack in attacks.iter().filter(|attack| !is_skipped(&attack.name)) {
                usage = target.withstands(caller, attack, usage).await;
            }
        }
        attacks.retain(|attack| attack.body.len() < 1_000 && attack.front != Front::WebSocket);
        short.extend(attacks);
    }
    for caller in target.new_tenant("last").await {
        for name in ["announced", attacks::UNREAD] {
            target.withstands_crowd(&caller, &short, name).await;
        }
    }
}
