//! Damaged files of one tenant on one member. The member quarantines that tenant, keeps serving the
//! others, and repairs it with a copy from another member.

mod everywhere;
#[cfg(feature = "all")]
mod kinds;
#[cfg(feature = "all")]
mod moves;
mod repair;
#[cfg(feature = "all")]
mod second_fault;

use holdfast_harness::cluster::{Cluster, ClusterOptions, Tenant};
use holdfast_harness::{eventually, security::holdfastctl};
use std::path::PathBuf;
use std::{fs, process::Command, time::Duration};

/// Covers a repair's longest back-off, and the time until a checkpoint.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);
const REPAIRED: &str = "repaired a tenant";

fn options() -> ClusterOptions {
    ClusterOptions::new().steady().idle_neighbour()
}

/// What the names of a tenant's files begin with.
fn file_prefix(tenant: Tenant) -> &'static str {
    match tenant {
        Tenant::Default => "1-",
        Tenant::Neighbour => "2-",
        Tenant::Inside => "3-",
    }
}

/// The file `rows` or `headers` of a tenant's newest segment.
fn segment(cluster: &Cluster, member: usize, tenant: Tenant, extension: &str) -> PathBuf {
    let list = |folder: PathBuf| {
        fs::read_dir(folder)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.path())
    };
    let files = list(cluster.member(member).data_dir().join("store"))
        .flat_map(|generation| list(generation.join("segments")));
    let numbered = files.filter_map(|path| {
        let number: u64 = path
            .file_stem()?
            .to_str()?
            .strip_prefix(file_prefix(tenant))?
            .parse()
            .ok()?;
        (path.extension()? == extension).then_some((number, path))
    });
    numbered.max().expect("a segment").1
}

/// Flips one bit of the tenant's last row or header in the files of a member.
pub(crate) fn flip_last(cluster: &Cluster, member: usize, tenant: Tenant, extension: &str) {
    let path = segment(cluster, member, tenant, extension);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path, bytes).unwrap();
}

/// How many lines of a member's log have a text.
pub(crate) fn logged(cluster: &Cluster, member: usize, text: &str) -> usize {
    cluster
        .member(member)
        .log()
        .lines()
        .iter()
        .filter(|line| line.contains(text))
        .count()
}

/// Waits until a member has made this many repairs, in all of its processes.
pub(crate) async fn repaired(cluster: &Cluster, member: usize, count: usize) {
    let is_done = async || (logged(cluster, member, REPAIRED) >= count).then_some(());
    eventually(
        REPAIR_TIMEOUT,
        &format!("repair {count} of m{member}"),
        is_done,
    )
    .await;
}

/// The exit code and all output of a command of a tenant's root.
pub(crate) fn ctl(cluster: &Cluster, tenant: Tenant, line: &str) -> (i32, String) {
    let ended = Command::new(holdfastctl())
        .args(cluster.certificates().client_flags(tenant, "root"))
        .args([
            "--endpoints",
            &cluster.member(cluster.running()[0]).endpoint(),
        ])
        .args(["--dial-timeout=60s", "--command-timeout=60s"])
        .args(line.split(' '))
        .output()
        .unwrap();
    let text = String::from_utf8([ended.stdout, ended.stderr].concat());
    (ended.status.code().unwrap(), text.unwrap())
}

/// Waits until the platform's `status` has a text, and returns its exit code.
pub(crate) async fn wait_for_status(cluster: &Cluster, text: &str) -> i32 {
    eventually(REPAIR_TIMEOUT, text, async || {
        let (code, output) = ctl(cluster, Tenant::Default, "status");
        output.contains(text).then_some(code)
    })
    .await
}
