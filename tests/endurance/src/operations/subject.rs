//! The tenant on which an operation acts.

use crate::{
    activity::Activity,
    retry::retry,
    tenant::Tenant,
    world::{Cluster, Ctl, World},
};
use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use serde_json::Value;
use std::{fs, path::PathBuf, sync::Arc, time::Duration};

/// A command that waits for longer is interrupted and repeated.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(90);

/// What an operation reserves of its tenant. Operations with other claims may overlap with it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    Nothing,
    /// Its users and CAs, so that it is known which credentials must work.
    Credentials,
    Everything,
}

/// The claims of the running operations, each with the index of its tenant.
static CLAIMS: Mutex<Vec<(usize, Claim)>> = Mutex::new(Vec::new());

/// Whether an operation is acting on a tenant.
pub(crate) fn is_claimed(tenant: &Tenant) -> bool {
    CLAIMS
        .lock()
        .iter()
        .any(|(index, _)| *index == tenant.index)
}

/// A claimed tenant. Other operations may move or rename it, so each command looks it up again.
pub(super) struct Subject {
    pub(super) world: Arc<World>,
    pub(super) tenant: Arc<Tenant>,
    claim: Claim,
}

impl Subject {
    /// Chooses a tenant of the activity's cluster. It prefers the large tenants, so that one
    /// operation meets the results of others, and most of all those with a running operation.
    pub(super) fn choose(activity: &mut Activity, claim: Claim) -> Option<Self> {
        let mut claims = CLAIMS.lock();
        let weight = |tenant: &Arc<Tenant>| {
            let has = |claim| claims.contains(&(tenant.index, claim));
            let is_busy = has(Claim::Nothing) || has(Claim::Credentials);
            match claim {
                _ if tenant.access().cluster != activity.cluster.index => 0.0,
                _ if has(Claim::Everything) => 0.0,
                Claim::Everything if is_busy => 0.0,
                Claim::Credentials if has(claim) => 0.0,
                _ if is_busy => 5.0,
                _ => 1.0 / (tenant.index + 1) as f64,
            }
        };
        let chosen = activity
            .tenants
            .choose_weighted(&mut activity.random, weight);
        let (world, tenant) = (activity.world.clone(), chosen.ok()?.clone());
        claims.push((tenant.index, claim));
        Some(Self {
            world,
            tenant,
            claim,
        })
    }

    /// Keeps further operations from choosing the tenant, until the result is dropped.
    pub(super) fn exclude_others(&self) -> Self {
        CLAIMS.lock().push((self.tenant.index, Claim::Everything));
        Self {
            world: self.world.clone(),
            tenant: self.tenant.clone(),
            claim: Claim::Everything,
        }
    }

    pub(super) fn name(&self) -> String {
        self.tenant.access().name
    }

    /// The cluster that has the tenant.
    pub(super) fn home(&self) -> &Arc<Cluster> {
        &self.world.clusters[self.tenant.access().cluster]
    }

    /// `holdfastctl` as the tenant's root.
    pub(super) fn ctl(&self) -> Ctl {
        let certificate = self.tenant.access().directory.join("client.crt");
        self.home().ctl_as(&certificate).timeout(COMMAND_TIMEOUT)
    }

    /// Repeats an idempotent command of the tenant's root until it succeeds.
    pub(super) async fn run(&self, arguments: &str) -> Result<String> {
        retry(|| async { self.ctl().run(arguments).await }).await
    }

    /// The tenant's revision, by a linearizable read.
    pub(super) async fn revision(&self) -> Result<i64> {
        let read = retry(|| async { self.ctl().json("get none").await }).await?;
        read["header"]["revision"].as_i64().context("no revision")
    }

    /// Its entry in `tenant list` of its cluster, or null.
    pub(super) async fn record(&self) -> Result<Value> {
        let list = self.home().ctl().json("tenant list").await?;
        let mut records = items(&list["tenants"]);
        let record = records.find(|record| record["uid"] == self.tenant.uid);
        Ok(record.cloned().unwrap_or_default())
    }

    /// Runs the platform administrator's commands that `next_command` chooses for the tenant's
    /// record, until it chooses none. Returns the last record.
    pub(super) async fn converge(
        &self,
        next_command: impl Fn(&Value) -> Option<String>,
    ) -> Result<Value> {
        retry(|| async {
            let record = self.record().await?;
            let Some(command) = next_command(&record) else {
                return Ok(record);
            };
            self.home()
                .ctl()
                .timeout(COMMAND_TIMEOUT)
                .run(&command)
                .await?;
            bail!("`{command}` has succeeded, but is needed again")
        })
        .await
    }
}

impl Drop for Subject {
    fn drop(&mut self) {
        let (mut claims, own) = (CLAIMS.lock(), (self.tenant.index, self.claim));
        if let Some(at) = claims.iter().position(|claim| *claim == own) {
            claims.remove(at);
        }
    }
}

/// The elements of a JSON array, which `holdfastctl` omits if it is empty.
pub(super) fn items(array: &Value) -> std::slice::Iter<'_, Value> {
    array.as_array().map_or(&[][..], Vec::as_slice).iter()
}

/// A JSON string, which `holdfastctl` omits if it is empty.
pub(super) fn text(string: &Value) -> &str {
    string.as_str().unwrap_or_default()
}

/// A name that only this activity has. The activity must have begun.
pub(super) fn unique_name(activity: &Activity) -> String {
    format!(
        "{}-{}",
        activity.kind.name,
        activity.span.unwrap_or_default()
    )
}

/// Creates the directory for the files of an activity that has begun.
pub(super) fn create_directory(activity: &Activity) -> Result<PathBuf> {
    let all = activity.world.options.out.join("operations");
    let directory = all.join(unique_name(activity));
    fs::create_dir_all(&directory)?;
    Ok(directory)
}
