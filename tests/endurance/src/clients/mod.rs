//! The tenants' clients. They run through all faults and operations, and no error is a finding
//! until the faults have ended.

mod client;
mod control_plane;
mod locks;
mod watches;

use crate::{
    retry::retry,
    tenant::{Access, Tenant},
    world::World,
};
use anyhow::{Context, Error, Result, anyhow, ensure};
use client::{Client, Login, PASSWORD, SCHEDULER};
use control_plane::{POD_BYTES, PODS, random_put};
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_harness::{
    Kind, Raw,
    access::{binding, merging, role, spec, trusting, user},
    checker::{Checker, Outcome, Request},
    security::Dial,
    wire::{everything, in_groups, numbered, revision},
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, task::JoinSet, time::timeout};

/// The name of the second client's role, and of its issuer.
const WORKLOAD: &str = "workload";
const COMPACTION_INTERVAL_MILLIS: Range<u64> = 40_000..80_000;
/// Even the smallest tenant writes six times as often while it is available.
const SECONDS_PER_CHECKED_WRITE_MAX: u64 = 60;
/// Rewinds and long outages of a watch leave a few responses without a history.
const SKIPPED_PERCENT_MAX: u64 = 2;

/// Whether a tenant has locks and other logins. In all tenants, these would take most of the CPU.
fn has_all_features(index: usize) -> bool {
    index < 6 || index.is_multiple_of(5)
}

/// The login of a tenant's second client. The first one is its API server.
fn second_login(index: usize) -> Login {
    match (has_all_features(index), index % 3) {
        (true, 0) => Login::SingleSignOn,
        (true, 1) => Login::Password,
        _ => Login::Certificate(SCHEDULER),
    }
}

/// Creates and fills the tenants, alternately in both clusters.
pub(crate) async fn create_tenants(world: &Arc<World>) -> Result<Arc<[Arc<Tenant>]>> {
    let created =
        stream::iter(0..world.options.tenants()).map(|index| Box::pin(create_tenant(world, index)));
    Ok(created.buffered(4).try_collect::<Vec<_>>().await?.into())
}

async fn create_tenant(world: &World, index: usize) -> Result<Arc<Tenant>> {
    let (name, cluster) = (format!("t{index}"), &world.clusters[index % 2]);
    let directory = world.options.out.join("tenants").join(&name);
    let ctl = cluster.ctl();
    let patient = "--dial-timeout 60s --command-timeout 60s";
    ctl.run(&format!(
        "tenant create {name} --out tenants/{name} {patient}"
    ))
    .await?;
    let record = ctl.json(&format!("tenant get {name} {patient}")).await?;
    let uid = record["uid"].as_str().context("the tenant has no UID")?;
    let dial = Dial::tls(
        cluster.members[0].ports.client,
        cluster.tls(&directory.join("client.crt"))?,
    );
    let checker = retry(|| async {
        let root = dial.raw().await.map_err(Error::msg)?;
        add_second_user(world, &root, second_login(index), uid).await?;
        for numbers in Vec::from_iter(0..control_plane::pods(index)).chunks(64) {
            let puts = numbers
                .iter()
                .map(|number| random_put(&numbered(PODS, *number), POD_BYTES));
            root.txn(in_groups(puts)).await?;
        }
        let all = root.range(everything()).await?;
        Ok(Checker::new(revision(&all.header), all.kvs, Instant::now()))
    })
    .await?;
    let access = Access {
        name,
        cluster: cluster.index,
        both_clusters: false,
        directory,
    };
    Tenant::new(
        index,
        uid.to_owned(),
        access,
        checker,
        world.journal.clone(),
    )
    .map(Arc::new)
}

async fn add_second_user(world: &World, root: &Raw, login: Login, uid: &str) -> Result<()> {
    let roles = vec![role(WORKLOAD, &[(Kind::Readwrite, "/", "0")])];
    let mut access = spec(roles, vec![user(SCHEDULER, &[WORKLOAD])]);
    if login == Login::SingleSignOn {
        access.issuers = trusting(WORKLOAD, &world.services.issuer_url).issuers;
        let issuer = &mut access.issuers[0];
        issuer.audience = uid.to_owned();
        (issuer.groups, issuer.subjects) = (Vec::new(), vec![binding(SCHEDULER, WORKLOAD)]);
    }
    if login == Login::Password && root.user_get(SCHEDULER).await.is_err() {
        root.user_add(SCHEDULER, PASSWORD).await?;
    }
    root.access_apply(merging(access)).await?;
    Ok(())
}

/// The running clients of all tenants.
pub(crate) struct Clients {
    world: Arc<World>,
    tenants: Arc<[Arc<Tenant>]>,
    /// Dropping it ends the traffic.
    running: watch::Sender<()>,
    tasks: JoinSet<()>,
}

