//! Generates random histories and damage, and compares every restore with the states that the
//! tenants really had.

use super::world::{State, World, recover, rows_of};
use crate::continuous::{ArchiveError, Target};
use bytes::Bytes;
use futures::TryStreamExt;
use holdfast_auth::{AuthChange, KeyRange};
use holdfast_state::request::DeleteRange;
use holdfast_state::{Command, TenantChange, TenantImage, TenantUid, Timeline, raised_revision};
use holdfast_storage::Change;
use object_store::aws::AmazonS3Builder;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

const STEPS: usize = 120;

/// The life of one cluster.
#[derive(Default)]
struct ClusterHistory {
    timelines: Vec<u128>,
    /// The states of its tenants after each change and tick, with the time.
    states: Vec<(u64, BTreeMap<u128, State>)>,
    /// The times of the ticks that a leader saw before it wrote a manifest.
    reported: Vec<u64>,
}

struct Model {
    world: World,
    random: StdRng,
    /// One history for each cluster that has used the archive. The last cluster is running.
    lives: Vec<ClusterHistory>,
    /// The times of the ticks since the current leader's last complete round.
    unreported: Vec<u64>,
    /// The names of damaged objects, and old contents that can be replayed.
    damaged: Vec<String>,
    recorded: Vec<Bytes>,
    restored_seconds: usize,
}

impl Model {
    fn life(&mut self) -> &mut ClusterHistory {
        self.lives.last_mut().unwrap()
    }

    /// Records the tenants' present states, with which restores are compared.
    fn observe(&mut self) {
        let (now, timeline) = (
            (self.world.time_ms(), self.world.states()),
            self.world.timeline().id,
        );
        self.life().states.push(now);
        if timeline != 0
            && !self
                .lives
                .iter()
                .any(|life| life.timelines.contains(&timeline))
        {
            self.life().timelines.push(timeline);
        }
        if self.world.leader.is_none() {
            self.unreported.clear();
        }
    }

    fn write(&mut self) {
        let (world, random) = (&self.world, &mut self.random);
        let registry = world.tenants().registry().clone();
        let (id, record) = registry.iter().choose(random).unwrap();
        let (n, name) = (random.random_range(1..4), record.name.clone());
        let (label, lease) = (format!("t{n}"), i64::from(n));
        let command = match random.random_range(0..40) {
            0..3 => return world.create(&label, TenantUid(random.random())),
            3 => return world.erase(id, name),
            4 => {
                world.change(TenantChange::Rename {
                    name,
                    new_name: label,
                });
                return;
            }
            5..9 => return world.compact(id),
            9..11 => Command::Auth(AuthChange::RoleAdd { name: label }),
            11..13 => Command::Auth(AuthChange::RoleDelete { name: label }),
            13..15 => Command::LeaseGrant { id: lease, ttl: 99 },
            15..17 => Command::LeaseRevoke { id: lease },
            17..20 => Command::DeleteRange(DeleteRange {
                keys: KeyRange::Point(vec![b'a' + n].into()),
                previous: false,
            }),
            20..23 => return world.put(id, n, random.random(), lease),
            _ => return world.put(id, n, random.random(), 0),
        };
        world.apply(id, &command);
    }

    async fn round(&mut self, requests: u64) -> bool {
        let is_complete = self.world.round_within(requests).await;
        if is_complete {
            let seen = std::mem::take(&mut self.unreported);
            self.life().reported.extend(seen);
        }
        self.observe();
        is_complete
    }

    /// Runs a few writes and then one random event, such as a round, a fault or a check.
    async fn step(&mut self) {
        for _ in 0..self.random.random_range(0..4) {
            self.write();
            self.observe();
        }
        let requests = self.random.random_range(0..8);
        match self.random.random_range(0..100) {
            0..30 => assert!(self.round(u64::MAX).await),
            30..42 => _ = self.round(requests).await,
            42..47 => self.world.elect(),
            47..49 => self.world.restart(),
            49..52 => self.world.group.lock().time_ms -= 1_000 * requests,
            52 => self.world.group.lock().time_ms += 60_000,
            53 if !self.world.keys.is_empty() => {
                self.world
                    .keys
                    .insert_str(0, &format!("{:064x}\n", self.random.random::<u128>()));
                self.world.restart();
            }
            54 => {
                self.lives.push(ClusterHistory::default());
                self.world.start_on_disks(Vec::new(), 1);
            }
            55..57 => {
                if let Err(error) = self.restore().await {
                    self.assert_explained(&error);
                }
            }
            57..61 => self.damage().await,
            61..80 => self.check().await,
            // Writes continue, but no member reads the revisions.
            80..85 => {
                for _ in 0..4 {
                    self.world.advance();
                    self.observe();
                    self.write();
                    self.observe();
                }
            }
            _ => {}
        }
        self.observe();
        self.world.tick().await;
        self.unreported.push(self.world.time_ms());
        self.observe();
    }

