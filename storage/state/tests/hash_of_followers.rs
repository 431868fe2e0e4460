//! Members compare the checksum of one revision to detect different data, while each of them
//! applies and compacts at its own pace.

use crate::group::{Group, founder};
use holdfast_auth::{Caller, KeyRange};
use holdfast_state::request::{DeleteRange, Put};
use holdfast_state::{Command, KvHash, Refusal};
use holdfast_storage::TenantId;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The revision whose hash is compared.
const CHECKED: i64 = 300;

/// Thousands of changes, with compactions before and behind the revision that is compared.
fn history() -> Vec<Command> {
    let mut commands = Vec::new();
    for n in 0..3_000i64 {
        commands.push(match n {
            _ if n % 13 == 5 => Command::DeleteRange(DeleteRange {
                keys: KeyRange::Point(format!("k{}", n % 40).into()),
                previous: false,
            }),
            _ => Command::Put(Put {
                key: format!("k{}", n % 40).into(),
                value: format!("v{n}").into(),
                lease: 0,
                previous: false,
                keep_value: false,
                keep_lease: false,
            }),
        });
        let compacted = match n {
            200 => 100,
            1_500 => 200,
            2_000 => CHECKED - 1,
            _ => continue,
        };
        commands.push(Command::Compact {
            revision: compacted,
        });
    }
    commands
}

#[test]
fn a_revision_has_the_same_hash_on_members_that_apply_at_different_paces() {
    // The hash depends on the compacted revision, so record one for each of the three compactions.
    let mut leader = Group::found(&[founder(1)]);
    let mut expected: BTreeMap<i64, KvHash> = BTreeMap::new();
    for command in history() {
        leader
            .apply(&command)
            .unwrap_or_else(|refusal| panic!("{command:?}: {refusal}"));
        let tenants = leader.machine().tenants();
        let tenant = tenants.get(TenantId::DEFAULT).unwrap();
        if tenant.revision() >= CHECKED && !expected.contains_key(&tenant.compacted()) {
            let hash = tenants.hash_kv(&tenant, CHECKED).unwrap();
            expected.insert(hash.compact_revision, hash);
        }
    }
    assert_eq!(expected.len(), 3, "{expected:?}");

    // Hash a follower again and again while another thread applies and prunes the same history.
    let mut follower = Group::found(&[founder(1)]);
    let tenants = follower.machine().tenants().clone();
    let tenant = tenants.get(TenantId::DEFAULT).unwrap();
    assert_eq!(
        tenants.hash_kv(&tenant, CHECKED),
        Err(Refusal::FutureRevision)
    );
    let finished = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            for (n, command) in history().iter().enumerate() {
                let outcome = follower.apply_by(TenantId::DEFAULT, &Caller::Server, command);
                assert!(outcome.is_ok());
                if n % 50 == 0 {
                    let (dropped, _) = tenant.index.prune(8);
                    follower.machine().drop_rows(
                        &tenant,
                        dropped,
                        holdfast_state::RowBytes::default(),
                    );
                    tenants.store().persist().unwrap();
                }
            }
            finished.store(true, Ordering::Release);
        });
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut last = false;
        while !last {
            last = finished.load(Ordering::Acquire);
            match tenants.hash_kv(&tenant, CHECKED) {
                Ok(found) => {
                    let expected = expected[&found.compact_revision];
                    assert_eq!((found.hash, found.hash_revision), (expected.hash, CHECKED));
                }
                Err(refusal) => assert_eq!(refusal, Refusal::FutureRevision),
            }
            assert!(Instant::now() < deadline, "the follower does not get on");
        }
    });
}
