//! Lets concurrent tests share one server.

use crate::{Raw, Server};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// A new tenant on a server that runs as long as any test uses it. It is for light tests that
/// depend only on their tenant. A test of timing, logins, or the server's memory, log or metrics
/// needs its own [`Server`].
pub struct SharedServer {
    _server: Arc<Server>,
    endpoint: String,
}

impl SharedServer {
    /// Creates a tenant on the running server, or starts one. A real etcd is never shared.
    pub async fn join() -> Self {
        static RUNNING: Mutex<Weak<Server>> = Mutex::new(Weak::new());
        let (server, is_first) = {
            let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
            let found = running.upgrade().filter(|server| server.tenancy.is_some());
            let is_first = found.is_none();
            let server = found.unwrap_or_else(|| Arc::new(Server::start()));
            *running = Arc::downgrade(&server);
            (server, is_first)
        };
        let name = format!("test-{:x}", rand::random::<u64>());
        let port = match &server.tenancy {
            Some(tenancy) if !is_first => tenancy.add_tenant(&name).await,
            _ => server.port(),
        };
        Self {
            _server: server,
            endpoint: format!("http://127.0.0.1:{port}"),
        }
    }

    /// See [`Server::client`].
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
