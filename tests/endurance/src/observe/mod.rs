//! Watches a run from outside: takes samples, follows the alerts, and writes the reports.

mod alerts;
mod pairs;
mod picture;
mod samples;
mod steady_state;

use crate::world::World;
use alerts::{Alert, Prometheus, State};
use anyhow::Result;
use futures::future::join_all;
use samples::{SAMPLE_INTERVAL, Sample, Samples};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    ops::Range,
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::oneshot,
    task::JoinHandle,
    time::{MissedTickBehavior, interval},
};

/// The task that watches a run.
pub(crate) struct Observer {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl Observer {
    /// Call this when the traffic begins.
    pub(crate) async fn start(world: &Arc<World>) -> Result<Self> {
        let mut observations = Observations {
            world: world.clone(),
            prometheus: Prometheus::start(world).await?,
            file: File::create(world.options.out.join("samples.csv"))?,
            samples: Samples::new(),
            alerts: BTreeMap::new(),
            period: world.journal.elapsed()..world.journal.elapsed(),
        };
        writeln!(observations.file, "second,source,measure,value")?;
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(observations.collect(stopped));
        Ok(Self { stop, task })
    }

    /// Writes the last reports, and checks a run without faults.
    pub(crate) async fn finish(self) {
        drop(self.stop);
        // A panic of the task is a finding already.
        let _ = self.task.await;
    }
}

struct Observations {
    world: Arc<World>,
    prometheus: Prometheus,
    file: File,
    samples: Samples,
    /// The periods in which each alert was seen without interruption.
    alerts: BTreeMap<Alert, Vec<Range<Duration>>>,
    /// From the start of the traffic to the latest sample.
    period: Range<Duration>,
}

impl Observations {
    async fn collect(mut self, mut stopped: oneshot::Receiver<()>) {
        let journal = self.world.journal.clone();
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut is_last = false;
        while !is_last {
            is_last = tokio::select! {
                _ = ticks.tick() => false,
                _ = &mut stopped => true,
            };
            let now = journal.elapsed();
            journal.check("suite", self.sample(now).await);
            journal.check("suite", self.follow_alerts(now).await);
            self.period.end = now;
            // Each time, so that a run that is still going on, or is killed, has its reports.
            journal.check("suite", self.write_reports());
        }
        if self.world.options.preset.is_steady() {
            self.check_steady_state();
        } else {
            journal.note(pairs::report(&journal));
        }
    }

    async fn sample(&mut self, now: Duration) -> Result<()> {
        let members = self.world.members();
        let of_clusters = self.world.clusters.each_ref().map(|cluster| {
            let requests = self.world.latencies.take(cluster.index);
            (cluster.name.to_owned(), Sample::of_requests(now, requests))
        });
        let of_members = members.into_iter().map(|member| async move {
            (member.name.clone(), Sample::of_member(now, &member).await)
        });
        let mut lines = String::new();
        for (source, sample) in join_all(of_members).await.into_iter().chain(of_clusters) {
            for (measure, value) in &sample.values {
                lines += &format!("{},{source},{measure:?},{value:.2}\n", now.as_secs());
            }
            self.samples.entry(source).or_default().push(sample);
        }
        Ok(self.file.write_all(lines.as_bytes())?)
    }

    async fn follow_alerts(&mut self, now: Duration) -> Result<()> {
        let World {
            journal,
            options,
            clusters,
            ..
        } = &*self.world;
        for (alert, text) in self.prometheus.alerts(&self.world).await? {
            let periods = self.alerts.entry(alert.clone()).or_default();
            if let Some(last) = periods.last_mut().filter(|it| it.end == self.period.end) {
                last.end = now;
                continue;
            }
            periods.push(now..now);
            let Alert {
                name,
                cluster,
                state,
            } = alert;
            let text = format!("{state:?} {name} in {}:{text}", clusters[cluster].name);
            match state {
                State::Pending => journal.detail(text),
                State::Firing if !options.preset.is_steady() => journal.note(text),
                State::Firing | State::Broken => journal.finding("alerts", text),
            }
        }
        Ok(())
    }

    fn write_reports(&self) -> Result<()> {
        let out = &self.world.options.out;
        let picture = picture::draw(&self.world, &self.samples, &self.alerts)?;
        fs::write(out.join("run.svg"), picture)?;
        Ok(fs::write(
            out.join("pairs.txt"),
            pairs::report(&self.world.journal),
        )?)
    }

    fn check_steady_state(&self) {
        let (journal, duration) = (&self.world.journal, self.world.options.duration());
        if duration < steady_state::DURATION_MIN {
            return journal.note("the steady state is not checked in less than an hour");
        }
        let thirds = [1, 2].map(|third| {
            let start = self.period.start + duration * third / 3;
            start..start + duration / 3
        });
        for member in self.world.members() {
            for result in steady_state::check(&self.samples[&member.name], &thirds) {
                match result {
                    Ok(text) => journal.note(format_args!("{}: {text}", member.name)),
                    Err(error) => {
                        journal.finding("steady-state", error.context(member.name.clone()))
                    }
                }
            }
        }
        // Some rules wait for an hour or more, so they could never fire in a run.
        for (alert, periods) in &self.alerts {
            if periods.iter().any(|it| it.end - it.start >= duration / 3) {
                let text = format!(
                    "the condition of {} held for a third of the run",
                    alert.name
                );
                journal.finding("alerts", text);
            }
        }
    }
}
