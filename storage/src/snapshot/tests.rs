//! Snapshot streams: complete, in pieces, damaged.

use super::*;
use crate::{
    backend::{Store, StoreOptions, StoreView, encode_record},
    change::Change,
    types::{LogPosition, Revision, Row, TenantId},
};
use bytes::{BufMut, Bytes, BytesMut};
use std::{convert::Infallible, fs, path::Path};

const CLUSTER: u64 = 0xabcd;

fn options() -> StoreOptions {
    StoreOptions {
        reserve_bytes: Some(0),
        ..StoreOptions::default()
    }
}

fn row(main: i64, value_len: usize) -> Row {
    Row {
        revision: Revision::first(main),
        key: Bytes::from(format!("k{main}")),
        value: (0..value_len).map(|i| (i as i64 * main) as u8).collect(),
        create_revision: main,
        version: 1,
        lease: 0,
        tombstone: false,
        writer: 0,
    }
}

/// A store of two tenants, partly persisted and partly staged, one value larger than two chunks.
fn source(dir: &Path) -> Store {
    let (store, _) = Store::open(dir, options()).unwrap();
    for main in 2..=400i64 {
        let len = if main == 100 { 600_000 } else { 700 };
        let mut changes = vec![Change::PutRow(TenantId(1), row(main, len))];
        if main % 4 == 0 {
            changes.push(Change::PutRow(TenantId(7), row(main, 10)));
        }
        changes.push(Change::PutMeta(
            Bytes::from(format!("{}/m{}", main % 3, main % 10)),
            Bytes::from(vec![main as u8; 9]),
        ));
        store.stage(
            LogPosition {
                index: main as u64,
                term: 2,
            },
            changes,
        );
        if main == 200 {
            store.persist().unwrap();
        }
    }
    store
}

type Contents = (Vec<(TenantId, Vec<Row>)>, Vec<(Bytes, Bytes)>);

fn contents(view: &StoreView) -> Contents {
    let rows = |t| {
        view.scan(t, Revision::first(0), i64::MAX)
            .collect::<Result<_, _>>()
            .unwrap()
    };
    let tenants = view.tenants().unwrap();
    (
        tenants.into_iter().map(|t| (t, rows(t))).collect(),
        view.meta(b"").unwrap(),
    )
}

fn chunks(store: &Store) -> Vec<Bytes> {
    SnapshotReader::new(store.view(), CLUSTER)
        .unwrap()
        .collect::<Result<_, _>>()
        .unwrap()
}

fn pieces(stream: &[u8], size: usize) -> impl Iterator<Item = Result<&[u8], Infallible>> {
    stream.chunks(size).map(Ok)
}

/// Installs a whole stream in the store in `target`.
fn install<C: AsRef<[u8]>>(
    chunks: impl IntoIterator<Item = Result<C, Infallible>>,
    target: &Path,
    expected_cluster: Option<u64>,
    options: &StoreOptions,
) -> Result<SnapshotInfo, InstallError> {
    let (store, _) = Store::open(target, options.clone())?;
    let mut installer = store.incoming(expected_cluster)?;
    for Ok(chunk) in chunks {
        installer.push(chunk.as_ref())?;
    }
    let incoming = installer.finish()?;
    let info = incoming.info.clone();
    store.install(incoming)?;
    store.persist()?;
    Ok(info)
}

/// Checks a whole stream without storing it.
fn verify<C: AsRef<[u8]>>(
    chunks: impl IntoIterator<Item = Result<C, Infallible>>,
) -> Result<SnapshotInfo, InstallError> {
    let mut decoder = SnapshotDecoder::new();
    for Ok(chunk) in chunks {
        decoder.push(chunk.as_ref(), &mut Vec::new())?;
    }
    Ok(decoder.finish()?)
}

#[test]
fn a_snapshot_omits_later_changes_and_installs_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let store = source(&dir.path().join("from"));
    let view = store.view();
    let expected = contents(&view);
    let mut reader = SnapshotReader::new(view, CLUSTER).unwrap();
    let first = reader.next().unwrap().unwrap();
    // Later changes are not in the stream.
    let later = vec![
        Change::PutRow(TenantId(9), row(401, 5)),
        Change::DropRow(TenantId(1), Revision::first(3)),
        Change::PutMeta(Bytes::from_static(b"0/m1"), Bytes::new()),
    ];
    store.stage(
        LogPosition {
            index: 401,
            term: 2,
        },
        later,
    );
    store.persist().unwrap();
    let mut stream = first.to_vec();
    for chunk in reader {
        let chunk = chunk.unwrap();
        assert!(chunk.len() <= 256 * 1024);
        stream.extend_from_slice(&chunk);
    }

    let target = dir.path().join("to");
    for size in [1000, 256 * 1024, stream.len()] {
        let info = install(pieces(&stream, size), &target, Some(CLUSTER), &options()).unwrap();
        assert_eq!(
            info.position,
            LogPosition {
                index: 400,
                term: 2
            }
        );
        assert_eq!(info.tenants, [TenantId(1), TenantId(7)]);
        assert_eq!(info.rows, 399 + 100);
        let (installed, opened) = Store::open(&target, options()).unwrap();
        assert_eq!(opened.applied, info.position);
        assert_eq!(contents(&installed.view()), expected);
    }
    let left: Vec<_> = fs::read_dir(dir.path()).unwrap().collect();
    assert_eq!(left.len(), 2, "{left:?}");
}

