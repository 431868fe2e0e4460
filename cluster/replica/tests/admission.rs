//! What other members may add to the log.

use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_consensus::Admission;
use holdfast_replica::LogAdmission;
use holdfast_state::{
    Command, LEASE_OWNERSHIP_LEVEL, MEMBER_LEVEL, Machine, MachineOptions, Member, MemberVersion,
};
use holdfast_storage::backend::{MemoryStore, Store, StoreOptions};
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, TenantId};
use std::sync::Arc;

/// Checks a forwarded command in a cluster whose oldest member has this level.
fn check(command: &Command, oldest: u32) -> Result<(), String> {
    let options = StoreOptions {
        reserve_bytes: Some(0),
        ..StoreOptions::default()
    };
    let (store, _) = Store::in_memory(&MemoryStore::default(), options).unwrap();
    let member = |id, level| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        instance: id,
        version: MemberVersion {
            level,
            text: "1".to_owned(),
        },
        ..Member::default()
    };
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(1_000),
        lease_ownership: false,
        founding: vec![member(1, MEMBER_LEVEL), member(2, oldest)],
    };
    let position = LogPosition::default();
    let machine = Machine::restore(Arc::new(store), position, options, Millis(0)).unwrap();
    let admission = LogAdmission::new(
        machine.tenants().clone(),
        usize::MAX,
        Arc::new(|_, _, _, _| {}),
    );
    let mut entry = Vec::new();
    command.encode(TenantId::DEFAULT, &Caller::Anonymous, &mut entry);
    admission.check(2, &Bytes::from(entry))
}

#[test]
fn a_forwarded_command_that_an_older_member_cannot_read_is_refused() {
    let refused = check(&Command::EnableLeaseOwnership, LEASE_OWNERSHIP_LEVEL - 1).unwrap_err();
    assert!(refused.contains("m2"), "{refused}");
    assert_eq!(
        check(&Command::EnableLeaseOwnership, LEASE_OWNERSHIP_LEVEL),
        Ok(())
    );
}
