//! Configuration by supervisors and existing unit files, and notifications to them
//! (docs/internals/etcd-behaviour.md §4.1, §6).

use holdfast_harness::{
    PATIENCE, Server, ServerOptions, eventually, free_port, server_binary,
    wire::{get, put},
};
use std::{
    fs, io,
    os::unix::{fs::symlink, net::UnixDatagram},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

/// A link to the program with the name `etcd`, as used by packages and existing unit files.
fn as_etcd(folder: &Path) -> io::Result<PathBuf> {
    let link = folder.join("etcd");
    symlink(server_binary(), &link)?;
    Ok(link)
}

#[tokio::test]
async fn the_log_level_and_outputs_are_flags() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("server.log");
    let options = ServerOptions::etcd()
        .flag(format!("--log-outputs=stderr,{}", file.display()))
        .flag("--log-level=debug");
    let server = Server::start_with(options);
    eventually(PATIENCE, "the same lines in the file", || async {
        let text = fs::read_to_string(&file).unwrap_or_default();
        text.contains("ready to serve client requests")
            .then_some(())
    })
    .await;
    drop(server);
}

#[tokio::test]
async fn the_server_can_be_configured_by_environment_variables_alone() {
    let (client, peer) = (free_port(), free_port());
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let file = format!(
        "# as a unit's EnvironmentFile holds them\nETCD_NAME=node1\nETCD_DATA_DIR={}\nETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:{client}\n\
         ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:{client}\nETCD_LISTEN_PEER_URLS=http://127.0.0.1:{peer}\n\
         ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:{peer}\nETCD_INITIAL_CLUSTER=node1=http://127.0.0.1:{peer}\n\
         ETCD_INITIAL_CLUSTER_STATE=new\nETCD_INITIAL_CLUSTER_TOKEN=token\nETCD_SNAPSHOT_COUNT=10000\nETCD_MAX_TXN_OPS=3\n\
         ETCD_UNKNOWN_SETTING=1\nETCD_UNSUPPORTED_ARCH=arm\n",
        data.display()
    );
    let variables = file
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once('='));
    let mut child = Command::new(as_etcd(folder.path()).unwrap())
        .env_clear()
        .envs(variables)
        .current_dir(folder.path())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let log = holdfast_harness::Log::default();
    log.follow(child.stderr.take().unwrap());
    let ready = log.wait_after(0, "ready to serve client requests", Duration::from_secs(60));
    let outcome = match ready {
        None => Err(log.tail(30)),
        Some(_) => {
            let raw = holdfast_harness::Raw::connect(&format!("http://127.0.0.1:{client}")).await;
            let ops =
                holdfast_harness::wire::always(vec![
                    holdfast_harness::wire::IntoOp::op(get("a"));
                    4
                ]);
            Ok((
                raw.put(put("a", "1")).await.is_ok(),
                raw.txn(ops).await.is_err(),
            ))
        }
    };
    child.kill().unwrap();
    child.wait().unwrap();
    assert_eq!(
        outcome,
        Ok((true, true)),
        "serves, with the limit of the file"
    );
    assert!(data.is_dir());
}

#[tokio::test]
async fn the_server_can_be_configured_by_a_config_file_alone() {
    let (client, peer) = (free_port(), free_port());
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    let file = folder.path().join("etcd.yaml");
    let text = format!(
        "name: node1\ndata-dir: {}\nlisten-client-urls: http://127.0.0.1:{client}\nadvertise-client-urls: http://127.0.0.1:{client}\n\
         listen-peer-urls: http://127.0.0.1:{peer}\ninitial-advertise-peer-urls: http://127.0.0.1:{peer}\n\
         initial-cluster: node1=http://127.0.0.1:{peer}\ninitial-cluster-state: new\nmax-txn-ops: 3\n",
        data.display()
    );
    fs::write(&file, text).unwrap();
    let mut child = Command::new(as_etcd(folder.path()).unwrap())
        .env_clear()
        .current_dir(folder.path())
        .arg(format!("--config-file={}", file.display()))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let log = holdfast_harness::Log::default();
    log.follow(child.stderr.take().unwrap());
    let ready = log.wait_after(0, "ready to serve client requests", Duration::from_secs(60));
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(ready.is_some(), "{}", log.tail(30));
    assert!(data.is_dir());
}

#[tokio::test]
async fn the_flags_that_wrappers_pass_are_accepted() {
    let options = ServerOptions::etcd()
        .flag("--initial-cluster-token=etcd-cluster-1")
        .flag("--initial-cluster-state=new")
        .flag("--snapshot-count=10000")
        .flag("--strict-reconfig-check=false")
        .flag("--quota-backend-bytes=8589934592")
        .flag("--heartbeat-interval=100")
        .flag("--election-timeout=1000")
        .flag("--max-snapshots=5")
        .flag("--max-wals=5")
        .flag("--auto-compaction-retention=1")
        .flag("--watch-progress-notify-interval=5s")
        .flag("--feature-gates=InitialCorruptCheck=true")
        .flag("-logger=zap")
        .flag("--enable-pprof=false");
    let server = Server::start_with(options);
    server.raw().await.put(put("a", "1")).await.unwrap();
}

#[tokio::test]
async fn systemd_is_notified_when_clients_are_served() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(3 * PATIENCE)).unwrap();
    // Read from the start, as systemd does. By default, Linux queues only about ten datagrams
    // (net.unix.max_dgram_qlen), and then blocks the server.
    let (sender, received) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut message = [0; 4096];
        while let Ok(size) = socket.recv(&mut message) {
            let _ = sender.send(String::from_utf8_lossy(&message[..size]).into_owned());
        }
    });
    let options = ServerOptions::etcd().env("NOTIFY_SOCKET", path.to_str().unwrap());
    let server = Server::start_with(options.env("WATCHDOG_USEC", "200000"));
    let expect = |state: &str| {
        let mut messages =
            std::iter::repeat_with(|| received.recv_timeout(PATIENCE).expect(state)).take(1000);
        assert!(messages.any(|text| text.trim_end() == state), "{state}");
    };
    expect("READY=1");
    server.raw().await.put(put("a", "1")).await.unwrap();
    expect("WATCHDOG=1");
    server.signal(rustix::process::Signal::TERM);
    expect("STOPPING=1");
}

#[tokio::test]
async fn a_missing_supervisor_and_a_watchdog_of_zero_are_not_fatal() {
    let options = ServerOptions::etcd()
        .env("NOTIFY_SOCKET", "/nonexistent/notify")
        .env("WATCHDOG_USEC", "0");
    let mut server = Server::start_with(options);
    server.raw().await.put(put("a", "1")).await.unwrap();
    assert!(server.terminate().status.unwrap().success());
}
