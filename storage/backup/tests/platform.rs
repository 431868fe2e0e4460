//! The other tenants in a snapshot of `default`.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use bytes::Bytes;
use holdfast_backup::file::bolt::{Database, FileWriter};
use holdfast_backup::file::encryption::KeySet;
use holdfast_backup::file::{BackupError, HashCheck, Layout, Progress, SnapshotFile};
use holdfast_doubles::MemoryStore;
use holdfast_state::{Registry, TenantRecords};
use holdfast_storage::backend::StoreOptions;
use holdfast_storage::{Change, LogPosition, Revision, Row, TenantId};
use std::collections::BTreeMap;
use std::io::{self, Cursor, Write};

const HEAD: &str = "holdfastPlatform";
const REGISTRY: &str = "holdfastTenants";
const STREAM: &str = "holdfastTenantData";

type Buckets = BTreeMap<&'static str, Vec<(Bytes, Bytes)>>;

fn keys(digits: &str) -> KeySet {
    let lines = digits
        .chars()
        .map(|digit| digit.to_string().repeat(64) + "\n");
    KeySet::parse(&lines.collect::<String>()).unwrap()
}

fn rows(tenants: u8) -> Vec<(TenantId, Row)> {
    let row = |number: u32| Row {
        revision: Revision::first(2),
        key: "secret key".into(),
        value: format!("secret {number}").repeat(20_000).into(),
        create_revision: 2,
        version: 1,
        lease: 0,
        tombstone: false,
        writer: number.into(),
    };
    (2..2 + u32::from(tenants))
        .map(|n| (TenantId(n), row(n)))
        .collect()
}

/// Records the writes, each of which was in memory as a whole.
struct Pieces(Vec<Vec<u8>>);

impl Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.push(bytes.to_vec());
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The snapshot of a platform with [`rows`].
fn save(tenants: u8) -> Vec<Vec<u8>> {
    let registry = Registry::default().to_records();
    let (mut last, mut changes) = (registry[1].1.to_vec(), Vec::new());
    for (id, row) in rows(tenants) {
        // The record of `default`, with another UID and name.
        let (mut record, number) = (registry[0].1.to_vec(), u8::try_from(id.0).unwrap());
        let name = record.windows(7).position(|w| w == b"default").unwrap();
        (record[10], record[name], last[1]) = (number, b'd' + number, number);
        changes.push(Change::PutMeta(
            vec![b't', 0, 0, 0, number].into(),
            record.into(),
        ));
        let mut records = TenantRecords::decode(&[], id).unwrap();
        records.revision = 2;
        changes.extend(records.encode(id).map(|(k, v)| Change::PutMeta(k, v)));
        changes.push(Change::PutRow(id, row));
    }
    changes.push(Change::PutMeta(registry[1].0.clone(), last.into()));
    let (store, _) = MemoryStore::default()
        .open(StoreOptions::default())
        .unwrap();
    store.stage(LogPosition { index: 1, term: 1 }, changes);
    let (view, keys, mut out) = (store.view(), keys("a"), Pieces(Vec::new()));
    let layout = Layout::of(&view, TenantId::DEFAULT, 7, Some(&keys), &[]).unwrap();
    layout.write(&mut out).unwrap();
    out.0
}

fn buckets(pieces: &[Vec<u8>]) -> Buckets {
    let file = pieces.concat();
    let database = Database::open(&file).unwrap();
    let bucket = |name: &Bytes| {
        let elements = database.cursor(name).map(Result::unwrap);
        let name = &*String::from_utf8(name.to_vec()).unwrap().leak();
        (name, elements.map(|e| (e.key, e.value)).collect())
    };
    database.buckets().keys().map(bucket).collect()
}

fn read(buckets: Buckets, digits: &str) -> Result<Vec<(TenantId, Row)>, BackupError> {
    let (mut out, progress, mut rows) = (Cursor::new(Vec::new()), Progress::default(), Vec::new());
    let mut file = FileWriter::new(&mut out);
    for (name, elements) in buckets {
        file.add_all(name, elements)?;
    }
    file.finish()?;
    let backup = SnapshotFile::verify(Box::new(out.into_inner()), HashCheck::Skipped, &progress)?;
    let platform = backup.platform()?.unwrap();
    let ids = Vec::from_iter(platform.others().map(|(id, _)| id));
    for image in platform.images(&keys(digits), &ids, &progress)? {
        image.rows().read(&mut |row| {
            rows.push((image.id, row));
            Ok(())
        })?;
    }
    Ok(rows)
}

#[test]
fn other_tenants_are_streamed_and_need_their_key() {
    let pieces = save(8);
    for piece in &pieces {
        assert!(piece.len() < 512 << 10);
        assert!(!piece.windows(6).any(|found| found == b"secret"));
    }
    assert!(read(buckets(&pieces), "ba").unwrap() == rows(8));
    let refusal = read(buckets(&pieces), "b").err().unwrap().to_string();
    assert!(
        refusal.contains(&keys("a").id().unwrap().to_string()),
        "{refusal}"
    );
}

#[test]
fn removed_and_exchanged_tenants_are_detected() {
    let [good, again, fewer] = [4, 4, 3].map(|tenants| buckets(&save(tenants)));
    let refuses = |name, change: &dyn Fn(&mut Buckets)| {
        let mut changed = good.clone();
        change(&mut changed);
        let refusal = read(changed, "a").err();
        assert!(
            matches!(refusal, Some(BackupError::Platform(_))),
            "{name}: {refusal:?}"
        );
    };
    assert_eq!(good[STREAM].len(), 3);
    // Each bucket is removed, emptied, or taken from another snapshot. Then each element is
    // removed, or swapped with the next one.
    for name in [HEAD, REGISTRY, STREAM] {
        refuses(name, &|all| drop(all.remove(name)));
        refuses(name, &|all| drop(all.insert(name, Vec::new())));
        refuses(name, &|all| drop(all.insert(name, fewer[name].clone())));
        for at in 0..good[name].len() {
            refuses(name, &|all| drop(all.get_mut(name).unwrap().remove(at)));
            refuses(name, &|all| {
                let (elements, next) = (all.get_mut(name).unwrap(), (at + 1) % good[name].len());
                elements[at].1 = good[name][next].1.clone();
                elements[next].1 = good[name][at].1.clone();
            });
        }
    }
    refuses("another stream", &|all| {
        drop(all.insert(STREAM, again[STREAM].clone()))
    });
    refuses("another registry with its hash", &|all| {
        all.insert(REGISTRY, fewer[REGISTRY].clone());
        all.get_mut(HEAD).unwrap()[1] = fewer[HEAD][1].clone();
    });
}
