//! `holdfastctl` as the administrators and jobs of a tenant use it.

use holdfast_harness::security::{Site, TlsServer, holdfastctl};
use holdfast_harness::{CTL_TIMEOUTS, holdfast_only, outcome};
use std::process::Command;

/// A caller is the path of its certificate and key, without their extensions.
const PLATFORM: &str = "root";
const ROOT: &str = "acme/client";

/// A server with the tenant `acme`.
struct Acme<'a> {
    site: &'a Site,
    server: TlsServer<'a>,
}

impl<'a> Acme<'a> {
    fn create(site: &'a Site, flags: &str) -> Self {
        site.client("root").write(&site.path(""), PLATFORM).unwrap();
        let server = site.strict(&[]);
        let acme = Acme { site, server };
        acme.run_ok(PLATFORM, &format!("tenant create acme --out=acme {flags}"));
        acme
    }

    fn run(&self, caller: &str, arguments: &str) -> Result<String, String> {
        let endpoint = format!("https://127.0.0.1:{}", self.server.port);
        outcome(
            Command::new(holdfastctl())
                .envs(CTL_TIMEOUTS)
                .env("ETCDCTL_ENDPOINTS", endpoint)
                .env("ETCDCTL_CACERT", "ca.crt")
                .env("ETCDCTL_CERT", format!("{caller}.crt"))
                .env("ETCDCTL_KEY", format!("{caller}.key"))
                .current_dir(self.site.path(""))
                .args(arguments.split_whitespace()),
        )
    }

    #[track_caller]
    fn run_ok(&self, caller: &str, arguments: &str) -> String {
        self.run(caller, arguments).expect(arguments)
    }

    #[track_caller]
    fn refuses(&self, caller: &str, arguments: &str, parts: &[&str]) {
        let output = self.run(caller, arguments).expect_err(arguments);
        for part in parts {
            assert!(
                output.contains(part),
                "{arguments}: no {part:?} in {output}"
            );
        }
    }

    /// Creates a user with a role, and returns it as a caller.
    fn user(&self, name: &str, role: &str) -> String {
        self.run_ok(ROOT, &format!("user add {name} --no-password"));
        self.run_ok(ROOT, &format!("user grant-role {name} {role}"));
        self.run_ok(
            ROOT,
            &format!("cert create-client --tenant=acme --user={name} --out=acme"),
        );
        format!("acme/client-{name}")
    }

    /// Creates a certificate of `acme` that names no user, and returns it as a caller.
    fn anyone(&self) -> &'static str {
        self.run_ok(
            ROOT,
            "cert create-client --tenant=acme --no-user --out=acme",
        );
        "acme/client-anyone"
    }
}

#[test]
fn a_tenants_certificate_without_a_user_permits_a_login() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    let anyone = acme.anyone();
    acme.run_ok(ROOT, "user add alice:long-enough-password");
    acme.run_ok(anyone, "--user=alice:long-enough-password user get alice");
    acme.refuses(anyone, "user get alice", &["user name is empty"]);
}

#[test]
fn a_client_without_a_user_is_told_how_to_log_in() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    let anyone = acme.anyone();
    for command in [
        "get a",
        "watch a",
        "lock a",
        "snapshot save a.db",
        "defrag",
        "endpoint status",
    ] {
        acme.refuses(anyone, command, &["--cert", "--user", "--token-file"]);
    }
}

#[test]
fn a_denial_names_the_missing_permission() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    acme.run_ok(ROOT, "role add app");
    let alice = acme.user("alice", "app");
    for (command, reason) in [
        ("put x 1", "alice lacks the permission to write \"x\""),
        ("snapshot save a.db", "holdfast:backup"),
        ("defrag", "holdfast:maintenance"),
        ("watch x", "permission denied"),
    ] {
        acme.refuses(&alice, command, &[reason, "whoami", "can-i"]);
    }
}