#[test]
fn a_damaged_stream_is_refused_and_leaves_the_store_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let store = source(&dir.path().join("from"));
    let blocks = chunks(&store);
    let stream = blocks.concat();
    assert_eq!(verify(pieces(&stream, 5000)).unwrap().cluster_id, CLUSTER);
    let refused = |stream: &[u8], case: &str| {
        assert!(
            matches!(
                verify(pieces(stream, 100_000)),
                Err(InstallError::Snapshot(_))
            ),
            "{case}"
        );
    };
    for at in (0..stream.len()).step_by(stream.len() / 150).chain(0..60) {
        refused(&stream[..at], &format!("cut at {at}"));
        let mut bad = stream.clone();
        bad[at] ^= 0x04;
        refused(&bad, &format!("flip at {at}"));
    }
    refused(&[&stream[..], &[0]].concat(), "longer");
    refused(&[&stream[..], &stream[8..]].concat(), "twice");
    let mut swapped = blocks.clone();
    swapped.swap(1, 2);
    refused(&swapped.concat(), "swapped");
    let mut without = blocks.clone();
    without.remove(1);
    refused(&without.concat(), "left out");
    let mut newer = stream.clone();
    newer[7] = 9;
    assert_eq!(
        verify(pieces(&newer, 9)).unwrap_err().to_string(),
        "snapshot has version 9, this program knows versions up to 1"
    );

    // An incomplete stream, and one of another cluster, leave an existing store as it was.
    let target = dir.path().join("to");
    let (present, _) = Store::open(&target, options()).unwrap();
    let position = LogPosition { index: 5, term: 1 };
    present.stage(position, vec![Change::PutRow(TenantId(1), row(2, 3))]);
    present.persist().unwrap();
    present.checkpoint().unwrap();
    drop(present);
    let cut = &stream[..stream.len() - 1];
    assert!(install(pieces(cut, 70_000), &target, None, &options()).is_err());
    assert!(matches!(
        install(pieces(&stream, 70_000), &target, Some(1), &options()),
        Err(InstallError::OtherCluster { found: CLUSTER, .. })
    ));
    let (_, opened) = Store::open(&target, options()).unwrap();
    assert_eq!(opened.applied, position);
}

#[test]
fn an_empty_store_has_a_snapshot() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = Store::open(&dir.path().join("s"), options()).unwrap();
    let stream = chunks(&store);
    let info = verify(stream.into_iter().map(Ok::<_, Infallible>)).unwrap();
    assert_eq!((info.rows, info.position), (0, LogPosition::default()));
}

/// A stream of one tenant with these rows.
fn stream_of(rows: &[Row]) -> Vec<u8> {
    stream_at(9, rows)
}

fn stream_at(index: u64, rows: &[Row]) -> Vec<u8> {
    let mut payload = BytesMut::new();
    payload.put_u64(index);
    payload.put_u64(2);
    payload.put_u64(CLUSTER);
    payload.put_u32(1);
    payload.put_u32(1);
    for row in rows {
        let record = encode_record(row);
        payload.put_u8(TAG_ROW);
        payload.put_u32(1);
        payload.put_i64(row.revision.main);
        payload.put_u32(row.revision.sub);
        payload.put_u32(record.len() as u32);
        payload.extend_from_slice(&record);
    }
    payload.put_u8(TAG_END);
    payload.put_u64(0);
    payload.put_u64(rows.len() as u64);
    let head = (payload.len() as u32).to_be_bytes();
    let crc = crc32c::crc32c_append(crc32c::crc32c(&head), &payload);
    let version = VERSION.to_be_bytes();
    [&MAGIC, &version[..], &head, &crc.to_be_bytes(), &payload].concat()
}

#[test]
fn rows_out_of_order_are_damage() {
    let rows = |mains: &[i64]| stream_of(&mains.iter().map(|m| row(*m, 5)).collect::<Vec<_>>());
    let stream = rows(&[2, 3, 7]);
    assert_eq!(verify(pieces(&stream, 11)).unwrap().rows, 3);
    for mains in [&[3, 2][..], &[2, 2], &[2, 3, 7, 7], &[5, 6, 1]] {
        let error = verify(pieces(&rows(mains), 11)).unwrap_err().to_string();
        assert!(
            error.ends_with("rows are not in order"),
            "{mains:?}: {error}"
        );
    }
}

/// Raft would continue from that position.
#[test]
fn an_impossible_position_is_damage() {
    for (index, is_possible) in [(1 << 62, true), (1 << 63, false), (u64::MAX - 1, false)] {
        let stream = stream_at(index, &[row(2, 5)]);
        assert_eq!(verify(pieces(&stream, 11)).is_ok(), is_possible, "{index}");
    }
}

#[test]
fn a_store_refuses_rows_that_are_out_of_order() {
    let dir = tempfile::tempdir().unwrap();
    let position = LogPosition { index: 2, term: 1 };
    let mut builder = StoreBuilder::begin(dir.path(), options(), position).unwrap();
    builder
        .add([2, 4, 3].map(|main| (TenantId(1), row(main, 1 << 20))))
        .unwrap();
    let error = builder.finish().unwrap_err().to_string();
    assert!(error.ends_with("not in revision order"), "{error}");
}

#[test]
fn a_store_whose_filling_was_interrupted_does_not_look_new() {
    let dir = tempfile::tempdir().unwrap();
    let position = LogPosition { index: 2, term: 1 };
    for is_finished in [false, true] {
        let mut builder = StoreBuilder::begin(dir.path(), options(), position).unwrap();
        builder.add([(TenantId(1), row(2, 3))]).unwrap();
        match is_finished {
            true => builder.finish().unwrap(),
            false => drop(builder),
        }
        let (store, opened) = Store::open(dir.path(), options()).unwrap();
        assert_eq!(opened.applied, position);
        assert_eq!(contents(&store.view()).0.len(), usize::from(is_finished));
    }
}
