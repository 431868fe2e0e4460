//! Freeing the disk space of dropped rows, and erasing tenants.

use super::{damage::files_in, *};
use proptest::prelude::*;

/// Without repetitions, so that compression leaves it as it is.
pub(super) const SECRET: &[u8] = b"Zq8#Lw2!Xv5%Jk7";

pub(super) fn has_secret(dir: &Path) -> bool {
    let has = |bytes: Vec<u8>| bytes.windows(SECRET.len()).any(|part| part == SECRET);
    files_in(dir)
        .iter()
        .any(|file| has(std::fs::read(file).unwrap()))
}

pub(super) fn put_secret(tenant: TenantId, main: i64) -> Change {
    Change::PutRow(
        tenant,
        Row {
            key: SECRET.into(),
            value: SECRET.into(),
            ..row(main)
        },
    )
}

fn segment_bytes(dir: &Path) -> u64 {
    let files = files_in(&dir.join("generation-0/segments"));
    files
        .iter()
        .map(|file| file.metadata().unwrap().len())
        .sum()
}

/// Makes the checkpoints that the store asks for, and returns the erased tenants.
pub(super) fn finish_erasures(store: &Store) -> Vec<TenantId> {
    sync(store);
    while store.wants_checkpoint() {
        store.checkpoint().unwrap();
    }
    store.reclaim().unwrap();
    store.take_erased()
}

#[test]
fn space_returns_in_steps_that_need_one_segment_each() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), small()).unwrap();
    stage(&store, 2..=1500);
    sync(&store);
    assert_eq!(store.reclaim().unwrap(), Reclaimed::Done);
    let full = segment_bytes(dir.path());
    let dropped = (2..=1500).filter(|main| main % 10 > 0);
    let drops = dropped.flat_map(|main| [T1, T2].map(|id| Change::DropRow(id, rev(main))));
    store.stage(at(1501), drops.collect());
    sync(&store);
    assert!(store.space().reclaimable_bytes > full * 3 / 4);
    let mut before = full;
    while store.reclaim().unwrap() == Reclaimed::Step {
        assert!(segment_bytes(dir.path()) <= before + small().segment_bytes);
        store.checkpoint().unwrap();
        before = segment_bytes(dir.path());
    }
    assert!(
        before < full / 10 * 3 / 2 + 2 * small().segment_bytes,
        "{before} of {full}"
    );
    assert_eq!(
        store.scan(T1, rev(0), i64::MAX).map(Result::unwrap).count(),
        150
    );
}

#[test]
fn a_defragmentation_removes_every_dropped_row_and_leaves_other_tenants_alone() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), small()).unwrap();
    store.stage(at(1), vec![put_secret(T1, 1), put(T2, 1)]);
    stage(&store, 2..=200);
    sync(&store);
    // An open scan keeps the segment with the dropped row on disk.
    let mut reader = store.scan(T1, rev(0), 1);
    store.stage(
        at(201),
        [T1, T2].map(|id| Change::DropRow(id, rev(1))).to_vec(),
    );
    assert_eq!(defragment(&store, T1), Reclaimed::Waiting);
    assert!(has_secret(dir.path()));
    assert_eq!(reader.next().unwrap().unwrap().value, SECRET);
    drop(reader);
    assert_eq!(defragment(&store, T1), Reclaimed::Done);
    assert!(!has_secret(dir.path()));
    // The dropped row of the other tenant is still there.
    assert!(store.space().reclaimable_bytes > 0);
    check(&store, 200);
}

#[test]
fn an_erasure_is_reported_when_no_file_has_the_tenants_rows_or_records() {
    for obstacle in ["none", "view", "scan", "restart"] {
        let dir = tempfile::tempdir().unwrap();
        let (mut store, erased_tenant) = (Store::open(dir.path(), small()).unwrap().0, TenantId(9));
        store.stage(
            at(1),
            vec![
                put_secret(erased_tenant, 1),
                Change::PutMeta(SECRET.into(), Bytes::new()),
            ],
        );
        stage(&store, 2..=20);
        sync(&store);
        assert!(has_secret(&dir.path().join("generation-0/catalog")));
        let view = (obstacle == "view").then(|| store.view());
        let scan = (obstacle == "scan").then(|| store.scan(erased_tenant, rev(0), 9));
        store.stage(
            at(21),
            vec![
                Change::DropMeta(SECRET.into()),
                Change::EraseTenant(erased_tenant),
            ],
        );
        assert_eq!(store.pending_erasures(), 1);
        check(&store, 20);
        if obstacle == "restart" {
            sync(&store);
            drop(store);
            store = Store::open(dir.path(), small()).unwrap().0;
        } else if obstacle != "none" {
            assert_eq!(finish_erasures(&store), []);
        }
        assert_eq!(store.pending_erasures(), 1);
        drop((view, scan));
        assert_eq!(finish_erasures(&store), [erased_tenant], "{obstacle}");
        assert!(!has_secret(dir.path()), "{obstacle}");
        assert_eq!(store.pending_erasures(), 0);
        check(&store, 20);
    }
}

