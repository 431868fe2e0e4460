//! The tenants of a test cluster, and their clients. They are those of `crate::tenancy`.

use super::{Cluster, certificates::lazy_client};
use crate::{
    PATIENCE, Raw, eventually,
    options::Setup,
    security::{Dial, PageResponse, get, sample},
    tenancy::{change_everything, create_tenants, runtime},
    wire,
};
use std::{thread, time::Duration};
use tokio::sync::oneshot;

/// The pause between two rounds of the neighbour's requests. It is longer than on a single server,
/// because each request costs CPU time on all members.
const NEIGHBOUR_PAUSE: Duration = Duration::from_secs(1);

/// A tenant of a test cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tenant {
    /// `default`, whose `root` administers the platform.
    Default,
    /// `inside`, the tenant of the test.
    Inside,
    /// `neighbour`, in which the harness changes everything all the time.
    Neighbour,
}

impl Cluster {
    /// Creates the tenants. [`Self::start`] does so, unless members are missing: a cluster refuses
    /// tenants until it knows the versions of all members.
    pub fn create_tenants(&mut self) {
        let create = async || {
            let admin = self.admin(self.running()[0]);
            let created = async || create_tenants(&admin).await.ok();
            eventually(PATIENCE, "the cluster accepts tenants", created).await;
            for index in self.running() {
                let root = self.client(Tenant::Inside, index, "root");
                let read = async || root.range(wire::get("a")).await.ok();
                eventually(PATIENCE, "each member serves the tenant", read).await;
            }
        };
        // The caller's thread may belong to a runtime already.
        thread::scope(|scope| scope.spawn(|| runtime().block_on(create())).join().unwrap());
        self.has_tenants = true;
        if !self.options.server.is_neighbour_idle {
            self.neighbour = Some(self.start_neighbour());
        }
    }

    /// Sends background requests to the tenant `neighbour` until the returned value is dropped.
    fn start_neighbour(&self) -> oneshot::Sender<()> {
        let tls = self.certificates().client(Tenant::Neighbour, "root", "h2");
        let ports: Vec<_> = self.members.iter().map(super::Member::port).collect();
        let disturb = async move {
            for port in ports.into_iter().cycle() {
                // An error usually means that the test has stopped this member.
                let _ =
                    change_everything(&lazy_client(port, Some(tls.clone())), NEIGHBOUR_PAUSE).await;
            }
        };
        let (end, ended) = oneshot::channel();
        thread::spawn(move || {
            runtime().block_on(async {
                tokio::select! {
                    () = disturb => {}
                    _ = ended => {}
                }
            });
        });
        end
    }

    /// The tenants that only the test changes. The first one is that of [`Self::raw`].
    pub fn tenants(&self) -> &'static [Tenant] {
        match (self.has_tenants, self.options.setup) {
            (false, _) => &[Tenant::Default],
            (true, Setup::Platform) => &[Tenant::Default, Tenant::Inside],
            (true, _) => &[Tenant::Inside, Tenant::Default],
        }
    }

    /// A client of a member with the certificate of a tenant's user; without TLS, it is not
    /// authenticated. It connects at the first request and reconnects after errors.
    pub fn client(&self, tenant: Tenant, index: usize, user: &str) -> Raw {
        let certificates = self.certificates.as_ref();
        let tls = certificates.map(|found| found.client(tenant, user, "h2"));
        lazy_client(self.members[index].port(), tls)
    }

    /// One [`Self::client`] for each member.
    pub fn clients(&self, tenant: Tenant, user: &str) -> Vec<Raw> {
        let all = self.all().into_iter();
        all.map(|index| self.client(tenant, index, user)).collect()
    }

    /// The [`Self::client`] of `root` in the tenant of the test.
    pub fn raw(&self, index: usize) -> Raw {
        self.raw_as(index, "root")
    }

    /// The [`Self::client`] of a user in the tenant of the test. The empty name is no user.
    pub fn raw_as(&self, index: usize, user: &str) -> Raw {
        self.client(self.tenants()[0], index, user)
    }

    /// The [`Self::client`] of the platform's `root`, who changes members and sees Raft's indexes.
    pub fn admin(&self, index: usize) -> Raw {
        self.client(Tenant::Default, index, "root")
    }

    /// The value of a member's metric.
    pub async fn metric(&self, index: usize, series: &str) -> f64 {
        let page = self.page(index, "/metrics").await.expect("the metrics");
        sample(&page.text, series).expect(series)
    }

    /// Waits until exactly this many tenants have an apply backlog on a member.
    pub async fn wait_backlogs(&self, index: usize, tenants: u32) {
        let what = format!("{tenants} tenants have a backlog on m{index}");
        eventually(PATIENCE, &what, async || {
            let found = self.metric(index, "holdfast_apply_backlog_tenants").await;
            (found == f64::from(tenants)).then_some(())
        })
        .await;
    }

    /// Reads an HTTP page of a member with TLS, as the platform's `root`.
    pub async fn page(&self, index: usize, path: &str) -> Result<PageResponse, String> {
        let tls = self
            .certificates()
            .client(Tenant::Default, "root", "http/1.1");
        get(&Dial::tls(self.members[index].port(), tls), path).await
    }
}
