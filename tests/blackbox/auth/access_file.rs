//! Tests of `holdfastctl access`, `whoami`, `can-i`, `who-can` and `--token-file`.

use std::{
    fs,
    io::Write,
    process::{Command, Stdio},
};

use holdfast_harness::{
    AuthServer, CTL_TIMEOUTS, Kind, ROOT_PASSWORD, Running, Server, holdfast_only, password_of,
    security::holdfastctl, wire::put,
};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use serde_json::{Value, json};

const SHOP: &str = "\
roles:
  shop:
    permissions:
      - {access: read, prefix: /shop/}
users:
  bob:
    roles: [shop]
";

fn command(server: &Server, line: &str) -> Command {
    let mut command = Command::new(holdfastctl());
    command.env_clear().envs(CTL_TIMEOUTS);
    command.env("ETCDCTL_ENDPOINTS", server.endpoint());
    command.current_dir(server.folder()).args(line.split(' '));
    command
}

/// Checks the exit code, and returns standard output followed by standard error.
#[track_caller]
fn ctl(server: &Server, line: &str, code: i32) -> String {
    let output = command(server, line).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {text}");
    text
}

#[track_caller]
fn ctl_json(server: &Server, line: &str, code: i32) -> Value {
    serde_json::from_str(&ctl(server, &format!("{line} -w json"), code)).unwrap()
}

/// Replaces a file atomically, as a kubelet does.
fn save(server: &Server, name: &str, text: &str) {
    let part = server.folder().join("part");
    fs::write(&part, text).unwrap();
    fs::rename(part, server.folder().join(name)).unwrap();
}

/// A random subset, in the original order.
fn some_of<T: Copy>(random: &mut StdRng, all: &[T]) -> Vec<T> {
    all.iter()
        .copied()
        .filter(|_| random.random_bool(0.6))
        .collect()
}

/// Joins the items with commas, in random order.
fn shuffled(random: &mut StdRng, mut items: Vec<String>) -> String {
    items.shuffle(random);
    items.join(", ")
}

