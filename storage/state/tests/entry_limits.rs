//! An entry of some kilobytes must not write or return gigabytes.

use crate::backlogs::dispatch;
use crate::group::{Group, founder};
use bytes::Bytes;
use holdfast_auth::{Caller, KeyRange};
use holdfast_state::request::{DeleteRange, Put};
use holdfast_state::{Command, CommandResponse, Dispatched, Outcome};
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, TenantId};

const VALUE_BYTES: usize = 1 << 20;

fn put(value: Vec<u8>, keep_value: bool) -> Command {
    Command::Put(Put {
        key: "k".into(),
        value: value.into(),
        lease: 0,
        previous: false,
        keep_value,
        keep_lease: false,
    })
}

/// A group with one large value.
fn group() -> Group {
    let mut group = Group::found(&[founder(1)]);
    assert!(group.apply(&put(vec![b'v'; VALUE_BYTES], false)).is_ok());
    group
}

fn apply_together(group: &mut Group, commands: &[Command]) -> Vec<Outcome> {
    let mut entry = Vec::new();
    for command in commands {
        command.encode(TenantId::DEFAULT, &Caller::Server, &mut entry);
    }
    let index = group.machine().position().index + 1;
    let mut outcomes = Vec::new();
    group
        .machine()
        .apply(
            LogPosition { index, term: 1 },
            Bytes::from(entry),
            Millis(0),
            &mut outcomes,
        )
        .unwrap();
    outcomes
}

#[test]
fn the_puts_of_an_entry_keep_few_bytes_before_the_others_are_queued() {
    let many = vec![put(Vec::new(), true); 100];
    let mut group = group();
    let results = dispatch(group.machine(), TenantId::DEFAULT, &Caller::Server, &many);
    // Each put writes the stored 1 MiB again, at a cost of about 512. So 20 of them use up the
    // entry's budget of 10,000.
    assert_eq!(results.iter().filter_map(Dispatched::applied).count(), 20);
    let put = Command::Put(Put {
        key: "other".into(),
        value: "v".into(),
        lease: 0,
        previous: false,
        keep_value: false,
        keep_lease: false,
    });
    let tenants = group.machine().tenants().clone();
    let tenant = tenants.get(TenantId::DEFAULT).unwrap();
    assert_eq!(tenants.kept_bytes(&tenant, &many[0]), VALUE_BYTES as u64);
    assert_eq!(tenants.kept_bytes(&tenant, &put), 0);
}

#[test]
fn omitting_unawaited_responses_does_not_change_the_state() {
    let delete = Command::DeleteRange(DeleteRange {
        keys: KeyRange::Point("k".into()),
        previous: true,
    });
    let hashes = [true, false].map(|is_awaited| {
        let mut group = group();
        group.machine().keep_responses(is_awaited);
        let outcomes = apply_together(&mut group, std::slice::from_ref(&delete));
        let [Ok(CommandResponse::Delete(response))] = &outcomes[..] else {
            panic!("{outcomes:?}");
        };
        assert_eq!(response.deleted, 1);
        assert_eq!(response.previous.len(), usize::from(is_awaited));
        let tenants = group.machine().tenants().clone();
        let tenant = tenants.get(TenantId::DEFAULT).unwrap();
        tenants.hash_kv(&tenant, 0).unwrap()
    });
    assert_eq!(hashes[0], hashes[1]);
}
