//! Searches everything that members write for plaintext, and for repeated nonces.

use crate::{
    cluster::catchup::{assert_got_snapshot, cut},
    security::stolen_keys::{keyring, seed},
};
use holdfast_harness::{
    CTL_TIMEOUTS, Kind, PATIENCE, ROOT_KEY, Raw, Server, ServerOptions,
    cluster::{Cluster, ClusterOptions, Tenant},
    copy_folder, eventually, holdfast_only, outcome,
    security::{holdfastctl, holds, snapshot},
    wire::{put, revision},
};
use holdfast_proto::etcdserverpb as pb;
use holdfast_storage::keyring::{KeyId, KeyOwner};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

// The texts that the tests write and search. They have no repetition that compression could
// shorten.
const VALUE: &str = "Zq8xLw2mXv5tJk7cHb3yNf9d";
const KEY: &str = "Tc6gYd4sRp1aWe0uQi8oMz5h";
const USER: &str = "Bn7vKx3jFs9lDy2wGr6eUt4q";
const ROLE: &str = "Pm5zCh1kVa8fEo3iSg0bAj7r";
/// The files with the seeds of a member's private keys.
const SEEDS: [&str; 3] = ["token-key", "member-key", "audit-key"];

type Files = Vec<(PathBuf, Vec<u8>)>;

/// A file without its preallocated end. A member may remove it meanwhile.
fn content(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).unwrap_or_default();
    while bytes.ends_with(&[0; 8_192]) {
        bytes.truncate(bytes.len() - 4_096);
    }
    bytes
}

fn files(path: &Path) -> Files {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| files(&entry.path()))
            .collect(),
        Err(_) => vec![(path.to_owned(), content(path))],
    }
}

/// The files that a process has open, and that have no name.
fn unlinked_files(pid: u32) -> Files {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let read = |entry: fs::DirEntry| {
        let target = fs::read_link(entry.path()).ok()?;
        let is_unlinked = target.to_string_lossy().ends_with(" (deleted)");
        is_unlinked.then(|| (target, content(&entry.path())))
    };
    entries.filter_map(read).collect()
}

struct Search {
    is_encrypted: bool,
    /// The bytes of each secret, and its description.
    secrets: BTreeMap<Vec<u8>, &'static str>,
}

impl Search {
    fn new(is_encrypted: bool) -> Search {
        let planted = [VALUE, KEY, USER, ROLE].map(|text| (text.as_bytes().to_vec(), text));
        let mut secrets = BTreeMap::from(planted);
        secrets.insert(hex::decode(ROOT_KEY).unwrap(), "the root key");
        Search {
            is_encrypted,
            secrets,
        }
    }

    fn add_keys_of(&mut self, data: &Path) {
        let keyring = keyring(data);
        assert_eq!(keyring.is_some(), self.is_encrypted);
        for secret in keyring.map(|found| found.secrets()).unwrap_or_default() {
            self.secrets.insert(secret.to_vec(), "a key of the keyring");
        }
        // A restore creates no seeds.
        for name in SEEDS.into_iter().filter(|name| data.join(name).exists()) {
            self.secrets.insert(seed(data, name).to_vec(), name);
        }
    }

    /// Encrypted files must have no secret. Plain ones must have all planted texts and `seeds`.
    #[track_caller]
    fn check(&self, files: &Files, seeds: &[&str]) {
        let mut found = Vec::new();
        for (path, bytes) in files {
            // The audit log may name keys, users and roles, but no values or secrets.
            let is_audit = path.iter().any(|part| part == "audit");
            for (secret, name) in &self.secrets {
                let is_permitted = is_audit && [KEY, USER, ROLE].contains(name);
                let digits = hex::encode(secret);
                if !is_permitted && (holds(bytes, secret) || holds(bytes, digits.as_bytes())) {
                    found.push((*name, path));
                }
            }
        }
        if self.is_encrypted {
            assert!(found.is_empty(), "{found:#?}");
            return;
        }
        for wanted in [VALUE, KEY, USER, ROLE].iter().chain(seeds) {
            assert!(
                found.iter().any(|(name, _)| name == wanted),
                "{wanted} is not in {found:#?}"
            );
        }
    }

