//! The load of one tenant, as a kube-apiserver causes it (see [`super::mix`]).

use super::{
    mix::{COMPACTION_INTERVAL, QUIET_RESOURCES, RESOURCES, Resource, revision_gap},
    storage::{Action, COMPACTED, Shared, Storage},
    tally::Tally,
    watches::Watch,
};
use crate::{
    grpc::{CallError, Connection},
    load::to_float,
    tls::Dialer,
};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use holdfast_proto::etcdserverpb::{
    self as pb, compare::CompareTarget, compare::TargetUnion, request_op::Request,
    response_op::Response,
};
use prost::Message;
use rand::{Rng, SeedableRng, rngs::StdRng};
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, Interval, timeout},
};

/// The key that Kubernetes' compactor uses to agree with those of other API servers.
const COMPACTION_KEY: &str = "compact_rev_key";

/// Requests in flight for each resource while the first objects are written.
const SETUP_IN_FLIGHT: usize = 16;

/// Timeout of a compaction, and of the last events after the last write.
const PATIENCE: Duration = Duration::from_secs(15);

/// A tenant and how to reach it.
#[derive(Clone)]
pub(super) struct Tenant {
    /// One for each member of the server.
    pub(super) dialers: Vec<Dialer>,
    /// For the compactor, because only root may compact.
    pub(super) root: Dialer,
    /// Its position among all tenants.
    pub(super) number: usize,
    /// See [`Shared`].
    pub(super) has_exact_progress: bool,
}

/// The API server of one tenant.
pub(super) struct ApiServer {
    rate: f64,
    seed: u64,
    storages: Vec<(Arc<Storage>, Arc<AtomicU64>)>,
    compactor: Compactor,
}

impl ApiServer {
    /// Writes the first objects, lists all resources and watches them.
    pub(super) async fn start(
        tenant: &Tenant,
        rate: f64,
        tally: Arc<Tally>,
    ) -> Result<Self, CallError> {
        let shared = Arc::new(Shared {
            tally,
            compacted: AtomicI64::new(0),
            has_exact_progress: tenant.has_exact_progress,
        });
        let quiet = (0..QUIET_RESOURCES).map(|number| {
            let resource = Resource::quiet();
            (format!("{}-{number}", resource.name), resource)
        });
        let resources = RESOURCES
            .iter()
            .map(|resource| (resource.name.to_owned(), resource))
            .chain(quiet);
        let mut storages = Vec::new();
        // Each API server begins with another member, so that all have the same load.
        let dialers = tenant.dialers.iter().cycle().skip(tenant.number);
        let to_seed = |number| u64::try_from(number).unwrap_or(0);
        let seed = to_seed(tenant.number);
        for ((name, resource), dialer) in resources.zip(dialers) {
            let seed = seed * 1_000 + to_seed(storages.len());
            let storage = Storage::open(name, resource, dialer, seed, Arc::clone(&shared)).await?;
            let storage = Arc::new(storage);
            stream::iter(0..resource.objects(rate))
                .map(|_| storage.act(Action::Create))
                .buffer_unordered(SETUP_IN_FLIGHT)
                .try_collect::<()>()
                .await?;
            let received = Watch::start(Arc::clone(&storage)).await?;
            storages.push((storage, received));
        }
        let mut compactor = Compactor::open(&tenant.root, shared).await?;
        compactor
            .skip_revisions(seed % 10 * revision_gap(rate))
            .await?;
        compactor.compact().await?;
        Ok(Self {
            rate,
            seed,
            storages,
            compactor,
        })
    }

    /// Sends the load until `stop` is true, and then waits for the last events.
    pub(super) async fn run(self, stop: watch::Receiver<bool>) {
        let mut tasks = JoinSet::new();
        let mut dice = StdRng::seed_from_u64(self.seed);
        for (storage, _) in &self.storages {
            let resource = storage.resource;
            let deletions = if resource.expires {
                0.0
            } else {
                resource.replacements
            };
            for (action, share) in [
                (Action::Create, resource.replacements),
                (Action::Update, resource.updates),
                (Action::Delete, deletions),
                (Action::Get, resource.gets),
                (Action::List, resource.lists),
            ] {
                if share > 0.0 {
                    let interval = Duration::from_secs_f64(1.0 / (share * self.rate));
                    // Tenants are not synchronous.
                    let first = interval.mul_f64(to_float(dice.next_u64() >> 11) / 2_f64.powi(53));
                    let timer = tokio::time::interval_at(Instant::now() + first, interval);
                    tasks.spawn(pace(timer, Arc::clone(storage), action, stop.clone()));
                }
            }
        }
        tasks.spawn(self.compactor.run(stop));
        while tasks.join_next().await.is_some() {}
        for (storage, received) in &self.storages {
            await_events(storage, received).await;
        }
    }
}

