//! Settings from installers, and mistakes in the settings of members.

use crate::damage::ctl;
use holdfast_harness::{
    PATIENCE, Proxy, Route, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions, Tenant},
    copy_folder, eventually, holdfast_only,
    security::Site,
};
use std::fs;

#[test]
fn files_of_installers_in_the_data_directory_are_accepted_but_remains_of_a_member_are_not() {
    holdfast_only!();
    for options in [ServerOptions::platform(), ServerOptions::etcd()] {
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        fs::write(at("config"), "snapshot-count: 10000").unwrap();
        fs::write(at("name"), "").unwrap();
        let options = options.unencrypted().data(folder.path().to_owned());
        let mut server =
            Server::start_with(options.flag(format!("--config-file={}", at("config").display())));
        server.kill();
        // The member's remaining files must prevent a start as a new member.
        for name in ["FORMAT", "identity"] {
            fs::remove_file(at(name)).unwrap();
        }
        for name in ["log", "store"] {
            fs::remove_dir_all(at(name)).unwrap();
        }
        assert!(
            server
                .try_restart()
                .is_err_and(|exit| exit.logged("is not empty"))
        );
    }
}

#[test]
fn the_keys_that_gardener_adds_to_the_file_are_accepted() {
    holdfast_only!();
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(
        &file,
        "next-cluster-version-compatible: true\nmember-name-prefix: a",
    )
    .unwrap();
    Server::start_with(
        ServerOptions::etcd().flag(format!("--config-file={}", file.path().display())),
    );
}

#[test]
fn a_backup_url_with_the_prefix_of_etcd_is_refused() {
    holdfast_only!();
    let exit = Server::refusal(ServerOptions::platform().env("ETCD_BACKUP_URL", "s3://backups"));
    assert!(exit.logged("rename it to HOLDFAST_BACKUP_URL"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_the_backup_url_is_reported_until_it_has_the_url() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let options = (0..2).fold(
        ClusterOptions::new().steady().idle_neighbour(),
        |options, member| options.member_env(member, "HOLDFAST_BACKUP_URL", &url),
    );
    let mut cluster = Cluster::start(3, options);
    let [a, b, c] = [0, 1, 2].map(|index| cluster.member(index).name());
    let expected = format!("settings differ: --backup-url ({a}, {b} versus {c}).");
    eventually(PATIENCE, &expected, async || {
        let (code, text) = ctl(&cluster, Tenant::Default, "status");
        (code != 0 && text.contains(&expected)).then_some(())
    })
    .await;
    let is_exported = async |cluster: &Cluster| {
        let page = cluster.page(2, "/metrics").await.unwrap();
        page.body()
            .lines()
            .any(|line| line.contains("\"settings_differ\"") && line.ends_with(" 1"))
    };
    eventually(PATIENCE, "the metric and the log line", async || {
        let is_logged = cluster.member(2).log().contains("differs in settings");
        (is_logged && is_exported(&cluster).await).then_some(())
    })
    .await;
    assert!(!ctl(&cluster, Tenant::Inside, "status").1.contains("differ"));

    cluster.terminate(2);
    cluster.set_env("HOLDFAST_BACKUP_URL", &format!("{url}/"));
    cluster.restart(2);
    cluster.wait_healthy().await;
    assert!(!is_exported(&cluster).await);
    assert!(
        !ctl(&cluster, Tenant::Default, "status")
            .1
            .contains("differ")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_is_critical_for_two_servers_with_the_same_ids_but_not_for_two_addresses() {
    holdfast_only!();
    let options = ServerOptions::etcd().unencrypted();
    let mut first = Server::start_with(options.clone());
    first.terminate();
    // A server on a copy of the data has the same ids. A proxy is only a second address.
    let copy = first.folder().join("copy");
    copy_folder(&first.data_dir(), &copy);
    first.restart();
    let second = Server::start_with(options.data(copy));
    let proxy = Proxy::start(Route::To(first.port()));
    for (port, is_split) in [(proxy.port, false), (second.port(), true)] {
        let line = format!(
            "status --endpoints=127.0.0.1:{},127.0.0.1:{port}",
            first.port()
        );
        let ended = crate::data::ctl(first.folder(), &line).output().unwrap();
        let text = String::from_utf8_lossy(&ended.stdout);
        assert_eq!(text.contains("not one cluster"), is_split, "{text}");
        // Authentication is off, which is a warning.
        assert_eq!(
            ended.status.code(),
            Some(if is_split { 1 } else { 8 }),
            "{text}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_is_critical_for_an_endpoint_with_other_cas() {
    holdfast_only!();
    let (own, site) = (Cluster::start(1, ClusterOptions::new()), Site::new());
    let other = site.strict(&[]);
    let line = format!(
        "status --endpoints={},https://127.0.0.1:{}",
        own.member(0).endpoint(),
        other.port
    );
    let mut status = crate::data::ctl(&site.path(""), &line);
    let ended = status
        .args(own.certificates().client_flags(Tenant::Default, "root"))
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&ended.stdout);
    assert!(
        text.contains("not one cluster") && ended.status.code() == Some(1),
        "{text}"
    );
}
