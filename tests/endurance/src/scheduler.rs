//! Draws faults and operations, and lets them overlap.
//!
//! A draw chooses a kind and a cluster. Uniform draws would need many hours to overlap each pair
//! of kinds, so a choice weighs more for each running kind that it has not yet overlapped.

use crate::{
    activity::{Activity, Kind, Outcome},
    faults,
    journal::Class,
    operations,
    retry::RECOVERY_TIMEOUT,
    tenant::Tenant,
    world::World,
};
use anyhow::{Context, Result, ensure};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{
    task::JoinHandle,
    time::{sleep, timeout},
};

/// The mean time between two draws from each list.
const DRAW_INTERVAL: Duration = Duration::from_secs(4);
/// With more faults, the clusters would rarely serve, and a run would check little.
const RUNNING_FAULTS_MAX: usize = 3;
const RUNNING_OPERATIONS_MAX: usize = 5;
/// No fault begins in the last third of each period. Some operations, such as the addition of a
/// member, need a cluster that has been healthy for a while.
const FAULT_PERIOD_SECONDS: u64 = 90;
/// The time between two draws of one kind. Without it, a kind that is impossible at present would
/// win most draws.
const KIND_INTERVAL_MIN: Duration = Duration::from_secs(20);
/// What a new pair, or a kind that has never completed, adds to the weight 1 of a choice.
const NOVELTY_WEIGHT: usize = 10;
/// A run of this duration must complete each kind.
const FULL_RUN_MIN: Duration = Duration::from_secs(20 * 60);

/// A kind with its latest activity.
struct Entry {
    class: Class,
    kind: &'static Kind,
    task: Option<JoinHandle<()>>,
    next_draw_at: Instant,
}

impl Entry {
    fn is_running(&self) -> bool {
        self.task.as_ref().is_some_and(|task| !task.is_finished())
    }
}

pub(crate) struct Scheduler {
    world: Arc<World>,
    entries: Vec<Entry>,
    random: StdRng,
}

impl Scheduler {
    /// Selects the kinds that the options permit.
    pub(crate) fn new(world: &Arc<World>) -> Result<Self> {
        let faults = faults::KINDS.iter().map(|kind| (Class::Fault, kind));
        let operations = operations::KINDS
            .iter()
            .map(|kind| (Class::Operation, kind));
        let mut entries = Vec::from_iter(faults.chain(operations).map(|(class, kind)| Entry {
            class,
            kind,
            task: None,
            next_draw_at: Instant::now(),
        }));
        entries.retain(|entry| world.options.preset.has_kind(entry.kind.name));
        let names = Vec::from_iter(entries.iter().map(|entry| entry.kind.name));
        let only = &world.options.only;
        for name in only {
            ensure!(
                names.contains(&name.as_str()),
                "{name} is none of the preset's kinds: {}",
                names.join(", ")
            );
        }
        if !only.is_empty() {
            entries.retain(|entry| only.iter().any(|name| name == entry.kind.name));
        }
        Ok(Self {
            world: world.clone(),
            entries,
            random: world.random("scheduler"),
        })
    }

    /// Starts activities until the future is dropped.
    pub(crate) async fn run(&mut self, tenants: &Arc<[Arc<Tenant>]>) {
        let started_at = Instant::now();
        for class in [Class::Operation, Class::Fault].into_iter().cycle() {
            sleep(DRAW_INTERVAL.mul_f64(self.random.random())).await;
            let second = started_at.elapsed().as_secs() % FAULT_PERIOD_SECONDS;
            let limit = match class {
                Class::Fault if second >= FAULT_PERIOD_SECONDS * 2 / 3 => 0,
                Class::Fault => RUNNING_FAULTS_MAX,
                _ => RUNNING_OPERATIONS_MAX,
            };
            let is_counted = |entry: &&Entry| entry.class == class && entry.is_running();
            if self.entries.iter().filter(is_counted).count() < limit
                && let Some((entry, cluster)) = self.draw(class)
            {
                self.start(entry, cluster, tenants);
            }
        }
    }

    /// Returns the indexes of an entry and of a cluster.
    fn draw(&mut self, class: Class) -> Option<(usize, usize)> {
        let journal = &self.world.journal;
        let spans = journal.spans();
        let mut choices = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            let is_due = !entry.is_running() && entry.next_draw_at <= Instant::now();
            if entry.class != class || !is_due {
                continue;
            }
            let name = entry.kind.name;
            for cluster in 0..self.world.clusters.len() {
                let active = spans.iter().filter(|span| span.is_active_in(Some(cluster)));
                let new_pairs = active.filter(|span| !journal.have_overlapped(name, span.kind));
                let novelties = new_pairs.count() + usize::from(!journal.has_completed(name));
                choices.push(((index, cluster), 1 + NOVELTY_WEIGHT * novelties));
            }
        }
        let chosen = choices.choose_weighted(&mut self.random, |(_, weight)| *weight);
        Some(chosen.ok()?.0)
    }

    fn start(&mut self, entry: usize, cluster: usize, tenants: &Arc<[Arc<Tenant>]>) {
        let entry = &mut self.entries[entry];
        let mut activity = Activity {
            world: self.world.clone(),
            tenants: tenants.clone(),
            cluster: self.world.clusters[cluster].clone(),
            random: StdRng::from_rng(&mut self.random),
            class: entry.class,
            kind: entry.kind,
            span: None,
        };
        entry.next_draw_at = Instant::now() + KIND_INTERVAL_MIN;
        entry.task = Some(tokio::spawn(async move {
            let result = (activity.kind.run)(&mut activity).await;
            let journal = &activity.world.journal;
            let outcome = journal.check(activity.kind.name, result);
            if let Some(span) = activity.span {
                journal.end(span, outcome == Some(Outcome::Completed));
            }
        }));
    }

    /// Waits for the running activities, and checks that none of the kinds was left out.
    pub(crate) async fn finish(self) {
        let journal = &self.world.journal;
        for Entry { kind, task, .. } in self.entries {
            if let Some(task) = task {
                // The activity's own timeout comes first, because it explains more.
                let ended = timeout(2 * RECOVERY_TIMEOUT, task).await;
                journal.check(kind.name, ended.context("it does not end"));
            }
            if self.world.options.duration() >= FULL_RUN_MIN && !journal.has_completed(kind.name) {
                journal.finding(
                    "coverage",
                    format_args!("{} was never completed", kind.name),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::presets::PRESETS;

    #[test]
    fn the_presets_name_only_kinds_that_exist() {
        let exists = |name: &str| {
            let mut kinds = faults::KINDS.iter().chain(operations::KINDS);
            kinds.any(|kind| kind.name == name)
        };
        for preset in PRESETS {
            for name in preset.kinds.unwrap_or_default().split_whitespace() {
                assert!(exists(name), "{} names {name}", preset.name);
            }
        }
    }
}