#[test]
fn a_refusal_says_whose_limit_is_reached() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "--limit=bytes=8Ki,keys=1,value-bytes=1k,leases=0");
    let put = |bytes: usize| format!("put a {}", "v".repeat(bytes));
    acme.run_ok(ROOT, "put a 1 --max-request-bytes=1Ki --max-recv-bytes=1M");
    for (command, limit) in [
        ("put b 1", "keys=1"),
        (put(1001).as_str(), "value-bytes=1000"),
        ("lease grant 60", "leases=0"),
    ] {
        let reason = format!("\nReason: tenant acme has the limit {limit}\n");
        acme.refuses(ROOT, command, &[&reason, "tenant update"]);
    }
    let alice = acme.user("alice", "root");
    acme.run_ok(ROOT, "user limit alice quota-bytes=0.5Ki");
    let of_user = ["user alice holds 0 of 512 bytes", "user limit"];
    acme.refuses(&alice, &put(600), &of_user);
    // The first put raises the alarm, which refuses the second.
    for bytes in [9000, 1] {
        let of_tenant = ["tenant acme", "of 8192 bytes", "alarm disarm"];
        acme.refuses(ROOT, &put(bytes), &of_tenant);
    }
}

#[test]
fn adding_root_says_what_to_do_instead() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    acme.refuses(ROOT, "user add root --no-password", &["user passwd root"]);
    for command in ["role add root", "role add holdfast:backup"] {
        acme.refuses(ROOT, command, &["Leave this step out", "grant-role"]);
    }
    acme.run_ok(ROOT, "role add app");
    let output = acme.run(ROOT, "role add app").unwrap_err();
    assert!(output.ends_with("role name already exists\n"), "{output}");
}

#[test]
fn the_user_of_an_api_server_uses_all_keys_but_cannot_change_access() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "--limit=user-quota-bytes=1");
    let api_server = "acme/client-kube-apiserver";
    let granted = acme.run_ok(api_server, "lease grant 900");
    let lease = granted.split(' ').nth(1).unwrap();
    acme.run_ok(api_server, &format!("put /registry/a 1 --lease={lease}"));
    for command in [
        "put compact_rev_key 2",
        "compaction 2",
        "get / --prefix",
        "endpoint status",
    ] {
        acme.run_ok(api_server, command);
    }
    for command in [
        "user add other --no-password",
        "user grant-role kube-apiserver root",
        "auth disable",
        "snapshot save a.db",
    ] {
        acme.refuses(api_server, command, &["permission denied"]);
    }
    assert!(
        !acme
            .run_ok(PLATFORM, "user list")
            .contains("kube-apiserver")
    );

    // The user keeps its permissions in a rollback.
    acme.run_ok(ROOT, "snapshot save a.db");
    acme.run_ok(ROOT, "restore tenant acme a.db --with-users");
    acme.run_ok(api_server, "put /registry/b 1");
    acme.run_ok(api_server, "defrag");
}

#[test]
fn the_commands_of_a_job_need_only_its_built_in_role() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    acme.run_ok(ROOT, "put a 1");
    for (duty, commands) in [
        ("backup", "snapshot save a.db,endpoint hashkv"),
        (
            "maintenance",
            "endpoint status,compaction 2,defrag,alarm disarm",
        ),
        (
            "monitoring",
            "top --once,tenant get,tenant usage,alarm list",
        ),
    ] {
        let job = acme.user(duty, &format!("holdfast:{duty}"));
        for command in commands.split(',') {
            acme.run_ok(&job, command);
        }
        acme.refuses(&job, "get a", &["permission denied"]);
    }
}

#[test]
fn the_platforms_monitoring_user_sees_the_alarms_of_tenants() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    // The tenant must really be full, or the leader clears the alarm after a few seconds.
    let put = format!("put a {}", "v".repeat(1000));
    acme.run_ok(ROOT, &put);
    acme.run_ok(PLATFORM, "tenant update acme --limit=bytes=1k");
    acme.refuses(ROOT, &put, &["NOSPACE"]);
    site.client("job").write(&site.path(""), "job").unwrap();
    acme.run_ok(PLATFORM, "user add job --no-password");
    acme.run_ok(PLATFORM, "user grant-role job holdfast:monitoring");
    assert!(acme.run_ok("job", "tenant list").contains("NOSPACE"));
    assert!(acme.run_ok("job", "tenant usage").contains("acme"));
    acme.run_ok("job", "top --once");
    acme.refuses("job", "alarm list", &["acme"]);
}
