//! What the translation needs of a v3 server.

use futures::stream::BoxStream;
use holdfast_proto::etcdserverpb as pb;
use tonic::Status;

/// The responses of one watch. Dropping the stream cancels the watch.
pub type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

/// The v3 API as the caller of one v2 request may use it. Errors are those of the RPCs.
pub trait Store: Send + Sync + 'static {
    /// The id of the cluster.
    fn cluster_id(&self) -> u64;

    /// Accounts for more memory that the request holds until its response is built.
    ///
    /// # Errors
    /// The caller may not hold so much.
    fn reserve(&self, bytes: usize) -> Result<(), Status>;

    /// `KV.Range`
    fn range(
        &self,
        request: pb::RangeRequest,
    ) -> impl Future<Output = Result<pb::RangeResponse, Status>> + Send;

    /// `KV.Txn`
    fn txn(
        &self,
        request: pb::TxnRequest,
    ) -> impl Future<Output = Result<pb::TxnResponse, Status>> + Send;

    /// `Lease.LeaseGrant`
    fn lease_grant(
        &self,
        request: pb::LeaseGrantRequest,
    ) -> impl Future<Output = Result<pb::LeaseGrantResponse, Status>> + Send;

    /// `Lease.LeaseRevoke`
    fn lease_revoke(
        &self,
        request: pb::LeaseRevokeRequest,
    ) -> impl Future<Output = Result<pb::LeaseRevokeResponse, Status>> + Send;

    /// `Watch.Watch` with a single request.
    fn watch(
        &self,
        request: pb::WatchRequest,
    ) -> impl Future<Output = Result<WatchStream, Status>> + Send;

    /// `Cluster.MemberList`
    fn member_list(&self) -> impl Future<Output = Result<pb::MemberListResponse, Status>> + Send;

    /// `Maintenance.Status`
    fn status(&self) -> impl Future<Output = Result<pb::StatusResponse, Status>> + Send;
}