#[test]
fn drops_do_not_wait_behind_their_own_rows_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (mut store, _) = Store::open(dir.path(), small()).unwrap();
    stage(&store, 2..=100);
    sync(&store);
    store.options.reserve_bytes = Some(u64::MAX);
    // No row fits on the disk. The batch succeeds once all its rows are also dropped.
    stage(&store, 101..=400);
    store.stage(at(401), vec![Change::EraseTenant(T2)]);
    assert!(matches!(store.persist(), Err(PersistError::NoSpace { .. })));
    store.stage(
        at(402),
        (2..=400)
            .map(|main| Change::DropRow(T1, rev(main)))
            .collect(),
    );
    assert_eq!(finish_erasures(&store), [T2]);
    assert_eq!(segment_bytes(dir.path()), 0);
}

#[test]
fn the_ballast_grows_with_the_rows_before_any_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(dir.path(), small()).unwrap();
    let ballast = dir.path().join("generation-0/ballast");
    let before = ballast.metadata().unwrap().len();
    stage(&store, 2..=1500);
    store.persist().unwrap();
    assert!(ballast.metadata().unwrap().len() > before);
}

/// Rows and state records.
type Model = (BTreeMap<(TenantId, i64), Row>, BTreeMap<Bytes, Bytes>);

fn read(view: &StoreView) -> Model {
    let mut all = BTreeMap::new();
    for tenant in view.tenants().unwrap() {
        let rows: Vec<Row> = view
            .scan(tenant, rev(0), i64::MAX)
            .map(Result::unwrap)
            .collect();
        assert!(
            view.row_headers(tenant)
                .map(Result::unwrap)
                .eq(rows.iter().map(RowHeader::of))
        );
        all.extend(
            rows.into_iter()
                .map(|row| ((tenant, row.revision.main), row)),
        );
    }
    (all, view.meta(b"").unwrap().into_iter().collect())
}

/// Writes some rows and a record, and drops a share of the tenant's rows.
fn change(model: &mut Model, tenant: TenantId, index: u64, seed: u8) -> Vec<Change> {
    let (key, value) = (Bytes::from(vec![seed % 4]), Bytes::from(index.to_string()));
    let mut changes = vec![match model.1.remove(&key) {
        Some(_) if seed < 99 => Change::DropMeta(key),
        _ => {
            model.1.insert(key.clone(), value.clone());
            Change::PutMeta(key, value)
        }
    }];
    model.0.retain(|&(id, main), _| {
        let is_dropped = id == tenant && main % i64::from(seed % 7 + 1) == 0;
        changes.extend(is_dropped.then(|| Change::DropRow(id, rev(main))));
        !is_dropped
    });
    for main in (index as i64 * 100..).take(usize::from(seed % 50)) {
        let row = Row {
            value: row(main).value.repeat(main as usize % 4).into(),
            ..row(main)
        };
        model.0.insert((tenant, main), row.clone());
        changes.push(Change::PutRow(tenant, row));
    }
    changes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::quick_or_full(16, 700)))]

    #[test]
    fn reclaiming_and_kills_change_no_view_and_lose_nothing_of_a_checkpoint(
        steps in prop::collection::vec((0..12u8, 0..3u32, any::<u8>()), 20..120),
        is_encrypted in any::<bool>(),
    ) {
        let dir = tempfile::tempdir().unwrap();
        let keyring = is_encrypted.then(crate::keyring::for_test);
        let options = StoreOptions { segment_bytes: 2 << 10, cache_bytes: 0, keyring, ..small() };
        let open = || Store::open(dir.path(), options.clone()).unwrap().0;
        let (mut store, mut view) = (open(), None);
        let [mut staged, mut persisted, mut synced] = <[Model; 3]>::default();
        for (index, (step, tenant, seed)) in (1..).zip(steps) {
            let tenant = TenantId(tenant);
            match step {
                0..4 => store.stage(at(index), change(&mut staged, tenant, index, seed)),
                4..6 => persisted = store.persist().map(|_| staged.clone()).unwrap(),
                6..8 => synced = store.checkpoint().map(|_| persisted.clone()).unwrap(),
                8 => while store.reclaim().unwrap() == Reclaimed::Step {},
                9 => _ = store.defragment(&mut Defragmentation::new(tenant)).unwrap(),
                10 => view = (seed < 128).then(|| (store.view(), staged.clone())),
                _ => {
                    drop((view.take(), store));
                    (store, staged, persisted) = (open(), synced.clone(), synced.clone());
                }
            }
            prop_assert!(read(&store.view()) == staged);
            prop_assert!(view.iter().all(|(view, then)| read(view) == *then));
            for key in persisted.0.keys() {
                prop_assert!(store.get(key.0, rev(key.1)).unwrap().as_ref() == staged.0.get(key));
            }
        }
    }
}
