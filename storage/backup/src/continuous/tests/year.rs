//! A restored cluster runs unattended with the default settings, and with injected time.

use super::world::{State, World};
use super::{ACME, UID, disks};
use crate::continuous::BackupHealth;
use crate::continuous::metrics::BackupMetrics;
use crate::continuous::{ArchiveError, Recovery, Retention, Target};
use futures::TryStreamExt;
use holdfast_runtime::metrics::Registry;
use holdfast_state::TenantUid;
use holdfast_storage::TenantId;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
const STEP_MS: u64 = 3 * HOUR_MS;
const RETENTION_MS: u64 = 7 * DAY_MS;
/// These two are the promises of `docs/operations/backup.md`.
const OBJECT_AGE_MAX_MS: u64 = RETENTION_MS + 2 * DAY_MS;
const ALERT_PERIOD_MS: u64 = 25 * HOUR_MS;
/// Faults and key rotations repeat after this many days.
const CYCLE_DAYS: u64 = 30;
const IDLE: TenantUid = TenantUid(0x1d);
const RULES: &str = include_str!("../../../../../deploy/prometheus/rules.yml");

/// The word after the first `prefix` in the shipped rule of a backup alert with this cause.
fn word_in_rule(cause: &str, prefix: &str) -> &'static str {
    let label = format!("cause: {cause}}}");
    let rule = RULES
        .split("- alert: ")
        .find(|rule| rule.starts_with("HoldfastBackup") && rule.contains(&label))
        .unwrap();
    rule.split_once(prefix)
        .unwrap()
        .1
        .split_whitespace()
        .next()
        .unwrap()
}

/// How long the condition of an alert must hold.
fn pending_ms(cause: &str) -> u64 {
    let time = word_in_rule(cause, " for: ");
    let (number, unit) = time.split_at(time.len() - 1);
    number.parse::<u64>().unwrap() * if unit == "h" { HOUR_MS } else { 60_000 }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    /// Random objects change or vanish.
    Decay,
    /// No object of the idle tenant can be read, however new.
    LostWrites,
    /// A lifecycle rule is far below the documented bound.
    EarlyExpiry,
    Outage,
    LeaderWithoutUrl,
}

fn fault_of(day: u64) -> Option<Fault> {
    match day % CYCLE_DAYS {
        1..=9 => Some(Fault::Decay),
        11..=13 => Some(Fault::LostWrites),
        15..=17 => Some(Fault::EarlyExpiry),
        19..=21 => Some(Fault::Outage),
        24..=25 => Some(Fault::LeaderWithoutUrl),
        _ => None,
    }
}

struct Year {
    world: World,
    random: StdRng,
    fault: Option<Fault>,
    /// When each object was uploaded.
    uploaded_at_ms: BTreeMap<Path, u64>,
}

impl Year {
    /// The archive has a parent timeline with later revisions.
    async fn begin() -> Year {
        let mut world = World::new(Some(Arc::new(InMemory::new())), "5a".repeat(32));
        world.options.full_interval = Duration::from_millis(DAY_MS);
        world.options.retention = Retention {
            age: Duration::from_millis(RETENTION_MS),
            count: 2,
        };
        world.create("busy", UID);
        world.round().await;
        let (contents, index) = disks(&world);
        (0..9).for_each(|value| world.put(ACME, 0, value, 0));
        world.round().await;
        world.start_on_disks(contents, index);
        world.create("idle", IDLE);
        world.put(TenantId(3), 0, 0, 0);
        Year {
            world,
            random: StdRng::seed_from_u64(1),
            fault: None,
            uploaded_at_ms: BTreeMap::new(),
        }
    }

    /// An archived object is still listed, but cannot be read.
    async fn make_unreadable(&self, object: &Path) {
        self.world.store.put(object, "?".into()).await.unwrap();
    }

