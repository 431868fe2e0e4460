//! gRPC clients that give access to every field of every message.

use crate::{
    PATIENCE,
    wire::{in_groups, numbered, put, put_leased},
};
use holdfast_proto::etcdserverpb as pb;
use pb::{
    auth_client::AuthClient, cluster_client::ClusterClient, kv_client::KvClient,
    lease_client::LeaseClient, maintenance_client::MaintenanceClient, watch_client::WatchClient,
};
use tonic::{
    Request, Status, Streaming,
    metadata::{AsciiMetadataKey, AsciiMetadataValue},
    service::{Interceptor, interceptor::InterceptedService},
    transport::{Channel, Endpoint},
};

/// A connection that adds the same metadata to all calls.
pub type MetadataChannel = InterceptedService<Channel, Metadata>;

/// The metadata added to each call of a [`Raw`]. Empty unless set by [`Raw::with_metadata`].
#[derive(Clone, Default)]
pub struct Metadata(Vec<(AsciiMetadataKey, AsciiMetadataValue)>);

impl Interceptor for Metadata {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        for (key, value) in &self.0 {
            request.metadata_mut().append(key, value.clone());
        }
        Ok(request)
    }
}

/// The gRPC clients of one connection. Like Go's clientv3, they accept responses of any size.
/// Clones share the connection.
#[derive(Clone)]
pub struct Raw {
    /// The connection.
    pub channel: Channel,
    /// The connection with the metadata, for services without a client here.
    pub carrier: MetadataChannel,
    /// KV.
    pub kv: KvClient<MetadataChannel>,
    /// Watch.
    pub watch: WatchClient<MetadataChannel>,
    /// Lease.
    pub lease: LeaseClient<MetadataChannel>,
    /// Cluster.
    pub cluster: ClusterClient<MetadataChannel>,
    /// Maintenance.
    pub maintenance: MaintenanceClient<MetadataChannel>,
    /// Auth.
    pub auth: AuthClient<MetadataChannel>,
}

