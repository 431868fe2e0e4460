//! A tenant of which the leader has no good copy.

use super::world::{State, World};
use super::{ACME, UID, backed_up, chains, revision_at, write};
use crate::continuous::Target;
use holdfast_state::{QuarantineCause, TenantChange, TenantUid};
use holdfast_storage::TenantId;
use holdfast_storage::lease::Millis;

fn quarantine(world: &World) {
    let tenant = world.tenants().get(ACME).unwrap();
    tenant.quarantine.begin(QuarantineCause::Damaged, "a test");
}

/// Returns when the backup has all tenants again.
async fn repair(world: &mut World) {
    let (tenant, now) = (world.tenants().get(ACME).unwrap(), Millis(0));
    {
        let machine = &mut world.group.lock().machine;
        let repair = machine.begin_repair(&tenant).unwrap();
        let state = repair.reload(true, now).unwrap();
        machine.finish_repair(&repair, &state, now, now).unwrap();
    }
    write(world).await;
    assert!(!world.round_within(u64::MAX).await);
    world.round().await;
    world.assert_current().await;
}

/// Lets more than the retention period pass.
async fn assert_only_others_are_backed_up(world: &mut World) {
    world.put(TenantId::DEFAULT, 0, 0, 0);
    for _ in 0..30 {
        world.tick().await;
    }
    world.round().await;
    assert_eq!(world.health(), (Some(15_000), true));
    let other = world.recover(TenantUid(0), Target::Newest).await.unwrap();
    assert_eq!(State::of(&other), world.states()[&0]);
    let kept = world.recover(UID, Target::Newest).await.unwrap();
    let [of_kept, of_other] = [&kept, &other].map(|it| it.origin.archived.unwrap());
    assert!(of_kept.is_interrupted && !of_other.is_interrupted);
    assert_eq!(State::of(&kept).revision, 2);
}

#[tokio::test]
async fn a_tenant_in_quarantine_keeps_its_last_backup_and_its_seconds_are_not_covered() {
    let mut world = backed_up().await;
    quarantine(&world);
    world.put(ACME, 1, 0, 0);
    assert_only_others_are_backed_up(&mut world).await;
    let second = Target::Second(world.time_ms() / 1_000);
    repair(&mut world).await;
    assert_eq!(world.health(), (Some(0), false));
    let refusal = revision_at(&world, second).await.unwrap_err();
    assert!(refusal.contains("no backup covers"), "{refusal}");
}

#[tokio::test]
async fn a_repair_between_two_rounds_is_followed_by_a_full_backup() {
    let mut world = backed_up().await;
    quarantine(&world);
    repair(&mut world).await;
    assert_eq!(chains(&world).await, 2);
}

#[tokio::test]
async fn a_tenant_that_has_returned_is_not_restored_from_the_backup_of_its_earlier_stay() {
    let mut world = backed_up().await;
    let (name, now) = ("acme".to_owned(), 1);
    assert!(world.change(TenantChange::Delete {
        name,
        purged_at: now
    }));
    assert!(world.change(TenantChange::Purge { id: ACME, now }));
    world.advance_by(1_000);
    world.create("acme", UID);
    let returned = world.tenants().get(TenantId(ACME.0 + 1)).unwrap();
    returned
        .quarantine
        .begin(QuarantineCause::Damaged, "a test");
    world.round().await;
    let refusal = revision_at(&world, Target::Newest).await.unwrap_err();
    assert!(refusal.contains("it has returned"), "{refusal}");
    assert_eq!(revision_at(&world, Target::Revision(2)).await, Ok(2));
}

#[tokio::test]
async fn a_reset_tenant_keeps_its_last_backup() {
    let mut world = backed_up().await;
    assert!(world.change(TenantChange::Reset {
        id: ACME,
        last_revision: 2,
        revocations: [].into()
    }));
    assert_only_others_are_backed_up(&mut world).await;
}
