//! There are seven ways (*paths*) to copy a tenant, such as a snapshot, a migration and a move.
//! `docs/reference/tenant-contents.md` has a table of the parts that each one copies. These tests
//! send sample tenants along each path, and compare what arrives with that table.

mod sample;

use super::{
    archive::Archive,
    side::{Side, fails_with, pair_with, succeeds},
};
use crate::cluster::catchup::{assert_got_snapshot, cut};
use holdfast_doubles::TestCa;
use holdfast_harness::{Running, cluster::ClusterOptions, holdfast_only, outcome};
use sample::{ISSUER, Location, Observation, Sample, create_tenant};
use std::collections::BTreeMap;

const PAGE: &str = include_str!("../../../../docs/reference/tenant-contents.md");
/// The samples cannot show whether these arrive. Each other row needs an observation.
const INVISIBLE_ROWS: [&str; 4] = [
    // Profile `strict`, which tenants need, has this rule without a record.
    "rule that leases have owners",
    // Reads wait until the backlog is applied.
    "backlog",
    "log index of the last change of access",
    // Only a raft snapshot takes such a tenant. The tests `damage::` cover that and the backups.
    "quarantine",
];
/// The row and path of a cell whose "yes" holds only for a committed rollback, which ends too soon
/// to be observed. The sample's rollback is not committed, and must not arrive.
const ONLY_IF_COMMITTED: (&str, &str) = ("unfinished rollback", "platform file");
/// The member of the source that misses the creation of the samples.
const LAGGING: usize = 2;

/// The documented table.
struct Table {
    /// The cells ("yes", "no" or "partly") that no test has compared yet, by row and path.
    unchecked: BTreeMap<(&'static str, &'static str), &'static str>,
    differences: Vec<String>,
}

impl Table {
    fn parse() -> Table {
        let lines = PAGE.lines().filter_map(|line| line.strip_prefix('|'));
        let mut rows = lines.map(|line| line.split('|').map(|cell| cell.trim_matches([' ', '`'])));
        let head = rows.next().unwrap().skip(1);
        let paths = Vec::from_iter(head.take_while(|cell| *cell != "remark"));
        let mut unchecked = BTreeMap::new();
        for mut cells in rows.skip(1) {
            let row = cells.next().unwrap();
            unchecked.extend(paths.iter().map(|path| (row, *path)).zip(cells));
        }
        for row in INVISIBLE_ROWS {
            for path in &paths {
                unchecked.remove(&(row, *path)).expect(row);
            }
        }
        assert_eq!(unchecked.insert(ONLY_IF_COMMITTED, "no"), Some("yes"));
        Table {
            unchecked,
            differences: Vec::new(),
        }
    }

    /// Compares what `path` has brought from `original` to `copy` with the table's cells.
    async fn check(&mut self, path: &'static str, original: &Original, copy: &Location<'_>) {
        eprintln!("{path}: {}", original.sample.name());
        let arrived = Box::pin(original.sample.observe(copy)).await;
        for ((row, sent), (_, arrived)) in original.observed.iter().zip(arrived) {
            let documented = self.unchecked.remove(&(*row, path)).expect(row);
            if verdict(sent, &arrived) != documented {
                self.differences.push(format!(
                    "{row}, {path}: the table says {documented}, but {sent:?} became {arrived:?}"
                ));
            }
        }
    }

    /// The path has refused the sample, so nothing has arrived.
    fn check_refused(&mut self, path: &'static str, original: &Original) {
        for (row, _) in &original.observed {
            assert_eq!(
                self.unchecked.remove(&(*row, path)),
                Some("no"),
                "{row}, {path}"
            );
        }
    }
}

/// The cell that the table should have: whether all, some or none of the values have arrived.
fn verdict(sent: &[String], arrived: &[String]) -> &'static str {
    match sent.iter().zip(arrived).filter(|(a, b)| a == b).count() {
        0 => "no",
        equal if equal == sent.len() => "yes",
        _ => "partly",
    }
}