    /// Starts a cluster from any timeline.
    async fn restore(&mut self) -> Result<(), ArchiveError> {
        let all = self.lives.iter().flat_map(|life| life.timelines.clone());
        let parent = all.choose(&mut self.random).unwrap();
        let recovery = self.world.open(parent).await?;
        let (registry, _) = recovery.registry(Target::Newest).await?;
        let (mut rows, mut records) = (Vec::new(), registry.to_records());
        for (id, record) in registry.iter() {
            let mut one = recover(&recovery, record.uid, Target::Newest).await?;
            rows.extend(rows_of(&one).into_iter().map(|row| Change::PutRow(id, row)));
            one.continue_at(raised_revision(one.records.revision, self.world.time_ms()));
            records.extend(one.records.encode(id));
        }
        records.push(Timeline::child_of(parent).record());
        rows.extend(
            records
                .into_iter()
                .map(|(key, value)| Change::PutMeta(key, value)),
        );
        self.lives.push(ClusterHistory::default());
        self.world.start_on_disks(rows, 1);
        Ok(())
    }

    /// Damages an object of the running cluster, which must then repair its newest backup.
    async fn damage(&mut self) {
        assert!(self.round(u64::MAX).await);
        let (store, own) = (
            self.world.store.clone(),
            format!("{:032x}", self.world.timeline().id),
        );
        let mut all: Vec<_> = store.list(None).try_collect().await.unwrap();
        all.sort_by_key(|object| object.last_modified);
        let of_cluster = all
            .iter()
            .filter(|object| object.location.as_ref().contains(&own));
        let victim = of_cluster.choose(&mut self.random).unwrap();
        // Choose the object of the most similar size, so that a size check cannot detect a swap.
        let others = all.iter().filter(|other| other.location != victim.location);
        let other = others
            .min_by_key(|other| other.size.abs_diff(victim.size))
            .unwrap();
        let mut contents = Vec::new();
        for object in [victim, other] {
            contents.push(
                store
                    .get(&object.location)
                    .await
                    .unwrap()
                    .bytes()
                    .await
                    .unwrap(),
            );
        }
        self.recorded.push(contents[1].clone());
        // Delete the object, truncate it, replay old contents, or swap it with the other object.
        let replacement = match self.random.random_range(0..4) {
            0 => None,
            1 => {
                Some(contents[0].slice(..self.random.random_range(0..victim.size.max(1)) as usize))
            }
            2 => self.recorded.iter().choose(&mut self.random).cloned(),
            _ => {
                store
                    .put(&other.location, contents[0].clone().into())
                    .await
                    .unwrap();
                self.damaged.push(other.location.to_string());
                contents.pop()
            }
        };
        match replacement {
            Some(bytes) => drop(store.put(&victim.location, bytes.into()).await.unwrap()),
            None => store.delete(&victim.location).await.unwrap(),
        }
        self.damaged.push(victim.location.to_string());
        if victim.location.as_ref().contains("stream") {
            // An older manifest may not know of a clock step.
            self.life().reported.clear();
        }
        self.check().await;
        // If its last object is gone, the leader begins again from what the stream has.
        assert!(self.round(u64::MAX).await || self.round(u64::MAX).await);
        self.world.leader.as_mut().unwrap().verifier = Default::default();
        assert!(self.round(u64::MAX).await && self.round(u64::MAX).await);
        self.world.assert_current().await;
    }

    /// Panics unless the backup does not exist, or the injected damage explains the error.
    fn assert_explained(&self, error: &ArchiveError) {
        let is_rolled_back = self.damaged.iter().any(|name| name.contains("stream"));
        match error {
            ArchiveError::NotFound(_) => {}
            ArchiveError::Object { name, .. } if self.damaged.contains(name) => {}
            // An older manifest may list chains that have expired since.
            ArchiveError::Object { reason, .. } if is_rolled_back && reason.contains("missing") => {
            }
            _ => panic!("{error}"),
        }
    }

    /// Restores a recent state of all tenants of a cluster, in all three ways.
    async fn check(&mut self) {
        let at = self.random.random_range(0..3 * self.lives.len());
        let life = &self.lives[at.min(self.lives.len() - 1)];
        let recovery = match self
            .world
            .open(life.timelines.last().copied().unwrap_or(0))
            .await
        {
            Ok(recovery) => recovery,
            Err(error) => return self.assert_explained(&error),
        };
        let (time_ms, states) = life
            .states
            .iter()
            .rev()
            .take(100)
            .choose(&mut self.random)
            .unwrap();
        for (uid, state) in states {
            for target in [
                Target::Newest,
                Target::Second(time_ms / 1_000),
                Target::Revision(state.revision),
            ] {
                match recover(&recovery, TenantUid(*uid), target).await {
                    Ok(recovered) => {
                        life.assert_had(*uid, target, &recovered);
                        self.restored_seconds += usize::from(matches!(target, Target::Second(_)));
                    }
                    Err(error) => self.assert_explained(&error),
                }
            }
        }
    }
}

