//! Unmodified clients of the v2 API, with a password.

use super::client::options;
use holdfast_harness::{AuthServer, ROOT_PASSWORD, holdfast_only, outcome, require_program};
use std::process::Command;

#[tokio::test]
#[ignore = "needs etcdctl 3.4 or 3.5"]
async fn the_v2_commands_of_etcdctl_work() {
    holdfast_only!();
    let path = require_program("etcdctl");
    let etcdctl = || {
        let mut command = Command::new(&path);
        command.env_clear().env("ETCDCTL_API", "2");
        command
    };
    let has_v2 = outcome(etcdctl().arg("--help")).is_ok_and(|usage| usage.contains("mkdir"));
    assert!(has_v2, "this test needs etcdctl 3.4 or 3.5");
    let auth_server = AuthServer::start_with(options()).await;
    let run = |line: &str| {
        let mut command = etcdctl();
        command.arg(format!("--endpoints={}", auth_server.server.endpoint()));
        command.args(["--timeout=20s", "--total-timeout=20s"]);
        command.arg(format!("--username=root:{ROOT_PASSWORD}"));
        outcome(command.args(line.split(' ')))
    };
    for (line, expected) in [
        ("set /a/b one", Ok("one\n")),
        ("mk /a/b two", Err("105: Key already exists (/a/b)")),
        (
            "set --swap-with-value=no /a/b two",
            Err("101: Compare failed ([no != one])"),
        ),
        ("update --ttl=1000 /a/b two", Ok("two\n")),
        ("get /a/b", Ok("two\n")),
        ("mkdir --ttl=1000 /a/d", Ok("")),
        ("updatedir --ttl=2000 /a/d", Ok("")),
        ("mk --in-order /a/d job", Ok("job\n")),
        (
            "ls --recursive --sort -p",
            Ok("/a/\n/a/b\n/a/d/\n/a/d/00000000000000000006\n"),
        ),
        (
            "watch --recursive --after-index=2 /a",
            Ok("[update] /a/b\ntwo\n"),
        ),
        ("rmdir /a/d", Err("108: Directory not empty (/a/d)")),
        ("rm --recursive /a", Ok("")),
        ("get /a/b", Err("100: Key not found (/a)")),
    ] {
        match (run(line), expected) {
            (Ok(output), Ok(expected)) if output == expected => {}
            (Err(errors), Err(expected)) if errors.contains(expected) => {}
            (outcome, _) => panic!("{line}: {outcome:?}"),
        }
    }
    assert!(run("member list").unwrap().contains("isLeader=true"));
    assert!(
        run("cluster-health")
            .unwrap()
            .contains("cluster is healthy")
    );
}

const PYTHON_PROGRAM: &str = r#"
import etcd, sys, threading
def connect():
    return etcd.Client(port=int(sys.argv[1]), username="root", password=sys.argv[2], allow_reconnect=True)
client = connect()
first = client.write("/p/k", "\u00e4", ttl=1000)
assert client.read("/p/k").value == "\u00e4" and "/p/k" in client and "/p/none" not in client
client.refresh("/p/k", 2000)
client.test_and_set("/p/k", "2", "\u00e4")
assert client.watch("/p", index=first.modifiedIndex + 1, recursive=True).action == "compareAndSwap"
try:
    client.write("/p/k", "3", prevExist=False)
    sys.exit("no error")
except etcd.EtcdAlreadyExist:
    pass
assert [node.key for node in client.read("/p", recursive=True).leaves] == ["/p/k"]
assert len(client.members) == len(client.machines) == 1

def count():
    client = connect()
    for _ in range(3):
        lock = etcd.Lock(client, "counter")
        assert lock.acquire(timeout=60)
        client.write("/p/k", int(client.read("/p/k").value) + 1)
        lock.release()
threads = [threading.Thread(target=count) for _ in range(3)]
[thread.start() for thread in threads]
[thread.join() for thread in threads]
print(client.read("/p/k").value)
"#;

#[tokio::test]
#[ignore = "needs python-etcd"]
async fn python_etcd_works_and_its_lock_excludes() {
    holdfast_only!();
    // Debian's package is only for Debian's interpreter.
    let has_library = |python: &&str| {
        let import = Command::new(python).args(["-c", "import etcd"]).output();
        import.is_ok_and(|import| import.status.success())
    };
    let python = ["python3", "/usr/bin/python3"]
        .into_iter()
        .find(has_library)
        .expect("this test needs python-etcd");
    let auth_server = AuthServer::start_with(options()).await;
    let port = auth_server.server.port().to_string();
    let output = outcome(Command::new(python).args(["-c", PYTHON_PROGRAM, &port, ROOT_PASSWORD]));
    assert_eq!(output.as_deref(), Ok("11\n"));
}
