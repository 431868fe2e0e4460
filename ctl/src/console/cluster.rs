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

/// Sends a request, and repeats it as the table of RPCs permits: `call!(cluster, kv.range, request)`.
macro_rules! call {
    ($cluster:expr, access . $method:ident, $request:expr) => {
        call!(
            $cluster,
            $method,
            $request,
            |link: holdfast_client::Link| {
                let max_bytes = crate::console::cluster::MAX_ACCESS_BYTES;
                link.access().max_decoding_message_size(max_bytes)
            }
        )
    };
    ($cluster:expr, $service:ident . $method:ident, $request:expr) => {
        call!(
            $cluster,
            $method,
            $request,
            |link: holdfast_client::Link| link.$service()
        )
    };
    ($cluster:expr, $method:ident, $request:expr, $service:expr) => {{
        let rpc = const { holdfast_proto::Rpc::of_client_method(stringify!($method)) };
        $cluster.call(rpc.row().retry, $request, |link, request| {
            let mut service = $service(link);
            Box::pin(async move { service.$method(request).await })
        })
    }};
}

pub(crate) use call;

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

    /// See [`call`].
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