impl ClusterHistory {
    /// Whether the tenant had exactly `state` both before and after `time_ms`. Keys and users have
    /// revisions, so only a lease without keys can have come and gone meanwhile. Two uploads around
    /// such a lease find the tenant unchanged.
    fn had_before_and_after(&self, uid: u128, state: &State, time_ms: u64) -> bool {
        let has_state = |(_, states): &(u64, BTreeMap<_, _>)| states.get(&uid) == Some(state);
        let first = self.states.iter().position(has_state);
        let last = self.states.iter().rposition(has_state);
        first.zip(last).is_some_and(|(first, last)| {
            self.states[first..last]
                .iter()
                .any(|(at, _)| *at == time_ms)
        })
    }

    /// Asserts that the tenant really had the recovered state, and that the state matches `target`.
    fn assert_had(&self, uid: u128, target: Target, recovered: &TenantImage) {
        let found = State::of(recovered);
        let at = |time: Option<u64>| {
            let own = self.states.iter();
            let own = Vec::from_iter(own.filter_map(|(at, all)| Some((*at, all.get(&uid)?))));
            let is_then = |(at, _): &&(u64, &State)| time.is_none_or(|time| time == *at);
            let mut found = Vec::from_iter(own.iter().filter(is_then).map(|(_, it)| *it));
            // A tenant's first and last state are dated just before a reading, and not observed then.
            if found.is_empty() {
                found.extend([own[0].1, own[own.len() - 1].1]);
            }
            found.into_iter()
        };
        let has_keys =
            |state: &State| (state.revision, &state.keys) == (found.revision, &found.keys);
        assert!(
            at(recovered.origin.archived.unwrap().keys_time_ms).any(has_keys),
            "{target:?} has other keys"
        );
        let has_records = |state: &State| {
            let is_needed = |id: &i64| {
                state.leases.contains(id) || found.keys.values().any(|row| row.lease == *id)
            };
            state.auth == found.auth && (1..4).filter(is_needed).eq(found.leases.clone())
        };
        assert!(
            at(Some(recovered.origin.archived.unwrap().records_time_ms)).any(has_records)
                || self.had_before_and_after(
                    uid,
                    &found,
                    recovered.origin.archived.unwrap().records_time_ms
                ),
            "{target:?} has other users or leases: {found:?}"
        );
        match target {
            Target::Newest => {}
            Target::Revision(revision) => assert_eq!(found.revision, revision),
            Target::Second(second) => {
                assert_eq!(
                    recovered
                        .origin
                        .archived
                        .unwrap()
                        .keys_time_ms
                        .unwrap()
                        .div_ceil(1_000),
                    second
                );
                let times = self.reported.iter().filter(|time| **time == second * 1_000);
                assert!(times.count() < 2, "{target:?} is ambiguous");
            }
        }
    }
}

/// The seed repeats the history, but not the order of concurrent uploads.
async fn run(histories: u64, store: impl Fn(u64) -> Option<Arc<dyn ObjectStore>>) -> usize {
    let first = std::env::var("HOLDFAST_SEED")
        .map_or(rand::random::<u32>().into(), |seed| seed.parse().unwrap());
    let mut restored_seconds = 0;
    for seed in first..first + histories {
        eprintln!("HOLDFAST_SEED={seed}");
        let mut model = Model {
            world: World::new(store(seed), "5a".repeat(32 * (seed as usize % 2))),
            random: StdRng::seed_from_u64(seed),
            lives: vec![ClusterHistory::default()],
            unreported: Vec::new(),
            damaged: Vec::new(),
            recorded: Vec::new(),
            restored_seconds: 0,
        };
        assert!(model.round(u64::MAX).await);
        for _ in 0..STEPS {
            Box::pin(model.step()).await;
        }
        model.damage().await;
        restored_seconds += model.restored_seconds;
    }
    restored_seconds
}

#[tokio::test]
async fn a_restore_gives_a_state_of_the_tenant_or_names_what_is_missing() {
    run(2, |_| None).await;
}

#[tokio::test]
#[ignore = "slow: many histories"]
async fn many_histories_hold_in_a_directory() {
    assert!(run(60, |_| None).await > 500);
}

struct Minio(Child);

impl Drop for Minio {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn histories_hold_in_a_bucket() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(folder.path().join("data/backups")).unwrap();
    let address = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let mut command = std::process::Command::new("minio");
    command.current_dir(&folder).env("HOME", folder.path());
    command.envs([
        ("MINIO_BROWSER", "off"),
        ("MINIO_UPDATE", "off"),
        ("MINIO_CI_CD", "on"),
    ]);
    command.args(["server", "data", "--address", &address.to_string()]);
    let _minio = Minio(
        command
            .stdout(Stdio::null())
            .spawn()
            .expect("minio is on PATH"),
    );
    let bucket = AmazonS3Builder::new()
        .with_endpoint(format!("http://{address}"))
        .with_allow_http(true)
        .with_bucket_name("backups")
        .with_access_key_id("minioadmin")
        .with_secret_access_key("minioadmin");
    let bucket = bucket.build().unwrap();
    let is_ready = async {
        while bucket.list_with_delimiter(None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), is_ready)
        .await
        .unwrap();
    let store = |seed: u64| Some(Arc::new(PrefixStore::new(bucket.clone(), seed.to_string())) as _);
    assert!(run(4, store).await > 0);
}