    #[track_caller]
    fn check_running(&mut self, cluster: &Cluster) {
        for member in cluster.running().into_iter().map(|at| cluster.member(at)) {
            self.add_keys_of(member.data_dir());
            let mut all = files(member.data_dir());
            all.extend(unlinked_files(member.pid()));
            self.check(&all, &SEEDS);
        }
    }
}

/// Writes more entries than the log keeps, and compacts. Returns the last revision.
async fn plant(raw: &Raw) -> i64 {
    raw.role_add(ROLE).await.unwrap();
    raw.role_grant(ROLE, (Kind::Read, KEY, "")).await.unwrap();
    raw.user_add_without_password(USER).await.unwrap();
    raw.user_grant_role(USER, ROLE).await.unwrap();
    for _ in 0..40 {
        raw.put(put(KEY, VALUE)).await.unwrap();
    }
    raw.compact(raw.revision().await).await.unwrap();
    let mut maintenance = raw.maintenance.clone();
    maintenance
        .defragment(pb::DefragmentRequest {})
        .await
        .unwrap();
    revision(&raw.put(put(KEY, VALUE)).await.unwrap().header)
}

/// Repeats `holdfastctl` until it succeeds, because the continuous backup lags behind.
async fn ctl(folder: &Path, line: &str) {
    let run = async || {
        let mut command = Command::new(holdfastctl());
        command.envs(CTL_TIMEOUTS).env("TMPDIR", folder.join("tmp"));
        let output = outcome(command.current_dir(folder).args(line.split_whitespace()));
        output.inspect_err(|error| eprintln!("{error}")).ok()
    };
    eventually(3 * PATIENCE, line, run).await;
}