impl Clients {
    pub(crate) fn start(world: &Arc<World>, tenants: &Arc<[Arc<Tenant>]>) -> Self {
        let (running, mut tasks) = (watch::Sender::new(()), JoinSet::new());
        for tenant in tenants.iter() {
            tasks.spawn(run(world.clone(), tenant.clone(), running.subscribe()));
        }
        Self {
            world: world.clone(),
            tenants: tenants.clone(),
            running,
            tasks,
        }
    }

    /// Ends the traffic, and completes the checks. No tenant's keys change afterwards.
    pub(crate) async fn stop(mut self) {
        drop(self.running);
        while self.tasks.join_next().await.is_some() {}
        let writes_min = self.world.options.duration().as_secs() / SECONDS_PER_CHECKED_WRITE_MAX;
        let mut totals = BTreeMap::<_, u64>::new();
        for tenant in self.tenants.iter() {
            let counts = tenant.check(|checker| checker.counts.clone());
            let writes = counts.get("writes").copied().unwrap_or(0);
            if writes < writes_min {
                tenant.finding(
                    "coverage",
                    format_args!("{writes} writes were checked; expected {writes_min}"),
                );
            }
            for (kind, count) in counts {
                *totals.entry(kind).or_default() += count;
            }
        }
        let journal = &self.world.journal;
        journal.note(format_args!("checked: {totals:?}"));
        let total = |kind| totals.get(kind).copied().unwrap_or(0);
        let compared = total("reads") + total("writes") + total("watch responses");
        if total("skipped") * 100 > compared * SKIPPED_PERCENT_MAX
            || total("skipped rewinds") > total("rewinds").max(2)
        {
            journal.finding("coverage", "too many comparisons were skipped");
        }
        for kind in [
            "watch responses",
            "ends of leases",
            "locks",
            "writes with a lost lock",
        ] {
            if !totals.contains_key(kind) {
                journal.finding("coverage", format_args!("no {kind} were checked"));
            }
        }
    }
}

async fn run(world: Arc<World>, tenant: Arc<Tenant>, running: watch::Receiver<()>) {
    let first = &Client::new(&world, &tenant, 0, Login::Certificate("kube-apiserver"));
    let second = &Client::new(&world, &tenant, 1, second_login(tenant.index));
    let index = tenant.index;
    // Pauses, and returns whether the traffic goes on.
    let pause = &|millis| {
        let (mut running, time) = (running.clone(), Duration::from_millis(first.draw(millis)));
        let time = world.pace.stretch(time);
        async move { timeout(time, running.changed()).await.is_err() }
    };
    let steps_per_second = control_plane::steps_per_second(index) * world.options.preset.speed;
    let requests = |client, other| {
        Box::pin(async move {
            let mean_millis = (2_000.0 / steps_per_second) as u64;
            while pause(0..2 * mean_millis).await {
                Box::pin(control_plane::step(client, other)).await;
            }
        })
    };
    let locks = |client| {
        Box::pin(async move {
            while has_all_features(index) && pause(0..1_000 * (index as u64 + 2)).await {
                Box::pin(locks::hold_once(client)).await;
            }
        })
    };
    let compactions = Box::pin(async {
        let mut previous = tenant.checked_revision();
        while pause(COMPACTION_INTERVAL_MILLIS).await {
            control_plane::compact(first, previous).await;
            previous = tenant.checked_revision();
        }
    });
    let traffic = async {
        tokio::join!(
            requests(first, second),
            requests(second, first),
            locks(first),
            locks(second),
            compactions
        );
        if let Err(error) = Box::pin(finish(&world, first, second)).await {
            tenant.finding("recovery", error);
        }
    };
    tokio::select! {
        () = traffic => {}
        () = Box::pin(watches::watch_everything(first)) => {}
        () = Box::pin(watches::watch_pods(second)) => {}
    }
}

/// Checks that both clients can write, that all leases expire, and that each member has all keys.
async fn finish(world: &World, first: &Client, second: &Client) -> Result<()> {
    let tenant = &first.tenant;
    for client in [first, second] {
        retry(|| async {
            let outcome = client.call(Request::Put(random_put("/end", 16))).await;
            ensure!(
                matches!(outcome, Outcome::Put(_)),
                "a client cannot write: {outcome:?}"
            );
            Ok(())
        })
        .await?;
    }
    let settle = || async {
        ensure!(
            tenant.check(|checker| checker.is_settled()),
            "the history lacks revisions"
        );
        let lease = tenant
            .contents()
            .1
            .iter()
            .map(|kv| kv.lease)
            .find(|lease| *lease != 0);
        lease.map_or(Ok(()), |lease| {
            Err(anyhow!("lease {lease:x} does not expire"))
        })
    };
    retry(settle).await?;
    let cluster = &world.clusters[tenant.access().cluster];
    for member in &cluster.members {
        retry(|| async {
            let connection = first.connect(cluster.index, member.index).await?;
            let outcome = first
                .call_on(&connection, Request::Range(everything()))
                .await;
            ensure!(
                matches!(outcome, Outcome::Range(_)),
                "{} serves no read",
                member.name
            );
            Ok(())
        })
        .await?;
    }
    retry(settle).await
}
