//! What the console says stays true while the cluster, the login or the user's timing changes.

use super::{Browser, Console, holdfast, open_as_root, put, stored};
use holdfast_harness::{
    AuthServer, PATIENCE,
    cluster::{Cluster, ClusterOptions, Tenant},
    denied, eventually, wire,
};
use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reports_a_hung_or_dead_member_and_resumes_without_a_gap() {
    let mut cluster = Cluster::start(3, ClusterOptions::new().idle_neighbour());
    cluster.wait_healthy().await;
    let endpoints = [0, 1]
        .map(|index| cluster.member(index).endpoint())
        .join(",");
    let mut command = Console::command(&endpoints, "", "");
    let flags = cluster
        .certificates()
        .client_flags(cluster.tenants()[0], "root");
    let console = Console::start(command.env_remove("ETCDCTL_USER").args(flags));
    let session = console.sign_in();
    let mut stream = TcpStream::connect(&console.host).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let (base, host, cookie) = (&session.base, &console.host, &session.cookie);
    write!(
        stream,
        "GET {base}events?prefix=w/ HTTP/1.1\r\nHost: {host}\r\n{cookie}\r\n\r\n"
    )
    .unwrap();
    let mut lines = BufReader::new(&stream).lines().map(Result::unwrap);
    let mut all = String::new();
    let mut wait_for = |text: &str| {
        let found = lines
            .by_ref()
            // A quiet watch sends these in two minutes.
            .take(240)
            .inspect(|line| all += line)
            .find(|line| line.contains(text));
        assert!(found.is_some(), "{text} is not in {all}");
    };
    wait_for("Watching.");
    put(&cluster.raw(2), "w/before", "").await;
    wait_for("w/before");

    cluster.pause(0);
    cluster.pause(1);
    wait_for("Interrupted.");
    cluster.resume(0);
    cluster.resume(1);
    wait_for("Watching.");

    for (index, key) in [(0, "w/first"), (1, "w/second")] {
        cluster.wait_healthy().await;
        cluster.kill(index);
        let raw = cluster.raw(2);
        let lead = async || raw.range(wire::get("w/")).await.ok();
        eventually(PATIENCE, "a leader", lead).await;
        put(&raw, key, "").await;
        wait_for(key);
        cluster.restart(index);
    }
    for key in ["w/before", "w/first", "w/second"] {
        assert_eq!(
            all.matches(&format!("\"key\":\"{key}\"")).count(),
            1,
            "{all}"
        );
    }
}

#[tokio::test]
async fn after_a_changed_password_the_overview_blames_the_login_and_no_member() {
    let auth_server = AuthServer::start().await;
    let console = Console::as_root(&auth_server.server);
    let session = console.sign_in();
    let changed = auth_server
        .root
        .change_password("root", "another long password");
    changed.await.unwrap();
    let sampled = async || Some(session.get("overview")).filter(|page| page.contains("Critical"));
    let page = eventually(PATIENCE, "a problem", sampled).await;
    assert!(
        page.contains("refuse your user") && !page.contains("is down"),
        "{page}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_platform_sees_that_other_tenants_have_denials() {
    let cluster = Cluster::start(1, ClusterOptions::new().steady().idle_neighbour());
    cluster.enable_auth(&[]).await;
    let refused = cluster.raw(0).with_token("garbage");
    refused.put(wire::put("k", "")).await.unwrap_err();
    let console = Console::with_certificate(&cluster, Tenant::Default, "root");
    let (session, text) = (console.sign_in(), "since the members started: 1.");
    let sampled = async || session.get("activity").contains(text).then_some(());
    eventually(PATIENCE, text, sampled).await;
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn a_paused_watch_keeps_its_changes_and_the_overview_shows_new_denials() {
    let mut browser = Browser::start();
    let (auth_server, _console) = open_as_root(&mut browser, holdfast().1).await;
    browser.sees(&["has none in the last 15 minutes"]);
    let user = auth_server.user("nosy", &[]).await;
    denied(user.put(wire::put("k", "")).await);
    let has_denial = "document.querySelector('#activity .card').innerText.includes('nosy')";
    browser.wait_until(has_denial);

    browser.go("watch?prefix=");
    browser.sees(&["Watching."]);
    let toggle = "document.getElementById('watch-pause').click()";
    browser.evaluate(toggle);
    put(&auth_server.root, "during-the-pause", "").await;
    browser.sees(&["Changes: 1. Shown: 0."]);
    browser.evaluate(toggle);
    browser.sees(&["during-the-pause"]);
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn a_form_that_is_sent_twice_or_empty_gets_a_true_answer() {
    let mut browser = Browser::start();
    let (auth_server, _console) = open_as_root(&mut browser, holdfast().1).await;
    put(&auth_server.root, "k", "old").await;
    browser.go("edit?key=k");
    browser.fill("Value", "new");
    // The first click has arrived, and the second replaces its page.
    put(&auth_server.root, "k", "new").await;
    browser.click("Save");
    browser.does_not_see("Not saved");
    assert_eq!(stored(&auth_server.root, "k").await.unwrap().version, 2);

    browser.click("Access");
    browser.click("Add user");
    browser.sees(&["Enter the name of the user."]);
}
