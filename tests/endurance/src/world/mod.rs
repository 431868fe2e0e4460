//! The system under test: two clusters and their outside services.
//!
//! The harness's `Cluster` serves one test that does one thing at a time. Here, many tasks stop and
//! start members at once, so each member has a lock and a supervisor of its own.

mod cluster;
mod member;
mod programs;
mod services;

pub(crate) use cluster::Cluster;
pub(crate) use member::{Member, url};
pub(crate) use programs::{Ctl, Release};
pub(crate) use services::{ServiceLink, Services};

use crate::{journal::Journal, latency::Latencies, options::Options, pace::Pace};
use anyhow::Result;
use rand::{SeedableRng, rngs::StdRng};
use rustix::process::Signal;
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::{Arc, atomic::AtomicBool},
};

pub(crate) struct World {
    pub(crate) options: Options,
    pub(crate) journal: Arc<Journal>,
    pub(crate) clusters: [Arc<Cluster>; 2],
    pub(crate) services: Services,
    pub(crate) pace: Pace,
    pub(crate) latencies: Latencies,
    /// Whether a cluster may still run the previous release.
    pub(crate) is_upgrading: AtomicBool,
}

impl World {
    /// Starts the services, and prepares the clusters.
    pub(crate) async fn create(options: Options, journal: Arc<Journal>) -> Result<Arc<Self>> {
        let services = Services::start(&options.out.join("services")).await?;
        let create = |index| Cluster::create(index, &options, &services, &journal);
        let clusters = [create(0).await?, create(1).await?];
        Ok(Arc::new(Self {
            is_upgrading: options.upgrades().into(),
            options,
            journal,
            clusters,
            services,
            pace: Pace::full_speed(),
            latencies: Latencies::default(),
        }))
    }

    /// Starts all members, and waits until they are ready.
    pub(crate) async fn start(&self) -> Result<()> {
        self.members()
            .iter()
            .try_for_each(|member| member.start())?;
        for cluster in &self.clusters {
            cluster.wait_ready().await?;
        }
        Ok(())
    }

    /// Ends all processes.
    pub(crate) async fn stop(&self) {
        for member in self.members() {
            member.stop(Signal::KILL).await;
        }
        self.services.stop();
    }

    /// The members of both clusters.
    pub(crate) fn members(&self) -> Vec<Arc<Member>> {
        self.clusters
            .iter()
            .flat_map(|cluster| cluster.members.clone())
            .collect()
    }

    pub(crate) fn other_cluster(&self, cluster: &Cluster) -> &Arc<Cluster> {
        &self.clusters[1 - cluster.index]
    }

    /// Random numbers that depend only on the seed and on `purpose`.
    pub(crate) fn random(&self, purpose: impl Hash) -> StdRng {
        let mut hasher = DefaultHasher::new();
        (self.options.seed, purpose).hash(&mut hasher);
        StdRng::seed_from_u64(hasher.finish())
    }
}
