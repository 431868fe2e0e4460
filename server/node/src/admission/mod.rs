//! Admission control: how tenants and users share this member's memory, threads and log.

pub mod accounts;
pub mod client_certificates;
pub mod detached;
pub mod log_window;
pub mod metrics;
pub(crate) mod queues;
pub mod tenant_traffic;

use accounts::Accounts;
use holdfast_config::Config;
use holdfast_connections::large_responses::LargeResponsePool;
use log_window::LogWindow;
use std::sync::Arc;
use tenant_traffic::TrafficByTenant;

/// What the clients of this member hold, use and wait for.
pub struct Admission {
    /// The accounts of tenants and users.
    pub accounts: Arc<Accounts>,
    /// The request counters and limits of each tenant.
    pub traffic: TrafficByTenant,
    /// Large responses that clients have not read yet.
    pub large_responses: Arc<LargeResponsePool>,
    /// The queue of clients' commands before the log.
    pub log_window: Arc<LogWindow>,
}

impl Admission {
    /// Sizes the shared resources for this many workers.
    pub fn new(config: &Config, workers: usize) -> Admission {
        Admission {
            accounts: Arc::new(Accounts::new(config, workers)),
            traffic: TrafficByTenant::default(),
            large_responses: LargeResponsePool::new(),
            log_window: LogWindow::new(),
        }
    }
}