/// A random access file, unordered and in YAML's flow style, and the text that `access export` must
/// print after that file is applied.
fn random_file(random: &mut StdRng) -> (String, String) {
    /// Each range as the file spells it, and as the export does.
    const RANGES: [(&str, &str); 5] = [
        (r#"from: "\0""#, r#"prefix: """#),
        ("from: /a/, to: /a0", "prefix: /a/"),
        ("to: d, from: b", "from: b, to: d"),
        ("key: {base64: eAo=}", r#"key: "x\n""#),
        ("prefix: {base64: /w==}", r#"from: {base64: "/w=="}"#),
    ];
    // Names that need quotes in YAML.
    let mut names = some_of(random, &["\"1\"", "\"a: b\"", "\"null\""]);
    names.push("shop");
    let (mut normal, mut roles) = ("roles:\n".to_owned(), Vec::new());
    for name in &names {
        let (ranges, mut permissions) = (some_of(random, &RANGES), Vec::new());
        let head = if ranges.is_empty() {
            " {}"
        } else {
            "\n    permissions:"
        };
        normal += &format!("  {name}:{head}\n");
        for (given, exported) in ranges {
            let access = ["read", "write", "readwrite"][random.random_range(0..3_usize)];
            permissions.push(format!("{{{given}, access: {access}}}"));
            normal += &format!("      - {{access: {access}, {exported}}}\n");
        }
        let permissions = shuffled(random, permissions);
        roles.push(format!("{name}: {{permissions: [{permissions}]}}"));
    }
    normal += "users:\n";
    let mut users = vec!["root: {roles: [root]}".to_owned()];
    for name in some_of(random, &["\"#\"", "alice", "\"bö b\""]) {
        let (granted, size) = (some_of(random, &names), random.random_range(1..3_u64));
        normal += &format!("  {name}:\n");
        if !granted.is_empty() {
            normal += &format!("    roles: [{}]\n", granted.join(", "));
        }
        normal += &format!("    limits:\n      quota-bytes: {size}Mi\n");
        // The file repeats each role and gives the size in KiB. The export does neither.
        let twice = granted.repeat(2).into_iter().map(str::to_owned).collect();
        let (granted, size) = (shuffled(random, twice), size << 10);
        users.push(format!(
            "{name}: {{limits: {{quota-bytes: {size}Ki}}, roles: [{granted}]}}"
        ));
    }
    normal += "  root:\n    roles: [root]\n";
    let (users, roles) = (shuffled(random, users), shuffled(random, roles));
    (format!("users: {{{users}}}\nroles: {{{roles}}}\n"), normal)
}

#[tokio::test]
async fn after_apply_with_prune_the_export_is_the_normalised_file() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let (server, root) = (&auth_server.server, &auth_server.root);
    save(
        server,
        "token",
        &root.authenticate("root", ROOT_PASSWORD).await.unwrap(),
    );
    let access = |line: &str| ctl(server, &format!("access {line} --token-file token"), 0);
    auth_server
        .add_user("alice", &[(Kind::Write, "k", "")])
        .await;
    let seed = std::env::var("HOLDFAST_SEED").map_or(1, |seed| seed.parse::<u64>().unwrap());
    eprintln!("HOLDFAST_SEED={seed}");
    let random = &mut StdRng::seed_from_u64(seed);
    // Each round begins with the random state that the previous one left.
    for _ in 0..10 {
        let (file, normal) = random_file(random);
        save(server, "f", &file);
        access("apply -f f --prune");
        assert_eq!(access("export"), normal, "{file}");
        let revision = root.auth_revision().await;
        let unchanged = format!("Nothing changed in tenant inside at auth revision {revision}\n");
        assert_eq!(access("apply -f f --prune"), unchanged);
        save(server, "f", &normal);
        assert_eq!(access("apply -f f --prune"), unchanged);
    }
}

#[test]
fn diff_shows_what_apply_then_changes() {
    holdfast_only!();
    let server = &Server::start();
    save(server, "first", &ctl(server, "access export", 0));
    assert!(ctl(server, "access diff -f first --prune", 0).starts_with("No differences"));
    save(server, "f", SHOP);
    // The exit code 9 means that there are differences.
    let diff = ctl_json(server, "access diff -f f", 9);
    assert_eq!(
        diff["changes"][1],
        json!({"kind": "user", "name": "bob", "action": "created"})
    );
    let revision = diff["auth_revision"].as_u64().unwrap();
    let apply = format!("access apply -f f --auth-revision {revision}");
    let end = format!("tenant inside at auth revision {}\n", revision + 2);
    let expected = format!("role shop created\nuser bob created\nApplied to {end}");
    assert_eq!(ctl(server, &apply, 0), expected);
    let export = ctl_json(server, "access export", 0);
    assert_eq!(export["spec"]["users"]["bob"], json!({"roles": ["shop"]}));

    // The apply above has advanced the auth revision, so the same command line is now refused.
    save(server, "f", &SHOP.replace("[shop]", "[holdfast:backup]"));
    assert!(ctl(server, &apply, 1).contains("revision"));
    let lines = "  bob:\n-   roles: [shop]\n+   roles: [holdfast:backup]";
    let expected = format!("user bob would be changed\n{lines}\nCompared with {end}");
    assert_eq!(ctl(server, "access diff -f f", 9), expected);
    let pruned = ctl(server, "access apply -f first --prune", 0);
    assert!(
        pruned.starts_with("role shop deleted\nuser bob deleted\n"),
        "{pruned}"
    );
}

#[test]
fn a_refused_file_is_named_with_its_line_and_changes_nothing() {
    holdfast_only!();
    let server = &Server::start();
    let before = ctl(server, "access export", 0);
    // An invalid addition to the file, and the line that the error must name.
    for (more, line) in [
        ("  alice:\n    roles:\n      - shop\n      - unknown\n", 11),
        ("    limits: {unknown: 1}\n", 8),
        ("    password: x\n", 8),
        (
            "issuers:\n  a:\n    audience: a\n    url: https://a.test\n",
            11,
        ),
    ] {
        save(server, "f", &format!("{SHOP}{more}"));
        for verb in ["diff", "apply"] {
            let error = ctl(server, &format!("access {verb} -f f"), 3);
            assert!(error.starts_with(&format!("Error: f:{line}: ")), "{error}");
        }
    }
    assert!(ctl(server, "access apply -f - --prune", 3).contains("<stdin>:1: the file is empty"));
    save(server, "f", SHOP);
    assert!(ctl(server, "access apply -f f --prune", 1).contains("lock out"));
    assert!(ctl(server, "access apply -f f -f f", 128).contains("only once"));
    assert_eq!(ctl(server, "access export", 0), before);
}

#[test]
fn whoami_can_i_and_who_can_explain_their_results() {
    holdfast_only!();
    let server = &Server::start();
    let mut apply = command(server, "access apply -f -")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    apply
        .stdin
        .take()
        .unwrap()
        .write_all(SHOP.as_bytes())
        .unwrap();
    assert!(apply.wait().unwrap().success());

    let caller = ctl(server, "whoami", 0);
    let expected = "Tenant: inside\nUser: root\nRoles: [root]\nMethod: certificate\nExpires: ";
    assert!(caller.starts_with(expected), "{caller}");
    // The exit code 10 means "no".
    for (line, code, expected) in [
        ("can-i write k --from-key", 0, "yes\nGranted by: [root]\n"),
        (
            "can-i read /shop/a --as bob",
            0,
            "yes\nGranted by: [shop]\n",
        ),
        (
            "can-i read /shop/ /z --as bob",
            10,
            "no\nPartly granted by: [shop]\nMissing: {access: read, from: /shop0, to: /z}\n",
        ),
        (
            "who-can read / --prefix",
            0,
            "user bob, partly granted by [shop]\nuser root, granted by [root]\n",
        ),
        (
            "who-can read /shop/ --prefix",
            0,
            "user bob, granted by [shop]\nuser root, granted by [root]\n",
        ),
    ] {
        assert_eq!(ctl(server, line, code), expected);
    }
    let response = ctl_json(server, "can-i readwrite /shop/ --prefix --as bob", 10);
    assert_eq!(response["allowed"], false);
    assert_eq!(
        response["uncovered"],
        json!([{"access": "write", "prefix": "/shop/"}])
    );
    let root = json!({"kind": "user", "name": "root", "roles": ["root"], "partial": false});
    assert_eq!(
        ctl_json(server, "who-can write k", 0)["grantees"],
        json!([root])
    );
    // An unset shell variable must not turn the question into one about the caller.
    ctl(server, "can-i read k --as=", 1);
}

#[tokio::test]
async fn a_watch_continues_with_the_new_token_in_the_file() {
    holdfast_only!();
    let auth_server = AuthServer::start().await;
    let (server, root) = (&auth_server.server, &auth_server.root);
    let whoami = "whoami --token-file token";
    assert!(ctl(server, whoami, 128).contains("cannot read --token-file token"));
    save(server, "token", "\n");
    assert!(ctl(server, whoami, 128).contains("must contain a token"));
    save(server, "token", "wrong");
    assert!(ctl(server, whoami, 1).contains("invalid auth token"));

    // With two users, the first token can become invalid while the second is in the file.
    let mut tokens = Vec::new();
    for name in ["old", "new"] {
        auth_server.add_user(name, &[(Kind::Read, "k", "")]).await;
        tokens.push(root.authenticate(name, &password_of(name)).await.unwrap() + "\n");
    }
    save(server, "token", &tokens[0]);
    assert_eq!(ctl_json(server, whoami, 0)["user"], "old");
    let watch = Running::start(&mut command(server, "watch k --rev 1 --token-file token"));
    root.put(put("k", "first")).await.unwrap();
    watch.wait_for_line("first");
    save(server, "token", &tokens[1]);
    root.change_password("old", "another long password")
        .await
        .unwrap();
    root.put(put("k", "second")).await.unwrap();
    watch.wait_for_line("second");
    assert_eq!(
        watch.output.lines(),
        ["PUT", "k", "first", "PUT", "k", "second"]
    );
}
