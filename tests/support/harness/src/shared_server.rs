//! Lets concurrent tests share one server.

use crate::{AuthServer, Raw, Server, ServerOptions};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A server gets no further tenants after this many. It hashes up to 250 passwords at full speed,
/// and then only ten a second, for which the later tests would wait.
const TENANTS_MAX: usize = 16;

/// A new tenant on a server that runs as long as any test uses it. It is for light tests that
/// depend only on their tenant. A test of timing, of limits on logins, or of the server's memory,
/// log or metrics needs its own [`Server`].
pub struct SharedServer {
    _server: Arc<Server>,
    endpoint: String,
}

impl SharedServer {
    /// Creates a tenant on the running server, or starts one. A real etcd is never shared.
    pub async fn join() -> Self {
        Self::join_with(true).await
    }

    /// Without `has_users`, see [`ServerOptions::without_users`].
    pub(crate) async fn join_with(has_users: bool) -> Self {
        /// The newest server, and how many tests have joined it.
        static NEWEST: Mutex<(Weak<Server>, usize)> = Mutex::new((Weak::new(), 0));
        let server = {
            let mut newest = NEWEST.lock().unwrap_or_else(PoisonError::into_inner);
            let has_room =
                |server: &Arc<Server>| server.tenancy.is_some() && newest.1 < TENANTS_MAX;
            let server = newest.0.upgrade().filter(has_room).unwrap_or_else(|| {
                let server = Arc::new(Server::start_with(
                    AuthServer::options(ServerOptions::new()),
                ));
                *newest = (Arc::downgrade(&server), 0);
                server
            });
            newest.1 += 1;
            server
        };
        let name = format!("test-{:x}", rand::random::<u64>());
        let port = match &server.tenancy {
            Some(tenancy) => tenancy.add_tenant(&name, has_users).await,
            None => server.port(),
        };
        Self {
            _server: server,
            endpoint: format!("http://127.0.0.1:{port}"),
        }
    }

    /// See [`Server::client`].
    #[cfg(feature = "all")]
    pub async fn client(&self) -> etcd_client::Client {
        etcd_client::Client::connect([self.endpoint.clone()], None)
            .await
            .expect("a client connects")
    }

    /// See [`Server::raw`].
    pub async fn raw(&self) -> Raw {
        Raw::connect(&self.endpoint).await
    }
}
