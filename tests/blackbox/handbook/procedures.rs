//! Runs the procedures of docs/operations/ on a cluster whose tenants all write. Compares the
//! output and the duration of write interruptions with the pages.
//!
//! The machines are those of the test `handbook`: each has its own network and files, so the
//! commands run as printed.

use crate::handbook::{
    self,
    page::{MACHINES, Step},
    site::Site,
};
use holdfast_harness::{full_size, holdfast_only};
use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc, Condvar, Mutex,
        mpsc::{self, RecvTimeoutError},
    },
    thread::JoinHandle,
    time::{Duration, Instant},
};

/// The pages run in this order, on the cluster that the first one founds.
const PAGES: [&str; 8] = [
    "docs/operations/create-cluster.md",
    "docs/operations/users.md",
    "docs/operations/members.md",
    "docs/operations/certificates.md",
    "docs/operations/disk-space.md",
    "docs/operations/recovery.md",
    "docs/operations/restore.md",
    "docs/operations/backup.md",
];
/// Directives that assign blocks to this test. The test `handbook` runs the other blocks.
const BLOCK_DIRECTIVE: &str = "<!-- test: run by tests/blackbox/handbook/procedures.rs -->";
const PAGE_DIRECTIVE: &str = "<!-- test: page run by tests/blackbox/handbook/procedures.rs -->";
/// The first page creates the last three.
const TENANTS: [&str; 4] = ["default", "acme", "globex", "umbrella"];
const PATIENCE: Duration = Duration::from_secs(60);
/// Delay between two writes, so that the members get enough CPU time.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);
/// Writes this long before the loss of members may be missing on the others.
const REPLICATION_LAG_MAX: Duration = Duration::from_secs(2);

/// A section of a page.
#[derive(Debug, Default)]
struct Procedure {
    title: String,
    /// How long writes may stop, according to the section's line "Writes … at most N s".
    max_write_gap: Option<Duration>,
    /// Whether that line also says that something "is lost".
    loses_writes: bool,
    /// Commands that set up the situation before the procedure.
    situation: Vec<Step>,
    /// The commands of the procedure, with their expected output.
    lines: Vec<Step>,
}

/// The sections of a page that have commands for this test.
fn read_page(name: &str) -> Vec<Procedure> {
    let page = fs::read_to_string(handbook::root().join(name)).unwrap();
    let mut procedures: Vec<Procedure> = Vec::new();
    let (mut is_typed, mut is_situation) = (false, false);
    let mut previous = "";
    for text in page.lines() {
        let follows_directive = std::mem::replace(&mut previous, text) == BLOCK_DIRECTIVE;
        if let Some(title) = text.strip_prefix("## ") {
            procedures.push(Procedure {
                title: title.to_owned(),
                ..Procedure::default()
            });
            continue;
        }
        let Some(procedure) = procedures.last_mut() else {
            continue;
        };
        match text {
            "```console" => is_typed = follows_directive || page.contains(PAGE_DIRECTIVE),
            "```" => is_typed = false,
            "<!-- typed before:" => is_situation = true,
            // Commands that the next procedure needs.
            "<!-- typed after:" => is_typed = true,
            "-->" => (is_typed, is_situation) = (false, false),
            _ if is_typed || is_situation => {
                let lines = match is_situation {
                    true => &mut procedure.situation,
                    false => &mut procedure.lines,
                };
                if let Some((machine, command)) = text.split_once("$ ")
                    && MACHINES.contains(&machine)
                {
                    lines.push(Step {
                        machines: vec![machine.to_owned()],
                        commands: command.to_owned(),
                        ..Step::default()
                    });
                } else if let Some(more) = text.strip_prefix("> ") {
                    let line = lines.last_mut().unwrap();
                    line.commands += &format!("\n{more}");
                } else {
                    lines.last_mut().unwrap().shown.push(text.to_owned());
                }
            }
            _ => {
                if let Some((_, rest)) = text.split_once("at most ")
                    && text.starts_with("Writes ")
                {
                    let seconds = rest.split(' ').next().unwrap().parse().unwrap();
                    procedure.max_write_gap = Some(Duration::from_secs(seconds));
                    procedure.loses_writes = text.contains("is lost");
                }
            }
        }
    }
    procedures.retain(|procedure| !procedure.lines.is_empty());
    assert!(!procedures.is_empty(), "a page has no procedure");
    procedures
}

fn type_in(site: &Site, step: &Step) {
    eprintln!("{}$ {}", step.machines[0], step.commands);
    if let Err(error) = site.run(step) {
        panic!("{error}\n{}", site.logs());
    }
}

/// A key and the time of its acknowledgement.
type Acknowledged = (String, Instant);