    /// Acts as the bucket's lifecycle rules, and applies the faults that remove or spoil objects.
    async fn age_objects(&mut self) {
        let (store, now) = (self.world.store.clone(), self.world.time_ms());
        let before = std::mem::take(&mut self.uploaded_at_ms);
        for object in store.list(None).try_collect::<Vec<_>>().await.unwrap() {
            let (name, fault) = (object.location, self.fault);
            let uploaded_at = before.get(&name).copied().unwrap_or(now);
            if fault == Some(Fault::EarlyExpiry) && now - uploaded_at > DAY_MS / 2 {
                store.delete(&name).await.unwrap();
            } else if now - uploaded_at > OBJECT_AGE_MAX_MS
                || (fault == Some(Fault::LostWrites) && name.as_ref().contains(&IDLE.to_string()))
            {
                self.make_unreadable(&name).await;
            }
            self.uploaded_at_ms.insert(name, uploaded_at);
        }
    }

    async fn decay(&mut self) {
        let now = self.world.time_ms();
        let recent = self
            .uploaded_at_ms
            .iter()
            .filter(|(_, at)| now - **at < DAY_MS);
        let (victim, _) = recent.choose(&mut self.random).unwrap();
        match self.random.random() {
            true => self.make_unreadable(victim).await,
            false => self.world.store.delete(victim).await.unwrap(),
        }
    }

    /// Rotates the key on the second day of a cycle, and retires the old one `overlap_days` later.
    fn change_keys(&mut self, day: u64, overlap_days: u64) {
        match day % CYCLE_DAYS {
            1 => self.world.keys.insert_str(0, &format!("{day:064x}\n")),
            later if later == 1 + overlap_days => self.world.keys.truncate(64),
            _ => return,
        }
        self.world.restart();
    }

    async fn step(&mut self) {
        // Otherwise each read of the store would search the changes of all earlier steps.
        self.world.tenants().store().persist().unwrap();
        self.world.advance_by(STEP_MS - 500);
        self.world.tick().await;
        self.world.put(
            ACME,
            self.random.random_range(0..4),
            self.random.random(),
            0,
        );
        match self.random.random_range(0..40) {
            0 => self.world.put(TenantId::DEFAULT, 0, 0, 0),
            1..5 => self.world.compact(ACME),
            5..9 => self.world.elect(),
            _ => {}
        }
        if self.fault == Some(Fault::Decay) {
            self.decay().await;
        }
        if self.fault == Some(Fault::LeaderWithoutUrl) {
            return self.world.elect();
        }
        let requests = if self.fault == Some(Fault::Outage) {
            0
        } else {
            u64::MAX
        };
        self.world.upkeep_steps = 0;
        self.world.round_within(requests).await;
        self.age_objects().await;
        if let Some(leader) = &mut self.world.leader {
            leader.finish_upkeep(usize::MAX).await;
        }
        self.world.round_within(requests).await;
        self.age_objects().await;
    }

    /// The causes whose conditions hold. `rules.test.yml` tests the expressions themselves.
    fn alerts(&self) -> Vec<&'static str> {
        let (registry, health) = (Registry::default(), self.world.uploader().0.health());
        // If the leader has no `--backup-url`, only followers have these metrics.
        let health = health.filter(|_| self.fault != Some(Fault::LeaderWithoutUrl));
        BackupMetrics::new(&registry).report(health.as_ref());
        let [age] = registry
            .gauge_values(["holdfast_backup_age_seconds"])
            .map(|values| values[0]);
        let conditions = [
            ("stopped", age.is_nan()),
            ("old", age > BackupHealth::AGE_MAX.as_secs_f64()),
            (
                "not_verified",
                health.as_ref().is_some_and(|it| it.is_verification_overdue),
            ),
            (
                "not_renewed",
                health.is_some_and(|it| it.is_renewal_overdue),
            ),
        ];
        conditions
            .into_iter()
            .filter_map(|(alert, holds)| holds.then_some(alert))
            .collect()
    }

    async fn open(&self) -> Result<Recovery, ArchiveError> {
        self.world.open_named(None).await
    }

    /// The tenants that a restore would not give these states. `None` stands for the platform.
    async fn lost(&self, target: Target, states: &BTreeMap<u128, State>) -> Vec<Option<u128>> {
        let (Ok(recovery), mut lost) = (self.open().await, Vec::new()) else {
            return vec![None];
        };
        if recovery.registry(target).await.is_err() {
            lost.push(None);
        }
        let all = Vec::from_iter(states.keys().copied().map(TenantUid));
        let downloaded = recovery.download(&all, target).await.unwrap();
        for (uid, state) in states {
            let recovered = recovery.recover(TenantUid(*uid), &downloaded);
            if !recovered.is_ok_and(|recovered| State::of(&recovered) == *state) {
                lost.push(Some(*uid));
            }
        }
        lost
    }
}

