//! Attacks on the console from other origins, with wrong tokens and with hostile stored data.

use super::{Browser, Console, between, kinds, open_as_root, put, root, stored};
use holdfast_harness::{AuthServer, Kind, PATIENCE, ROOT_PASSWORD, ServerOptions, eventually};
use std::{
    fs,
    io::{BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::PermissionsExt,
    sync::mpsc::{Receiver, channel},
    thread,
};

const MARKUP: &str =
    r#""'></textarea></code><img src=x onerror="attacked=1"><script>attacked=1</script>"#;

/// Serves a page. Returns the port, and the header lines that it receives.
fn hostile_server(address: &str, page: String) -> (u16, Receiver<String>) {
    let listener = TcpListener::bind(address).unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, lines) = channel();
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            let (sender, page) = (sender.clone(), page.clone());
            thread::spawn(move || {
                let head = BufReader::new(&stream).lines().map_while(Result::ok);
                for line in head.take_while(|line| !line.is_empty()) {
                    let _ = sender.send(line);
                }
                let _ = write!(
                    stream,
                    "HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n\r\n{page}"
                );
            });
        }
    });
    (port, lines)
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn other_origins_and_wrong_tokens_do_nothing_in_a_browser() {
    let auth_server = AuthServer::start().await;
    let console = Console::as_root(&auth_server.server);
    let rebinding = format!("MAP evil.example {},", console.ip());
    let mut browser = Browser::with_host_rules(&rebinding);
    browser.open(&format!("{}x", console.link));
    browser.sees(&["This link is wrong"]);
    // DNS rebinding: an attacker's name resolves to the console's address.
    browser.open(&console.link.replace(console.ip(), "evil.example"));
    browser.sees(&["answers only at the address"]);
    browser.open(&console.link);
    browser.go("edit?new");
    let base = browser.evaluate("new URL('.', location).href");
    let base = base.as_str().unwrap();
    let form_token = browser.evaluate("document.querySelector('[name=form]').value");
    // A page of another origin knows the secret path and the form's token, and still achieves
    // nothing.
    let page = include_str!("attack.html")
        .replace("BASE", base)
        .replace("FORM_TOKEN", form_token.as_str().unwrap());
    let (port, received) = hostile_server(&format!("{}:0", console.ip()), page);
    for host in [console.ip(), "evil.example"] {
        browser.open(&format!("http://{host}:{port}/"));
        browser.sees(&["Successes: [], cookies: []"]);
        browser.evaluate("document.forms[0].target = ''; document.forms[0].submit()");
        browser.sees(&["does not answer requests from other pages"]);
    }
    assert_eq!(stored(&auth_server.root, "attacked").await, None);
    // The browser has not sent the session's cookie to the other port.
    let lines: Vec<_> = received.try_iter().collect();
    assert!(lines.iter().any(|line| line.contains("/any/path")));
    assert!(
        !lines.iter().any(|line| line.contains("holdfast-console")),
        "{lines:?}"
    );

    // The link works only once, but the session continues.
    browser.open(&console.link);
    browser.sees(&["has been used"]);
    browser.open(base);
    browser.sees(&["Overview"]);
}

