//! A connection to one member, with a gRPC client for each service.

use std::sync::{Arc, atomic::AtomicBool};

use holdfast_certs::Target;
use holdfast_proto::{WithoutDetails, admin, etcdserverpb as etcd};
use tonic::{
    Request, Status,
    metadata::MetadataValue,
    service::{Interceptor, interceptor::InterceptedService},
    transport::Channel,
};

use crate::login::Token;

/// The API version reported to the server, which uses it as a metric label.
const CLIENT_API_VERSION: &str = "3.7.1";

/// The transport of the gRPC clients that a [`Link`] returns.
pub type Transport = InterceptedService<WithoutDetails<Channel>, Link>;

/// A connection to one member, and the token for its requests. Clones share the connection. If it
/// breaks, the next request opens a new one to the same address.
#[derive(Debug, Clone)]
pub struct Link {
    pub(crate) channel: Channel,
    pub(crate) target: Target,
    pub(crate) token: Option<Token>,
    /// Whether the password may be sent over this connection.
    pub(crate) may_log_in: bool,
    /// Whether a request has succeeded, which rules out wrong TLS settings.
    pub(crate) has_worked: Arc<AtomicBool>,
    pub(crate) max_request_bytes: usize,
    pub(crate) max_response_bytes: usize,
}

impl Interceptor for Link {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let version = MetadataValue::from_static(CLIENT_API_VERSION);
        request.metadata_mut().insert("client-api-version", version);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

macro_rules! services {
    ($($name:ident: $($client:ident)::+,)*) => {$(
        #[doc = concat!("A client of the service `", stringify!($name), "`.")]
        pub fn $name(&self) -> $($client)::+<Transport> {
            $($client)::+::with_interceptor(WithoutDetails(self.channel.clone()), self.clone())
                .max_encoding_message_size(self.max_request_bytes)
                .max_decoding_message_size(self.max_response_bytes)
        }
    )*};
}

impl Link {
    /// The address of the member.
    pub fn target(&self) -> &Target {
        &self.target
    }

    services!(
        kv: etcd::kv_client::KvClient,
        watch: etcd::watch_client::WatchClient,
        lease: etcd::lease_client::LeaseClient,
        cluster: etcd::cluster_client::ClusterClient,
        maintenance: etcd::maintenance_client::MaintenanceClient,
        auth: etcd::auth_client::AuthClient,
        access: admin::access_client::AccessClient,
        admin: admin::admin_client::AdminClient,
        import: admin::import_client::ImportClient,
        tenants: admin::tenants_client::TenantsClient,
    );
}