/// Searches all files that a cluster leaves. Without encryption, the search must find the planted
/// texts, which shows that the search works.
async fn search_cluster(is_encrypted: bool) {
    let folder = tempfile::tempdir().unwrap();
    let (folder, mut search) = (folder.path(), Search::new(is_encrypted));
    let (archive, temporary) = (folder.join("archive"), folder.join("tmp"));
    fs::create_dir(&temporary).unwrap();
    let url = format!("--backup-url=file://{}", archive.display());
    let options = ClusterOptions::new()
        .steady()
        .idle_neighbour()
        .short_log(10)
        .env("TMPDIR", temporary.to_str().unwrap())
        .flag("--snapshot-count=20")
        .flag("--log-level=debug")
        .flag("--backup-interval=200ms")
        .flag(&url);
    let (options, backup_key) = if is_encrypted {
        let file = holdfast_certs::backup_key_in(folder).unwrap();
        let flag = format!("--backup-key-file={}", file.display());
        (options.flag(&flag), flag)
    } else {
        (
            options.unencrypted().flag("--snapshot-default-only"),
            String::new(),
        )
    };
    let mut cluster = Cluster::start(3, options);
    let (leader, behind) = (cluster.leader().await, cluster.follower().await);
    cluster.kill(behind);
    search.add_keys_of(cluster.member(behind).data_dir());
    for (tenant, name) in [(Tenant::Default, "default"), (Tenant::Inside, "inside")] {
        let last = plant(&cluster.client(tenant, leader, "root")).await;
        search.check_running(&cluster);
        let export = format!("--tenant={name} --at={last} --output={name}.db");
        ctl(
            folder,
            &format!("backup export {url} {backup_key} {export}"),
        )
        .await;
    }

    // Search after a raft snapshot and a client's snapshot.
    cut(&cluster, leader).await;
    cluster.restart(behind);
    assert_got_snapshot(&cluster, behind);
    fs::write(
        folder.join("all.db"),
        snapshot(&cluster.admin(leader)).await,
    )
    .unwrap();
    search.check_running(&cluster);

    // Search the directories that both kinds of restore create.
    let keys = format!(
        "{backup_key} {}",
        cluster.encryption_key().unwrap_or_default()
    );
    let file = if is_encrypted {
        "all.db"
    } else {
        "all.db --tenant=default"
    };
    for (name, source) in [("snapshot", file), ("backup", url.as_str())] {
        ctl(
            folder,
            &format!("restore cluster {source} {keys} --data-dir={name}"),
        )
        .await;
        search.add_keys_of(&folder.join(name));
        search.check(&files(&folder.join(name)), &[]);
    }

    // Search the directories of killed members, the archive, and temporary files.
    cluster.raw(leader).put(put(KEY, VALUE)).await.unwrap();
    for index in cluster.all() {
        cluster.kill(index);
        search.add_keys_of(cluster.member(index).data_dir());
        search.check(&files(cluster.member(index).data_dir()), &SEEDS);
    }
    search.check(&[files(&archive), files(&temporary)].concat(), &[]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_file_of_a_cluster_or_its_backups_and_restores_has_plaintext() {
    holdfast_only!();
    search_cluster(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: waits for a compaction of the log and for backups"]
async fn without_encryption_the_same_search_finds_everything() {
    holdfast_only!();
    search_cluster(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn the_temporary_file_of_an_unread_snapshot_has_no_plaintext() {
    holdfast_only!();
    let server = Server::start_with(ServerOptions::new().idle_neighbour());
    let (mut raw, value) = (server.raw().await, VALUE.repeat(8_000));
    // 15 MB are more than the queues and flow control windows hold.
    for _ in 0..80 {
        raw.put(put(KEY, &value)).await.unwrap();
    }
    let _unread = raw
        .maintenance
        .snapshot(pb::SnapshotRequest {})
        .await
        .unwrap();
    let written = async || {
        let all = unlinked_files(server.pid());
        let is_written = all
            .iter()
            .any(|(path, bytes)| path.parent().unwrap().ends_with("snap") && bytes.len() > 1 << 20);
        is_written.then_some(all)
    };
    let unlinked = eventually(3 * PATIENCE, "the rest is in a file", written).await;
    let search = Search::new(true);
    search.check(&unlinked, &[]);
    search.check(&files(&server.data_dir()), &[]);
}

/// The key id (4 bytes), the salt (12) and the counter (4), which determine subkey and nonce.
const HEADER_BYTES: usize = 20;

/// The header and the next 16 bytes of each ciphertext in the log and the rows. A ciphertext is
/// recognised by a known key id and a small counter, each followed by random bytes.
fn ciphertexts(data: &Path) -> BTreeSet<(KeyOwner, Vec<u8>)> {
    let owners = BTreeMap::from_iter(keyring(data).unwrap().list());
    let is_random = |bytes: &[u8]| BTreeSet::from_iter(bytes).len() + 5 > bytes.len();
    let mut found = BTreeSet::new();
    for (path, bytes) in files(data) {
        if path
            .extension()
            .is_none_or(|it| it != "log" && it != "rows")
        {
            continue;
        }
        for start in bytes.windows(HEADER_BYTES + 16) {
            if let Some(owner) = owners.get(&KeyId::of(start).unwrap())
                && start[17..HEADER_BYTES] == [0; 3]
                && is_random(&start[4..16])
                && is_random(&start[HEADER_BYTES..])
            {
                found.insert((*owner, start.to_vec()));
            }
        }
    }
    found
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_from_copies_of_one_disk_repeat_no_nonce() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let write = async |name: &str| {
        let data = folder.path().join(name);
        let mut server =
            Server::start_with(ServerOptions::new().idle_neighbour().data(data.clone()));
        server.raw().await.put(put(name, VALUE)).await.unwrap();
        // A clean shutdown writes the rows to the store.
        server.terminate();
        ciphertexts(&data)
    };
    let original = write("original").await;
    let header = |(_, start): &(KeyOwner, Vec<u8>)| start[..HEADER_BYTES].to_vec();
    let mut headers: BTreeSet<_> = original.iter().map(header).collect();
    for name in ["first", "second"] {
        copy_folder(&folder.path().join("original"), &folder.path().join(name));
        let new = &write(name).await - &original;
        assert!(new.iter().any(|(owner, _)| *owner == KeyOwner::Log));
        assert!(
            new.iter()
                .any(|(owner, _)| matches!(owner, KeyOwner::Tenant(_)))
        );
        for ciphertext in &new {
            assert!(headers.insert(header(ciphertext)), "{ciphertext:?}");
        }
    }
}