/// A unary call with a timeout, so that a missing response fails the test.
macro_rules! unary {
    ($(#[$doc:meta])* $name:ident, $stub:ident . $method:ident, $request:ty, $response:ty) => {
        $(#[$doc])*
        pub async fn $name(&self, request: $request) -> Result<$response, Status> {
            let mut request = tonic::Request::new(request);
            request.set_timeout($crate::PATIENCE);
            Ok(self.$stub.clone().$method(request).await?.into_inner())
        }
    };
}

impl Raw {
    /// Connects to `endpoint` (`http://address:port`).
    pub async fn connect(endpoint: &str) -> Self {
        let endpoint = Endpoint::from_shared(endpoint.to_owned()).expect("an endpoint");
        let channel = endpoint.connect_timeout(PATIENCE).connect().await;
        Self::over(channel.expect("a raw client connects"))
    }

    /// Creates the clients for an existing connection.
    pub fn over(channel: Channel) -> Self {
        Self::carrying(channel, Metadata::default())
    }

    /// The same connection with exactly this metadata in each call.
    pub fn with_metadata(&self, entries: &[(&'static str, &str)]) -> Self {
        let entries = entries.iter().map(|(key, value)| {
            let key = AsciiMetadataKey::from_static(key);
            (key, value.parse().expect("a metadata value"))
        });
        Self::carrying(self.channel.clone(), Metadata(entries.collect()))
    }

    fn carrying(channel: Channel, metadata: Metadata) -> Self {
        let any = usize::MAX;
        let carrier = InterceptedService::new(channel.clone(), metadata);
        Self {
            kv: KvClient::new(carrier.clone()).max_decoding_message_size(any),
            watch: WatchClient::new(carrier.clone()).max_decoding_message_size(any),
            lease: LeaseClient::new(carrier.clone()).max_decoding_message_size(any),
            cluster: ClusterClient::new(carrier.clone()),
            maintenance: MaintenanceClient::new(carrier.clone()).max_decoding_message_size(any),
            auth: AuthClient::new(carrier.clone()),
            carrier,
            channel,
        }
    }

    unary!(
        /// KV.Range.
        range,
        kv.range,
        pb::RangeRequest,
        pb::RangeResponse
    );
    unary!(
        /// KV.Put.
        put,
        kv.put,
        pb::PutRequest,
        pb::PutResponse
    );
    unary!(
        /// KV.DeleteRange.
        delete,
        kv.delete_range,
        pb::DeleteRangeRequest,
        pb::DeleteRangeResponse
    );
    unary!(
        /// KV.Txn.
        txn,
        kv.txn,
        pb::TxnRequest,
        pb::TxnResponse
    );
    unary!(
        /// KV.Compact with every option.
        compaction,
        kv.compact,
        pb::CompactionRequest,
        pb::CompactionResponse
    );
    unary!(
        /// Lease.LeaseGrant.
        grant,
        lease.lease_grant,
        pb::LeaseGrantRequest,
        pb::LeaseGrantResponse
    );
    unary!(
        /// Lease.LeaseTimeToLive.
        time_to_live,
        lease.lease_time_to_live,
        pb::LeaseTimeToLiveRequest,
        pb::LeaseTimeToLiveResponse
    );
    unary!(
        /// Maintenance.Alarm.
        alarm,
        maintenance.alarm,
        pb::AlarmRequest,
        pb::AlarmResponse
    );

    /// Opens a KV.RangeStream.
    pub async fn range_stream(
        &self,
        request: pb::RangeRequest,
    ) -> Result<Streaming<pb::RangeStreamResponse>, Status> {
        Ok(self.kv.clone().range_stream(request).await?.into_inner())
    }

    /// Reads a KV.RangeStream to its end.
    pub async fn range_chunks(
        &self,
        request: pb::RangeRequest,
    ) -> Result<Vec<pb::RangeResponse>, Status> {
        let mut stream = self.range_stream(request).await?;
        let mut chunks = Vec::new();
        while let Some(chunk) = stream.message().await? {
            chunks.push(chunk.range_response.expect("a chunk"));
        }
        Ok(chunks)
    }

    /// Logical compaction at `revision`.
    pub async fn compact(&self, revision: i64) -> Result<pb::CompactionResponse, Status> {
        self.compaction(pb::CompactionRequest {
            revision,
            physical: false,
        })
        .await
    }

    /// Compaction at `revision` that returns when the rows are removed.
    pub async fn compact_physically(
        &self,
        revision: i64,
    ) -> Result<pb::CompactionResponse, Status> {
        self.compaction(pb::CompactionRequest {
            revision,
            physical: true,
        })
        .await
    }

    /// Lease.LeaseRevoke.
    pub async fn revoke(&self, id: i64) -> Result<pb::LeaseRevokeResponse, Status> {
        let request = pb::LeaseRevokeRequest { id };
        Ok(self.lease.clone().lease_revoke(request).await?.into_inner())
    }

    /// Sends one Lease.LeaseKeepAlive on a new stream. Returns the TTL, or 0 if the lease does not
    /// exist.
    pub async fn keep_alive(&self, id: i64) -> Result<i64, Status> {
        let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
        let responses = self.lease.clone().lease_keep_alive(requests).await?;
        match responses.into_inner().message().await? {
            Some(response) => Ok(response.ttl),
            None => Err(Status::unavailable("the stream ended without an answer")),
        }
    }

    /// Lease.LeaseLeases. Returns the ids.
    pub async fn leases(&self) -> Result<Vec<i64>, Status> {
        let request = pb::LeaseLeasesRequest {};
        let response = self.lease.clone().lease_leases(request).await?.into_inner();
        Ok(response.leases.iter().map(|lease| lease.id).collect())
    }

    /// Maintenance.Status.
    pub async fn status(&self) -> Result<pb::StatusResponse, Status> {
        let request = pb::StatusRequest {};
        Ok(self.maintenance.clone().status(request).await?.into_inner())
    }

    /// Maintenance.HashKV.
    pub async fn hash_kv(&self, revision: i64) -> Result<pb::HashKvResponse, Status> {
        let request = pb::HashKvRequest { revision };
        Ok(self
            .maintenance
            .clone()
            .hash_kv(request)
            .await?
            .into_inner())
    }

    /// Writes these keys and values, each in a revision of its own.
    pub async fn put_all(&self, pairs: &[(&str, &str)]) {
        for (key, value) in pairs {
            self.put(put(key, value)).await.expect("the key is written");
        }
    }

    /// Writes `count` [`numbered`] keys.
    pub async fn fill(&self, prefix: &str, count: usize, value: &str) {
        self.fill_leased(prefix, count, value, 0).await;
    }

    /// Writes `count` [`numbered`] keys with a lease, in transactions of up to 1 MB of values.
    pub async fn fill_leased(&self, prefix: &str, count: usize, value: &str, lease: i64) {
        let keys_per_txn = (1_000_000 / value.len().max(1)).clamp(1, 2_000);
        for first in (0..count).step_by(keys_per_txn) {
            let numbers = first..count.min(first + keys_per_txn);
            let puts = numbers.map(|number| put_leased(&numbered(prefix, number), value, lease));
            self.txn(in_groups(puts))
                .await
                .expect("the keys are written");
        }
    }

    /// The current revision.
    pub async fn revision(&self) -> i64 {
        let response = self.range(crate::wire::get("a")).await.expect("a range");
        crate::wire::revision(&response.header)
    }
}

pub(crate) use unary;