/// Begins an action at each tick until `stop` is true, without waiting for the previous ones. Then
/// waits for the last responses.
async fn pace(
    mut timer: Interval,
    storage: Arc<Storage>,
    action: Action,
    mut stop: watch::Receiver<bool>,
) {
    let mut requests = JoinSet::new();
    loop {
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => break,
            _ = timer.tick() => {}
        }
        requests.spawn(Arc::clone(&storage).perform(action));
        while requests.try_join_next().is_some() {}
    }
    while requests.join_next().await.is_some() {}
}

/// Waits until the watch has received an event for each write.
async fn await_events(storage: &Storage, received: &AtomicU64) {
    let begin = Instant::now();
    let expected = || {
        let objects = storage.objects.lock();
        objects.writes..=objects.writes + objects.failed
    };
    while !expected().contains(&received.load(Ordering::Relaxed)) {
        if begin.elapsed() > PATIENCE {
            let error = "a watch did not receive one event for each write";
            return storage.fail(&error);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Kubernetes' compactor.
struct Compactor {
    connection: Connection,
    /// `version` of [`COMPACTION_KEY`] after the last transaction.
    version: i64,
    /// The revision of the last transaction, which the next compaction uses.
    revision: i64,
    shared: Arc<Shared>,
}

impl Compactor {
    async fn open(dialer: &Dialer, shared: Arc<Shared>) -> Result<Self, CallError> {
        Ok(Self {
            connection: Connection::open(dialer).await?,
            version: 0,
            revision: 0,
            shared,
        })
    }

    /// Increases the tenant's revision by `count`.
    async fn skip_revisions(&self, count: u64) -> Result<(), CallError> {
        let rpc = self.connection.rpc("/etcdserverpb.KV/Put")?;
        let put = pb::PutRequest {
            key: Bytes::from_static(b"skipped"),
            ..Default::default()
        };
        stream::iter(0..count)
            .map(|_| {
                let mut connection = self.connection.clone();
                let (rpc, put) = (&rpc, &put);
                async move {
                    let read = |message: &mut _| Ok(pb::PutResponse::decode(message)?);
                    connection.call(rpc, put, read).await.map(drop)
                }
            })
            .buffer_unordered(SETUP_IN_FLIGHT)
            .try_collect()
            .await
    }

    async fn run(mut self, mut stop: watch::Receiver<bool>) {
        loop {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return,
                () = tokio::time::sleep(COMPACTION_INTERVAL) => {}
            }
            let done = timeout(PATIENCE, self.compact()).await;
            if let Err(error) = done.unwrap_or(Err(CallError::Wrong("none in time"))) {
                self.shared.tally.fail("compaction", &error);
            }
        }
    }

    /// Records the current revision, and compacts at the one that was recorded before.
    async fn compact(&mut self) -> Result<(), CallError> {
        let key = Bytes::from_static(COMPACTION_KEY.as_bytes());
        let operation = |request| {
            vec![pb::RequestOp {
                request: Some(request),
            }]
        };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                target: CompareTarget::Version as i32,
                key: key.clone(),
                target_union: Some(TargetUnion::Version(self.version)),
                ..Default::default()
            }],
            success: operation(Request::RequestPut(pb::PutRequest {
                key: key.clone(),
                value: self.revision.to_string().into(),
                ..Default::default()
            })),
            failure: operation(Request::RequestRange(pb::RangeRequest {
                key,
                ..Default::default()
            })),
        };
        let rpc = self.connection.rpc("/etcdserverpb.KV/Txn")?;
        let read = |message: &mut _| Ok(pb::TxnResponse::decode(message)?);
        let answer = self.connection.call(&rpc, &txn, read).await?;
        let put = answer.responses.first().and_then(|op| op.response.as_ref());
        if !answer.succeeded || !matches!(put, Some(Response::ResponsePut(_))) {
            return Err(CallError::Wrong(
                "the compaction key was changed by someone else",
            ));
        }
        self.version += 1;
        let previous = self.revision;
        self.revision = answer.header.map_or(0, |header| header.revision);
        if previous == 0 {
            return Ok(());
        }
        self.shared.compacted.store(previous, Ordering::Release);
        let rpc = self.connection.rpc("/etcdserverpb.KV/Compact")?;
        let request = pb::CompactionRequest {
            revision: previous,
            physical: false,
        };
        let read = |message: &mut _| Ok(pb::CompactionResponse::decode(message)?);
        self.connection.call(&rpc, &request, read).await?;
        self.check_compacted(previous).await
    }

    /// Checks that revisions before `revision` cannot be read any more.
    async fn check_compacted(&mut self, revision: i64) -> Result<(), CallError> {
        let rpc = self.connection.rpc("/etcdserverpb.KV/Range")?;
        let request = pb::RangeRequest {
            key: Bytes::from_static(COMPACTION_KEY.as_bytes()),
            revision: revision - 1,
            ..Default::default()
        };
        let read = |message: &mut _| Ok(pb::RangeResponse::decode(message)?);
        match self.connection.call(&rpc, &request, read).await {
            Err(CallError::Status { message, .. }) if message.ends_with(COMPACTED) => Ok(()),
            Ok(_) => Err(CallError::Wrong("a compacted revision can be read")),
            Err(error) => Err(error),
        }
    }
}