/// Writes keys one after the other and records the acknowledged ones.
struct Load {
    acknowledged: Arc<(Mutex<Vec<Acknowledged>>, Condvar)>,
    /// Dropping this stops the load.
    stop_on_drop: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Runs `holdfastctl` on `admin` as a tenant's root. Returns whether it succeeded, and its output.
fn client(site: &Site, tenant: &str, arguments: &str) -> (bool, String) {
    let files = match tenant {
        "default" => "certs/client-root".to_owned(),
        tenant => format!("{tenant}/client"),
    };
    let command = format!(
        "/run/handbook/on admin env -i /usr/bin/holdfastctl --cacert=certs/server-ca.crt \
         --endpoints=https://n1.example:2379,https://n2.example:2379,https://n3.example:2379 \
         --cert={files}.crt --key={files}.key {arguments}"
    );
    site.enter(&command.split(' ').collect::<Vec<_>>())
}

impl Load {
    fn start(site: Arc<Site>) -> Load {
        let acknowledged = Arc::new((Mutex::new(Vec::new()), Condvar::new()));
        let (stop_on_drop, ends) = mpsc::channel();
        let list = acknowledged.clone();
        let thread = std::thread::spawn(move || {
            for (number, tenant) in TENANTS.iter().cycle().enumerate() {
                let key = format!("load/{tenant}/{number:06}");
                let put = format!("--dial-timeout=1s --command-timeout=2s put {key} v");
                if client(&site, tenant, &put).0 {
                    list.0.lock().unwrap().push((key, Instant::now()));
                    list.1.notify_all();
                }
                if ends.recv_timeout(WRITE_INTERVAL) == Err(RecvTimeoutError::Disconnected) {
                    return;
                }
            }
        });
        Load {
            acknowledged,
            stop_on_drop: Some(stop_on_drop),
            thread: Some(thread),
        }
    }

    fn written(&self) -> usize {
        self.acknowledged.0.lock().unwrap().len()
    }

    /// Waits until writes succeed again in all tenants, and returns the longest gap between
    /// acknowledgements since `started_at`.
    fn longest_gap(&self, started_at: Instant) -> Duration {
        let (list, changed) = &*self.acknowledged;
        let list = list.lock().unwrap();
        let before = list.len();
        let lacks_one = |list: &mut Vec<Acknowledged>| {
            let has_written = |name| list[before..].iter().any(|(key, _)| key.contains(name));
            !TENANTS.into_iter().all(has_written)
        };
        let (list, waited) = changed
            .wait_timeout_while(list, PATIENCE, lacks_one)
            .unwrap();
        assert!(!waited.timed_out(), "writes do not go on");
        let pairs = list.windows(2).filter(|pair| pair[1].1 > started_at);
        pairs.map(|pair| pair[1].1 - pair[0].1).max().unwrap()
    }

    /// Asserts that each key which was acknowledged by the time `safe` is in `kept`, the keys that
    /// a read at the time `asked` has found. Later keys may be lost, and are then forgotten.
    fn check(&self, kept: &BTreeSet<String>, asked: Instant, safe: Instant) {
        let mut list = self.acknowledged.0.lock().unwrap();
        list.retain(|(key, at)| {
            let is_kept = *at > asked || kept.contains(key);
            assert!(is_kept || *at > safe, "{key} was acknowledged, and is lost");
            is_kept
        });
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        drop(self.stop_on_drop.take());
        // The panic message has already been printed.
        let _ = self.thread.take().unwrap().join();
    }
}

/// The keys of the load in all tenants, each of which must have only its own.
fn kept_keys(site: &Site) -> BTreeSet<String> {
    let mut kept = BTreeSet::new();
    for tenant in TENANTS {
        let get = "--dial-timeout=20s --command-timeout=20s get load/ --prefix --keys-only";
        let (succeeded, got) = client(site, tenant, get);
        assert!(succeeded, "{got}");
        for key in got.split_whitespace() {
            assert!(key.contains(tenant), "tenant {tenant} has {key}");
            kept.insert(key.to_owned());
        }
    }
    kept
}

#[test]
#[ignore = "needs root, etcd and the programs of the pages"]
fn procedures_do_what_the_page_says() {
    holdfast_only!();
    handbook::require(&[]);
    let site = Arc::new(Site::new());
    let procedures: Vec<_> = PAGES.into_iter().flat_map(read_page).collect();
    let (founding, others) = procedures.split_first().unwrap();
    for line in &founding.lines {
        type_in(&site, line);
    }
    let load = Load::start(site.clone());
    for procedure in others {
        let started_at = Instant::now();
        // Writes that are acknowledged by this time must survive. If the procedure saves a
        // snapshot, that is the time of the snapshot.
        let mut safe = match procedure.loses_writes {
            true => started_at.checked_sub(REPLICATION_LAG_MAX).unwrap(),
            // No write may be lost, so use a time in the future.
            false => started_at + Duration::from_secs(3600),
        };
        for line in procedure.situation.iter().chain(&procedure.lines) {
            if procedure.loses_writes && line.commands.contains("snapshot save") {
                safe = Instant::now();
            }
            type_in(&site, line);
        }
        let gap = load.longest_gap(started_at);
        let asked = Instant::now();
        load.check(&kept_keys(&site), asked, safe);
        let title = &procedure.title;
        eprintln!(
            "=== {title}: writes stopped for {gap:.1?}, {} are there",
            load.written()
        );
        let limit = procedure.max_write_gap;
        let limit =
            limit.unwrap_or_else(|| panic!("{title}: the page does not say how long writes stop"));
        // Only a long suite has the machine to itself.
        assert!(
            gap <= limit || !full_size(),
            "{title}: writes stopped for {gap:?}"
        );
    }
}
