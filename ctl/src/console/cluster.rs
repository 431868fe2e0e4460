//! The console's client, and macros for the requests of its pages.

use std::sync::Arc;

use futures::{TryFutureExt, future::BoxFuture};
pub(crate) use holdfast_client::status::Problem;
use holdfast_client::status::sampler::monitoring_client;
use holdfast_client::{Client, Link, Retry};
use tonic::{Response, Status};

use crate::console::sources::SourceAddresses;

/// Twice the 32 MiB that the users and roles of a tenant may take.
pub(crate) const MAX_ACCESS_BYTES: usize = 64 << 20;

/// Sends a request that may be repeated: `read!(cluster, kv.range, request)`.
macro_rules! read {
    ($cluster:expr, access . $method:ident, $request:expr) => {
        $cluster.call(holdfast_client::Retry::Safe, $request, |link, request| {
            let max_bytes = crate::console::cluster::MAX_ACCESS_BYTES;
            let mut access = link.access().max_decoding_message_size(max_bytes);
            Box::pin(async move { access.$method(request).await })
        })
    };
    ($cluster:expr, $service:ident . $method:ident, $request:expr) => {
        $cluster.call(holdfast_client::Retry::Safe, $request, |link, request| {
            Box::pin(async move { link.$service().$method(request).await })
        })
    };
}

/// Sends a request that must be executed at most once.
macro_rules! change {
    ($cluster:expr, $service:ident . $method:ident, $request:expr) => {
        $cluster.call(holdfast_client::Retry::Unsafe, $request, |link, request| {
            Box::pin(async move { link.$service().$method(request).await })
        })
    };
}

pub(crate) use {change, read};

type Method<Q, T> = fn(Link, Q) -> BoxFuture<'static, Result<Response<T>, Status>>;

/// The console's client of the cluster, with the credentials of the console's user.
pub(crate) struct Cluster {
    pub(crate) client: Client,
    /// The user's name, if the credentials contain it. etcd has no WhoAmI to return the name.
    pub(crate) user: Option<String>,
    pub(crate) sources: SourceAddresses,
}

impl Cluster {
    pub(crate) fn new(client: &Client, user: Option<String>) -> Self {
        let sources = SourceAddresses::default();
        let recorded = sources.clone();
        let client = monitoring_client(client).fork(|options| {
            options.on_connect = Some(Arc::new(move |address| recorded.add(address)));
        });
        Self {
            client,
            user,
            sources,
        }
    }

    /// See [`read`] and [`change`].
    pub(crate) fn call<Q, T>(
        &self,
        retry: Retry,
        request: Q,
        method: Method<Q, T>,
    ) -> BoxFuture<'_, Result<T, Status>>
    where
        Q: Clone + Send + Sync + 'static,
        T: Send + 'static,
    {
        let send = move |link| method(link, request.clone());
        Box::pin(self.client.call(retry, send).err_into())
    }
}
