//! Files that etcd and Holdfast wrote, and files with unusual histories.
//!
//! `files/etcd-*.snap` were saved from those releases of etcd, `files/holdfast.snap` from Holdfast
//! 0.2.0, and `files/level-1.snap` at format level 1.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_auth::{PLATFORM_ADMIN, PermissionKind, UserLimits};
use holdfast_backup::file::bolt::FileWriter;
use holdfast_backup::file::wal::{WalCheck, WalError};
use holdfast_backup::file::{BackupError, Format, HashCheck, Progress, SnapshotFile};
use holdfast_proto::{authpb, mvccpb::KeyValue};
use holdfast_storage::{Row, level::OLDEST_LEVEL};
use prost::Message;
use std::io::Cursor;
use std::path::{Path, PathBuf};

type Elements = Vec<(Vec<u8>, Vec<u8>)>;

fn path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/files")
        .join(name)
}

fn open(name: &str) -> SnapshotFile {
    SnapshotFile::open(&path(name), HashCheck::Required, &Progress::default()).unwrap()
}

fn rows(backup: &SnapshotFile) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut each = |row| {
        rows.push(row);
        Ok(())
    };
    backup.image.rows().read(&mut each).unwrap();
    rows
}

/// Verifies a database with these buckets.
fn of(buckets: &[(&'static str, Elements)]) -> Result<SnapshotFile, BackupError> {
    let mut out = Cursor::new(Vec::new());
    let mut file = FileWriter::new(&mut out);
    let empty = [("key", Vec::new()), ("meta", Vec::new())];
    for (name, elements) in empty.iter().chain(buckets) {
        file.add_all(name, elements.clone()).unwrap();
    }
    file.finish().unwrap();
    SnapshotFile::verify(
        Box::new(out.into_inner()),
        HashCheck::IfPresent,
        &Progress::default(),
    )
}

fn refusal(buckets: &[(&'static str, Elements)]) -> String {
    of(buckets).err().unwrap().to_string()
}

fn revision(main: i64) -> Vec<u8> {
    [&main.to_be_bytes()[..], b"_", &[0; 8]].concat()
}

/// A put, or with version 0 a deletion.
fn change(main: i64, key: &'static str, created: i64, version: i64) -> (Vec<u8>, Vec<u8>) {
    let message = KeyValue {
        key: key.into(),
        create_revision: created,
        mod_revision: if version == 0 { 0 } else { main },
        version,
        ..KeyValue::default()
    };
    let mark = if version == 0 { &b"t"[..] } else { b"" };
    ([&revision(main), mark].concat(), message.encode_to_vec())
}

/// The figures are those of `etcdutl snapshot status`.
#[test]
fn snapshots_of_each_etcd_release_have_the_status_that_etcdutl_reports() {
    for (name, expected) in [
        ("etcd-3.4.23.snap", (0x3332_c94e, 8, 4, 20_480, "")),
        ("etcd-3.6.17.snap", (0x3ee6_0e16, 9, 4, 20_480, "3.6.0")),
        ("etcd-3.7.4.snap", (0x50cf_57d7, 9, 4, 24_576, "3.7.0")),
    ] {
        let backup = open(name);
        let (c, image) = (&backup, &backup.image);
        assert_eq!(
            (
                c.hash,
                c.last_revision,
                image.counts.keys,
                c.bytes,
                &*c.version
            ),
            expected
        );
        assert_eq!(
            (c.format, rows(&backup).len() as u64),
            (Format::Etcd, image.counts.rows)
        );
        assert_eq!(
            (image.records.leases.len(), image.records.auth.users().len()),
            (1, 1)
        );
    }
}

#[test]
fn a_snapshot_of_holdfast_is_read() {
    let backup = &open("holdfast.snap");
    assert_eq!(backup.format, Format::Holdfast);
    let records = &backup.image.records;
    assert_eq!((records.revision, records.compacted), (6, Some(3)));
    let changes = rows(backup).into_iter().map(|row| (row.key, row.version));
    let expected = [("a", 2), ("b", 1), ("b", 0), ("leased", 1)];
    assert!(changes.eq(expected.map(|(key, version)| (key.into(), version))));
    assert_eq!(records.leases[0].0, rows(backup)[3].lease);
    assert_ne!(
        records.auth.user("alice").unwrap().limits,
        UserLimits::default()
    );
}

#[test]
fn a_snapshot_of_level_1_is_read_and_raised() {
    let (old, new) = (open("level-1.snap"), open("holdfast.snap"));
    let changes = |file| Vec::from_iter(rows(file).into_iter().map(|it| (it.key, it.value)));
    assert_eq!(changes(&old), changes(&new));
    assert_eq!(old.image.origin.level, OLDEST_LEVEL);
}

#[test]
fn an_interrupted_compaction_is_completed() {
    let key = vec![
        change(2, "gap", 2, 1),
        change(4, "gap", 2, 3),
        change(5, "deleted", 5, 1),
        change(6, "deleted", 0, 0),
        change(7, "deleted last", 0, 0),
        change(8, "gap", 2, 4),
    ];
    // Version 2 of the key `gap` is missing. That is damage, unless a compaction was running.
    let message = refusal(&[("key", key.clone())]);
    assert!(
        message.contains("row 4/0 does not follow the previous row of its key"),
        "{message}"
    );
    let meta = vec![(b"scheduledCompactRev".to_vec(), revision(7))];
    let backup = of(&[("key", key), ("meta", meta)]).unwrap();
    let kept = rows(&backup).into_iter().map(|row| row.revision.main);
    assert!(kept.eq([4, 7, 8]));
    assert_eq!(backup.image.records.compacted, Some(7));
}

#[test]
fn the_revision_can_be_beyond_the_last_row() {
    let meta = vec![(b"finishedCompactRev".to_vec(), revision(90))];
    let emptied = of(&[("meta", meta)]).unwrap();
    assert_eq!(
        (emptied.last_revision, emptied.image.records.revision),
        (0, 90)
    );

    let key = vec![change(2, "k", 2, 1), (revision(1_002), Vec::new())];
    let raised = of(&[("key", key)]).unwrap().image;
    assert_eq!((raised.counts.rows, raised.records.revision), (1, 1_002));
    // A revision or version at the store's limit is refused: after one more write, a member could
    // not start.
    let message = refusal(&[("key", vec![(revision(i64::MAX / 2), Vec::new())])]);
    assert!(message.contains("may be at most"), "{message}");
    let message = refusal(&[("key", vec![change(2, "k", 2, i64::MAX / 2)])]);
    assert!(message.contains("its version of a key is"), "{message}");
}

#[test]
fn odd_users_and_roles_grant_no_more_than_in_etcd() {
    let permission = |perm_type, key: &'static str, end: &'static str| authpb::Permission {
        perm_type,
        key: key.into(),
        range_end: end.into(),
    };
    let role = |key_permission| {
        let role = authpb::Role {
            name: "r".into(),
            key_permission,
        };
        ("authRoles", vec![(b"r".to_vec(), role.encode_to_vec())])
    };
    // The user has a hash with an excessive cost, an unknown role, and a role that is built in
    // here.
    let user = authpb::User {
        password: format!("$2a$31${}", "x".repeat(53)).into(),
        roles: ["r", "missing", PLATFORM_ADMIN].map(String::from).into(),
        ..authpb::User::default()
    };
    let users = ("authUsers", vec![(b"u".to_vec(), user.encode_to_vec())]);
    // Read and write on the same range are merged. A reversed range and an empty key grant nothing.
    let odd = [(0, "a", "b"), (1, "a", "b"), (2, "z", "a"), (2, "", "\0")];
    let odd = role(
        odd.map(|(kind, key, end)| permission(kind, key, end))
            .into(),
    );
    let contents = of(&[odd, users.clone()]).unwrap().image;
    let auth = &contents.records.auth;
    let kinds = auth.role("r").unwrap().permissions().map(|p| p.kind);
    assert!(kinds.eq([PermissionKind::ReadWrite]));
    let user = auth.user("u").unwrap();
    assert!(user.password.is_none() && user.roles.len() == 1);
    assert!(contents.notes[0].contains("\"u\" needs a new password"));

    // Refused: an unknown type of permission, too many permissions, and authentication without
    // root.
    let message = refusal(&[role(vec![permission(9, "a", "")])]);
    assert!(message.contains("unknown type of permission"), "{message}");
    let message = refusal(&[role(vec![permission(0, "", ""); 5_000])]);
    assert!(message.contains("more roles or permissions"), "{message}");
    let message = refusal(&[users, ("auth", vec![(b"authEnabled".to_vec(), vec![1])])]);
    assert!(message.contains("root user does not exist"), "{message}");
}

#[test]
fn a_log_that_is_ahead_or_damaged_is_found() {
    let log = std::fs::read(path("etcd-3.4.23.wal")).unwrap();
    let check = |index, log: &[u8]| {
        let mut check = WalCheck::new(index);
        check.read("file", log).and_then(|()| check.finish())
    };
    check(5, &log).unwrap();
    assert!(matches!(
        check(0, &log),
        Err(WalError::Ahead { changes: 1, .. })
    ));
    assert!(matches!(check(5, &[]), Err(WalError::Gap(5))));
    let end = log.iter().rposition(|byte| *byte != 0).unwrap();
    let (mut changed, mut zeroed) = (log.clone(), log.clone());
    changed[end] ^= 1;
    zeroed[..8].fill(0);
    for damaged in [&log[..end], &changed, &zeroed] {
        assert!(matches!(check(5, damaged), Err(WalError::Damaged { .. })));
    }
}

/// A hostile file can put each row in a page of many megabytes.
#[test]
fn rows_do_not_keep_their_pages_in_memory() {
    let rows = rows(&open("etcd-3.4.23.snap"));
    let mut fields = rows.iter().flat_map(|row| [&row.key, &row.value]);
    assert!(fields.all(|field| field.is_empty() || field.is_unique()));
}

#[test]
fn a_platforms_snapshot_has_a_rollback_with_its_parts_from_the_commit_on() {
    use holdfast_state::{self as tenant, Command, ImportStep, RollbackStep};
    use holdfast_storage::{LogPosition, TenantId, lease::Millis};
    let (store, _) = holdfast_doubles::MemoryStore::default()
        .open(Default::default())
        .unwrap();
    let (store, id) = (std::sync::Arc::new(store), TenantId(2));
    let options = tenant::MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(1),
        lease_ownership: true,
        founding: Vec::new(),
    };
    let mut machine =
        tenant::Machine::restore(store.clone(), LogPosition::default(), options, Millis(0))
            .unwrap();
    let create = tenant::TenantChange::Create {
        name: "acme".to_owned(),
        limits: tenant::TenantLimits::new(),
        uid: tenant::TenantUid(1),
        accepts_platform_ca: true,
        has_optional_certificates: false,
        now: 1,
        owner: None,
    };
    let part = tenant::RollbackPart {
        id: 1,
        number: 0,
        leases: Vec::new(),
        rows: Vec::new(),
        bytes_max: 0,
        lease_keys_max: 0,
    };
    let step = |step| Command::Import(ImportStep::Rollback(step));
    let keys = holdfast_backup::file::encryption::KeySet::parse(&"a".repeat(64)).unwrap();
    for (index, of, command) in [
        (1, TenantId::DEFAULT, Command::Tenant(create)),
        (2, id, step(RollbackStep::Stage(part))),
        (
            3,
            id,
            step(RollbackStep::Commit {
                id: 1,
                parts: 1,
                leases_max: 0,
            }),
        ),
    ] {
        let (mut entry, position, is_committed) =
            (Vec::new(), LogPosition { index, term: 1 }, index == 3);
        command.encode(of, &holdfast_auth::Caller::Server, &mut entry);
        machine
            .apply(position, entry.into(), Millis(0), &mut Vec::new())
            .unwrap();
        let save = |of| {
            let mut out = Cursor::new(Vec::new());
            holdfast_backup::file::write(&store.view(), of, 7, Some(&keys), &mut out)
                .map(|_| Box::new(out.into_inner()))
        };
        // Once the rollback is committed, the tenant cannot be saved alone. The platform's snapshot
        // then has the rollback, with its parts under the staging id.
        assert_eq!(save(id).is_err(), is_committed);
        let (progress, mut rows) = (Progress::default(), Vec::new());
        let backup = SnapshotFile::verify(
            save(TenantId::DEFAULT).unwrap(),
            HashCheck::Skipped,
            &progress,
        )
        .unwrap();
        let platform = backup.platform().unwrap().unwrap();
        let image = platform.images(&keys, &[id], &progress).unwrap().remove(0);
        let mut each = |row: Row| {
            rows.push(row.key);
            Ok(())
        };
        image.rows().read(&mut each).unwrap();
        image.rows().read_rollback_parts(&mut each).unwrap();
        assert_eq!(
            image.serving() == tenant::ServingState::RollingBack,
            is_committed
        );
        assert_eq!(rows, is_committed.then_some("part").as_slice());
    }
}