async fn run_without_faults(days: u64) {
    let (mut year, mut history) = (Year::begin().await, BTreeMap::new());
    for day in 0..days {
        year.change_keys(day, OBJECT_AGE_MAX_MS / DAY_MS);
        for _ in 0..DAY_MS / STEP_MS {
            Box::pin(year.step()).await;
            assert_eq!(
                year.lost(Target::Newest, &year.world.states()).await,
                [],
                "day {day}"
            );
            assert_eq!(year.alerts(), [""; 0], "day {day}");
            assert_eq!(year.world.group.lock().failures, 0, "day {day}");
        }
        history.insert(year.world.time_ms(), year.world.states());
        let oldest_ms = year.world.time_ms() - RETENTION_MS;
        if let Some(states) = history.remove(&oldest_ms) {
            assert_eq!(
                year.lost(Target::Second(oldest_ms / 1_000), &states).await,
                [],
                "day {day}"
            );
        }
        assert!(
            year.uploaded_at_ms.len() < 250,
            "day {day}: the archive grows"
        );
    }
}

async fn run_with_faults(days: u64) {
    let mut year = Year::begin().await;
    let (mut lost_since, mut alerting_since, mut fired) =
        (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    for day in 0..days {
        year.fault = fault_of(day);
        year.change_keys(day, 1);
        for _ in 0..DAY_MS / STEP_MS {
            Box::pin(year.step()).await;
            let now = year.world.time_ms();
            track(
                &mut lost_since,
                year.lost(Target::Newest, &year.world.states()).await,
                now,
            );
            track(&mut alerting_since, year.alerts(), now);
            fired.extend(alerting_since.keys().copied());
            let fires_at = alerting_since
                .iter()
                .map(|(alert, at)| at + pending_ms(alert))
                .min();
            for (uid, since) in &lost_since {
                let deadline = since + ALERT_PERIOD_MS;
                assert!(
                    now <= deadline || fires_at.is_some_and(|at| at <= deadline),
                    "day {day}, {:?}: {uid:?} is lost since {since}; alerts: {alerting_since:?}",
                    year.fault
                );
            }
        }
        let is_healthy = lost_since.is_empty() && alerting_since.is_empty();
        assert!(
            is_healthy || year.fault.is_some(),
            "day {day}: {lost_since:?} {alerting_since:?}"
        );
    }
    assert!(
        ["stopped", "old", "not_verified"]
            .iter()
            .all(|alert| fired.contains(alert)),
        "{fired:?}"
    );
}

/// Keeps the time since which each of `present` has been present without interruption.
fn track<T: Ord>(since: &mut BTreeMap<T, u64>, present: Vec<T>, now: u64) {
    since.retain(|key, _| present.contains(key));
    for key in present {
        since.entry(key).or_insert(now);
    }
}

#[tokio::test]
async fn in_a_month_without_faults_every_restore_succeeds_and_no_alert_fires() {
    Box::pin(run_without_faults(CYCLE_DAYS)).await;
}

#[tokio::test]
async fn in_a_month_with_faults_the_newest_state_is_restored_or_an_alert_fires() {
    Box::pin(run_with_faults(CYCLE_DAYS)).await;
}

#[tokio::test]
#[ignore = "slow: thousands of restores"]
async fn in_a_year_without_faults_every_restore_succeeds_and_no_alert_fires() {
    Box::pin(run_without_faults(365)).await;
}

#[tokio::test]
#[ignore = "slow: thousands of restores"]
async fn in_a_year_with_faults_the_newest_state_is_restored_or_an_alert_fires() {
    Box::pin(run_with_faults(365)).await;
}