/// A sample on the source.
struct Original {
    sample: Sample,
    ca: TestCa,
    observed: Observation,
}

impl Original {
    async fn create(source: &Side, sample: Sample) -> Original {
        let ca = Box::pin(create_tenant(source, sample.name())).await;
        let at = Location::new(source, Some(&ca));
        Box::pin(sample.fill(&at)).await;
        let observed = Box::pin(sample.observe(&at)).await;
        // Each value must differ from that of an unused tenant, or it would always seem to arrive.
        let unused = Box::pin(sample.observe(&Location::new(source, None))).await;
        for ((row, used), (_, unused)) in observed.iter().zip(unused) {
            assert_eq!(verdict(used, &unused), "no", "{row}: {used:?}, {unused:?}");
        }
        Original {
            sample,
            ca,
            observed,
        }
    }

    fn on<'a>(&'a self, side: &'a Side) -> Location<'a> {
        Location::new(side, Some(&self.ca))
    }
}

/// The two paths that read a tenant's own snapshot.
async fn copy_by_file(
    table: &mut Table,
    original: &Original,
    [source, target]: [&Side; 2],
    restored: &mut Side,
) {
    let name = original.sample.name();
    let file = source.path(&format!("{name}.db")).display().to_string();
    if let Err(error) = original.on(source).run(&format!("snapshot save {file}")) {
        assert!(error.contains("being imported"), "{name}: {error}");
        for path in ["etcd file", "rollback"] {
            table.check_refused(path, original);
        }
        return;
    }
    restored.restore_with_history(&format!("snapshot restore {file}"));
    table
        .check("etcd file", original, &Location::new(restored, None))
        .await;
    let name = format!("{name}-restored");
    let ca = Box::pin(create_tenant(target, &name)).await;
    let copy = Location::new(target, Some(&ca));
    copy.run(&format!("restore tenant {name} {file} --with-users"))
        .unwrap();
    table.check("rollback", original, &copy).await;
}

async fn migrate(table: &mut Table, original: &Original, [source, target]: [&Side; 2]) {
    let name = format!("{}-migrated", original.sample.name());
    let ca = Box::pin(create_tenant(target, &name)).await;
    let (from, copy) = (
        original.on(source).client("root"),
        Location::new(target, Some(&ca)),
    );
    let start = format!(
        "migrate start --accept-missing-users --from=https://127.0.0.1:{} {}",
        from.port,
        from.flags("from-")
    );
    match original.sample {
        Sample::Importing => {
            let command = Running::start(
                &mut copy
                    .client("root")
                    .ctl(&format!("{start} --retry-timeout=1s")),
            );
            fails_with(command, "being imported").await;
        }
        Sample::Full | Sample::Fenced | Sample::Staging => {
            Running::start(&mut copy.client("root").ctl(&start))
                .wait_for_line("Following the source");
            // A fence would change the original, which the other paths still need.
            copy.run("migrate finish --no-fence --quiet-period=10ms --observe=0s")
                .unwrap();
        }
    }
    table.check("migrate", original, &copy).await;
}

