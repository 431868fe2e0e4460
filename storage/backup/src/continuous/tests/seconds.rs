//! Draws changes of all parts of tenants, leader changes and outages of the archive. Then every
//! second must restore to exactly the state that the tenants had.

use super::world::{State, World};
use crate::continuous::Target;
use bytes::Bytes;
use holdfast_auth::{AuthChange, Revocation, RevocationTarget};
use holdfast_state::{
    Command, ImportStep, RollbackPart, RollbackStep, TenantChange, TenantMode, TenantUid,
};
use holdfast_storage::TenantId;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::Duration;

const TICKS: usize = 60;

/// The records of the registry, and the state of each tenant.
type WholeState = (Vec<(Bytes, Bytes)>, BTreeMap<u128, State>);

struct Model {
    world: World,
    random: StdRng,
    /// The state that each tenant in a rollback had before it.
    rolling_back: BTreeMap<u128, State>,
}

impl Model {
    fn change(&mut self) {
        let world = &self.world;
        let random = &mut self.random;
        let registry = world.tenants().registry().clone();
        let (id, record) = registry.iter().choose(random).unwrap();
        let n = random.random_range(1..4);
        let name = record.name.clone();
        let label = format!("t{n}");
        let lease = i64::from(n);
        if self.rolling_back.contains_key(&record.uid.0) {
            return self.continue_rollback(id, record.uid);
        }
        let target = RevocationTarget::Certificate {
            serial: n.to_string().into(),
            issuer: None,
        };
        let command = match random.random_range(0..24) {
            0..2 => return world.create(&label, TenantUid(random.random())),
            2 => return world.erase(id, name),
            3 => Command::Tenant(TenantChange::Rename {
                name,
                new_name: label,
            }),
            4 => Command::Tenant(TenantChange::SetMode {
                name,
                mode: [TenantMode::Active, TenantMode::ReadOnly][usize::from(n == 1)],
            }),
            5..7 => return world.compact(id),
            7 => return self.begin_rollback(id, record.uid),
            8..10 => Command::Auth(AuthChange::RoleAdd { name: label }),
            10..12 => Command::Auth(AuthChange::RoleDelete { name: label }),
            12 => Command::Auth(AuthChange::Unrevoke([target.id()].into())),
            13 => Command::Auth(AuthChange::Revoke(
                [Revocation {
                    target,
                    revoked_at: 1,
                    revoked_by: "root".into(),
                }]
                .into(),
            )),
            14..16 => Command::LeaseGrant { id: lease, ttl: 99 },
            16..18 => Command::LeaseRevoke { id: lease },
            18..20 => return world.put(id, n, random.random(), lease),
            _ => return world.put(id, n, random.random(), 0),
        };
        let is_platform = matches!(command, Command::Tenant(_));
        world.apply(if is_platform { TenantId::DEFAULT } else { id }, &command);
    }

    fn begin_rollback(&mut self, id: TenantId, uid: TenantUid) {
        let before = self.world.states().remove(&uid.0).unwrap();
        let step = |step| {
            let command = Command::Import(ImportStep::Rollback(step));
            self.world.apply(id, &command)
        };
        let rollback = self.random.random();
        let part = RollbackPart {
            id: rollback,
            number: 0,
            rows: before.keys.values().take(1).cloned().collect(),
            leases: Vec::new(),
            bytes_max: 999,
            lease_keys_max: 9,
        };
        let commit = RollbackStep::Commit {
            id: rollback,
            parts: 1,
            leases_max: 9,
        };
        // The rollback of a tenant that was never written is an import, which has no backup.
        if before.revision > 1 && step(RollbackStep::Stage(part)) && step(commit) {
            self.rolling_back.insert(uid.0, before);
        }
    }

    fn continue_rollback(&mut self, id: TenantId, uid: TenantUid) {
        let tenant = self.world.tenants().get(id).unwrap();
        let step = RollbackStep::Continue(tenant.revision());
        self.world
            .apply(id, &Command::Import(ImportStep::Rollback(step)));
        self.world.drop_compacted(id);
        if tenant.serving.transfers().import.is_none() {
            self.rolling_back.remove(&uid.0);
        }
    }

    fn whole_state(&self) -> WholeState {
        let mut states = self.world.states();
        states.extend(self.rolling_back.clone());
        (self.world.tenants().registry().to_records(), states)
    }

    /// Returns the true state of each second.
    async fn run(&mut self) -> Vec<(u64, WholeState)> {
        let mut seconds = Vec::new();
        for _ in 0..TICKS {
            for _ in 0..self.random.random_range(0..6) {
                self.change();
            }
            self.world.tick().await;
            if self.world.time_ms().is_multiple_of(1_000) {
                seconds.push((self.world.time_ms() / 1_000, self.whole_state()));
            }
            match self.random.random_range(0..20) {
                0..3 => _ = self.world.round_within(u64::MAX).await,
                3..5 => {
                    _ = self
                        .world
                        .round_within(self.random.random_range(0..6))
                        .await
                }
                5..7 => self.world.elect(),
                _ => {}
            }
        }
        while !self.rolling_back.is_empty() {
            self.change();
        }
        self.world.tick().await;
        // The first round may only finish the upload that has failed last.
        self.world.round_within(u64::MAX).await;
        self.world.round().await;
        seconds
    }
}

async fn check_history(seed: u64) {
    eprintln!("HOLDFAST_SEED={seed}");
    let mut world = World::new(None, String::new());
    world.options.retention.age = Duration::from_secs(3_600);
    world.restart();
    world.tick().await;
    world.round().await;
    let mut model = Model {
        world,
        random: StdRng::seed_from_u64(seed),
        rolling_back: BTreeMap::new(),
    };
    let seconds = model.run().await;
    let recovery = model.world.open(model.world.timeline().id).await.unwrap();
    for (_, history) in recovery.manifest.tenants() {
        assert_eq!(recovery.manifest.gaps(history), [], "{}", history.name);
    }
    for (second, (records, states)) in seconds {
        let target = Target::Second(second);
        let (registry, missing) = recovery.registry(target).await.unwrap();
        assert_eq!(
            (registry.to_records(), missing),
            (records, vec![]),
            "{second}"
        );
        let all = Vec::from_iter(states.keys().copied().map(TenantUid));
        let downloaded = recovery.download(&all, target).await.unwrap();
        for (uid, state) in states {
            let recovered = recovery.recover(TenantUid(uid), &downloaded);
            let recovered =
                recovered.unwrap_or_else(|error| panic!("{uid:x} at {second}: {error}"));
            assert_eq!(State::of(&recovered), state, "{uid:x} at {second}");
        }
    }
}

fn first_seed() -> u64 {
    std::env::var("HOLDFAST_SEED").map_or(1, |seed| seed.parse().unwrap())
}

#[tokio::test]
async fn every_second_has_the_whole_state_of_all_tenants() {
    for seed in (first_seed()..).take(3) {
        check_history(seed).await;
    }
}

#[tokio::test]
#[ignore = "slow: many histories"]
async fn every_second_of_many_histories_has_the_whole_state() {
    for seed in (first_seed()..).take(100) {
        check_history(seed).await;
    }
}