#[tokio::test]
async fn each_check_of_a_request_refuses_on_its_own() {
    let auth_server = AuthServer::start().await;
    let console = Console::as_root(&auth_server.server);
    let status = |response: &str| between(response, " ", " ").to_owned();
    for header in [
        "Sec-Purpose: prefetch",
        "Sec-Fetch-Dest: image",
        "Host: evil.example",
    ] {
        assert_eq!(
            status(&console.send("GET", console.token_path(), &[header], "")),
            "403"
        );
    }
    for path in ["/", "/?token=", "/overview", "//overview"] {
        assert_eq!(status(&console.send("GET", path, &[], "")), "403");
    }
    let session = console.sign_in();
    let page = session.get("edit?new");
    for header in [
        "default-src 'none'; script-src 'self'; style-src 'self';",
        "frame-ancestors 'none'",
        "cache-control: no-store",
        "referrer-policy: no-referrer",
    ] {
        assert!(page.contains(header), "{header}");
    }
    let form = format!(
        "key=k&format=lf&form={}",
        between(&page, r#"name="form" value=""#, "\"")
    );
    let (path, cookie) = (format!("{}edit", session.base), session.cookie.as_str());
    let other_port = format!("Origin: http://{}:1", console.ip());
    // Each request has a path, headers and a body, with exactly one defect.
    let refused: [(&str, &[&str], &str); 9] = [
        (&path, &[], &form),
        (&path, &["Cookie: holdfast-console="], &form),
        ("/other/edit", &[cookie], &form),
        (&path, &[cookie], "key=k&format=lf"),
        (&path, &[cookie, "Host: evil.example"], &form),
        (&path, &[cookie, &other_port], &form),
        (&path, &[cookie, "Origin: null"], &form),
        (&path, &[cookie, "Sec-Fetch-Site: same-site"], &form),
        (&path, &[cookie, "Sec-Fetch-Site: cross-site"], &form),
    ];
    for (path, headers, body) in refused {
        assert_eq!(
            status(&console.send("POST", path, headers, body)),
            "403",
            "{headers:?}"
        );
    }
    // A GET changes nothing. The POST without a defect succeeds.
    session.get(&format!("edit?{form}"));
    assert_eq!(stored(&auth_server.root, "k").await, None);
    assert_eq!(
        status(&console.send("POST", &path, &[cookie], &form)),
        "303"
    );
    assert!(stored(&auth_server.root, "k").await.is_some());
    // All of 127.0.0.0/8 reaches a socket that listens on all addresses.
    assert!(TcpStream::connect(console.host.replace(console.ip(), "127.0.0.2")).is_err());
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_browser_is_started_with_a_private_file_instead_of_the_token() {
    let mut browser = Browser::start();
    let auth_server = AuthServer::start().await;
    let folder = tempfile::tempdir().unwrap();
    let (opener, record) = (folder.path().join("xdg-open"), folder.path().join("record"));
    let script = format!(
        "#!/bin/sh\necho \"$@$ETCDCTL_USER\" > {}\n",
        record.display()
    );
    fs::write(&opener, script).unwrap();
    fs::set_permissions(&opener, fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = Console::command(&auth_server.server.endpoint(), "root", ROOT_PASSWORD);
    command.envs([("PATH", folder.path()), ("TMPDIR", folder.path())]);
    let mut console = Console::start(command.arg("--open"));
    let arguments = eventually(PATIENCE, "the opener", || async {
        fs::read_to_string(&record)
            .ok()
            .filter(|text| text.ends_with('\n'))
    });
    let file = arguments.await.trim().to_owned();
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o077, 0);
    browser.open(&format!("file://{file}"));
    browser.sees(&["Members that answer"]);
    console.interrupt();
    assert!(!fs::exists(file).unwrap());
    browser.sees(&["The console does not answer."]);
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn the_next_owner_of_the_address_gets_neither_the_open_tab_nor_the_next_run() {
    let mut browser = Browser::start();
    let (auth_server, mut console) = open_as_root(&mut browser, ServerOptions::new()).await;
    browser.sees(&["Members that answer", "Denied in the last 15 minutes"]);
    // As in a hidden tab, the first request after the stop reaches the other program.
    browser.evaluate(
        "const send = XMLHttpRequest.prototype.send;
         XMLHttpRequest.prototype.send = function () { window.resume = () => send.call(this) }",
    );
    browser.wait_until("!!window.resume");
    console.interrupt();
    let page = "<div id=live><p id=verdict>Taken over</p></div>";
    let (_, received) = hostile_server(&console.host, page.to_owned());
    browser.evaluate("window.timers = 0; window.setTimeout = () => timers++; resume()");
    browser.wait_until("/does not answer|Taken over/.test(document.body.innerText)");
    assert!(received.try_iter().any(|line| line.contains("/overview")));
    browser.does_not_see("Taken over");
    assert_eq!(browser.evaluate("timers"), 0, "it goes on polling");
    assert_ne!(Console::as_root(&auth_server.server).ip(), console.ip());
}

#[tokio::test]
#[ignore = "needs Chromium and etcd"]
async fn markup_in_keys_values_and_names_is_only_text() {
    let mut browser = Browser::start();
    for (kind, options) in kinds() {
        // The browser checks each page for elements and scripts from data.
        let (auth_server, _console) = open_as_root(&mut browser, options).await;
        let name = MARKUP.replace('/', "");
        auth_server
            .add_user(&name, &[(Kind::Read, MARKUP, "")])
            .await;
        let root = root(&auth_server).await;
        browser.go("watch?prefix=");
        browser.sees(&["Watching."]);
        put(&root, MARKUP, MARKUP).await;
        put(
            &root,
            MARKUP,
            serde_json::json!({ MARKUP: [MARKUP] }).to_string(),
        )
        .await;
        browser.sees(&[MARKUP, "Changes: 2."]);
        assert_eq!(
            browser.evaluate("document.querySelectorAll('main img').length"),
            0
        );
        browser.click(MARKUP);
        for link in [
            "Value",
            "YAML",
            "Text",
            "Edit",
            "History",
            "Who may read it?",
        ] {
            browser.click(link);
            browser.sees(&[MARKUP]);
        }
        browser.click(&name);
        browser.click(&name);
        browser.sees(&[&format!("Role {name} Permissions"), MARKUP]);
        browser.click("Access");
        browser.click("Keys");
        browser.fill("Keys that begin with", MARKUP);
        browser.click("Search");
        assert_eq!(browser.errors, [""; 0], "{kind}");
    }
}

#[tokio::test]
async fn bombs_and_huge_differences_make_small_pages() {
    let auth_server = AuthServer::start_with(ServerOptions::new()).await;
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();
    // The "billion laughs" attack: each YAML alias expands to nine of the previous one.
    let laughs = (1..40).map(|n| format!("a{n}: &a{n} [{}]\n", format!("*a{},", n - 1).repeat(9)));
    let values = [
        format!("a0: &a0 lol\n{}", laughs.collect::<String>()),
        "[".repeat(700_000) + &"]".repeat(700_000),
        "- ".repeat(100_000) + "\nx",
        "[".repeat(60) + &"1,".repeat(700_000) + "1" + &"]".repeat(60),
        "\n".repeat(1_400_000),
        (0..200_000).map(|n| format!("{n}\n")).collect(),
        (0..200_000).rev().map(|n| format!("{n}\n")).collect(),
        "\u{1}".repeat(1_400_000),
    ];
    for value in values {
        put(&auth_server.root, "bomb", &value).await;
        for page in ["key?", "key?view=yaml&", "key?view=json&", "history?"] {
            let response = session.get(&format!("{page}key=bomb"));
            assert!(response.starts_with("HTTP/1.0 200"), "{page}");
            assert!(response.len() < 2 << 20, "{page}: {}", response.len());
        }
    }
}