/// The two paths that restore all tenants.
async fn copy_platform(
    table: &mut Table,
    originals: &[Original],
    (source, archive): (&Side, &Archive),
    restored: &mut Side,
) {
    let file = source.path("all.db").display().to_string();
    let platform = Location::new(source, None);
    platform.run(&format!("snapshot save {file}")).unwrap();
    restored.restore_with_history(&format!("snapshot restore {file} {}", archive.key()));
    for original in originals {
        table
            .check("platform file", original, &original.on(restored))
            .await;
    }

    archive.wait_current(source).await;
    let restore = archive.command("restore cluster");
    let error = platform.run(&format!("{restore} --dry-run")).unwrap_err();
    assert!(
        error.contains("no backup of its unfinished import"),
        "{error}"
    );
    restored.restore_with_history(&format!("{restore} --exclude=importing"));
    for original in originals {
        let copy = original.on(restored);
        if original.sample == Sample::Importing {
            table.check_refused("archive", original);
        } else {
            table.check("archive", original, &copy).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "waits until an archive is silent"]
async fn the_restore_of_a_lost_site_copies_what_both_the_archive_and_a_move_copy_without_history() {
    holdfast_only!();
    let (table, archive) = (Table::parse(), Archive::default());
    let origins = format!("--oidc-allowed-origins={ISSUER}");
    let (mut source, target) = Box::pin(pair_with(
        1,
        archive.options().flag(&origins),
        ClusterOptions::new().flag(origins),
    ))
    .await;
    let mut originals = Vec::new();
    for sample in Sample::ALL {
        originals.push(Original::create(&source, sample).await);
    }
    archive.wait_current(&source).await;
    source.cluster.kill(0);
    let names = Sample::ALL.map(Sample::name).join(",");
    let flags = archive.command(&format!("--accept=backup --tenant={names}"));
    let error = outcome(&mut target.restore_site(&flags)).unwrap_err();
    assert!(error.contains("not restored: importing."), "{error}");
    for original in originals.iter().filter(|it| it.sample != Sample::Importing) {
        let arrived = Box::pin(original.sample.observe(&original.on(&target))).await;
        for ((row, sent), (_, arrived)) in original.observed.iter().zip(arrived) {
            let is_copied = !row.contains("revision")
                && ["archive", "move"]
                    .iter()
                    .all(|path| table.unchecked[&(*row, *path)] == "yes");
            assert_eq!(
                *sent == arrived,
                is_copied,
                "{row}: {sent:?} became {arrived:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "copies four tenants by seven paths"]
async fn each_path_copies_exactly_the_parts_of_a_tenant_that_the_reference_lists() {
    holdfast_only!();
    let (mut table, archive) = (Table::parse(), Archive::default());
    let fleet = TestCa::new("fleet").unwrap();
    let start = async |size, options: ClusterOptions| {
        let options = options.flag(format!("--oidc-allowed-origins={ISSUER}"));
        Box::pin(Side::start(size, options.idle_neighbour(), &[&fleet])).await
    };
    let options = archive.options().steady().short_log(5);
    let options = options
        .flag("--snapshot-count=10")
        .flag("--log-level=debug");
    let mut source = start(3, options).await;
    let target = start(1, ClusterOptions::new()).await;
    let mut restored = start(1, ClusterOptions::new()).await;
    Box::pin(source.cluster.lead(0)).await;
    source.cluster.kill(LAGGING);
    let mut originals = Vec::new();
    for sample in Sample::ALL {
        originals.push(Original::create(&source, sample).await);
    }

    for original in &originals {
        copy_by_file(&mut table, original, [&source, &target], &mut restored).await;
        migrate(&mut table, original, [&source, &target]).await;
    }

    copy_platform(&mut table, &originals, (&source, &archive), &mut restored).await;

    // The leader cuts its log, so the lagging member gets the samples by a raft snapshot.
    cut(&source.cluster, 0).await;
    source.cluster.restart(LAGGING);
    assert_got_snapshot(&source.cluster, LAGGING);
    source.serves().await;
    for original in &originals {
        let copy = Location {
            member: LAGGING,
            ..original.on(&source)
        };
        table.check("raft snapshot", original, &copy).await;
    }

    let flags = format!("{} --accept=backup", target.to());
    for original in &originals {
        succeeds(source.order_for(original.sample.name(), &flags)).await;
        table.check("move", original, &original.on(&target)).await;
    }
    assert!(
        table.differences.is_empty(),
        "{}",
        table.differences.join("\n")
    );
    assert_eq!(
        table.unchecked,
        BTreeMap::new(),
        "these cells have no observation"
    );
}
