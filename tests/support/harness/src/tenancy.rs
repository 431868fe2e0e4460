//! The default set-up of a test's server: profile `strict`, mTLS, and a tenant with a neighbour.
//!
//! Tests and the programs that they run open plaintext connections to a proxy. Like a sidecar, it
//! forwards them to the server's TLS port, with a certificate and the host name of the tenant.
//! Meanwhile the neighbour changes everything that it has, which no test may notice.

use crate::{
    PATIENCE, Raw, ServerOptions,
    cluster::lazy_client,
    eventually, free_port, is_reference,
    options::Setup,
    security::{Dial, Site},
    wire::{del_range, everything, put_leased},
};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_proto::{
    admin::{
        Tenant, TenantCreateRequest, TenantListRequest, TenantRegisterClientCasRequest,
        tenants_client::TenantsClient,
    },
    etcdserverpb::{AlarmRequest, AlarmType, LeaseGrantRequest, alarm_request::AlarmAction},
};
use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, LazyLock},
    thread,
    time::Duration,
};
use tokio::{
    io::{AsyncWriteExt, copy, copy_bidirectional},
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    sync::oneshot,
};
use tonic::{Code, Status};

/// The pause between two rounds of the neighbour's requests, which limits their CPU time.
const NEIGHBOUR_PAUSE: Duration = Duration::from_millis(100);
/// How long the proxy offers the bytes of a closed connection to a client that does not read.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// All servers have the same CAs for their tenants, so that one can start with another's data.
pub(crate) static TENANT_CA: LazyLock<TestCa> =
    LazyLock::new(|| TestCa::new("the tenant's CA").unwrap());
pub(crate) static NEIGHBOUR_CA: LazyLock<TestCa> =
    LazyLock::new(|| TestCa::new("the neighbour's CA").unwrap());

/// The tenants of one server, and the proxy that leads into one of them.
pub(crate) struct Tenancy {
    site: Site,
    is_platform: bool,
    has_users: bool,
    is_neighbour_idle: bool,
    /// The server's TLS port.
    port: u16,
    /// Ends the proxy when it is dropped.
    proxy: Option<oneshot::Sender<()>>,
}

impl Tenancy {
    /// `None` for profile `etcd`, and for a real etcd.
    pub(crate) fn new(options: &ServerOptions) -> Option<Self> {
        (options.setup != Setup::Etcd && !is_reference()).then(|| Self {
            site: Site::with_server(&TestLeaf::server(&["127.0.0.1", "*.tenants.test"])),
            is_platform: options.setup == Setup::Platform,
            has_users: !options.without_users,
            is_neighbour_idle: options.is_neighbour_idle,
            port: free_port(),
            proxy: None,
        })
    }

    /// The settings to connect with this user's certificate from `ca`.
    fn dial(&self, ca: &TestCa, user: &str, alpn: &str) -> Dial {
        let certificate = ca.issue(&TestLeaf::client(user)).unwrap();
        Dial::tls(self.port, self.site.tls(Some(&certificate), alpn))
    }

    /// The settings to connect to the tenant of the test.
    fn dial_own(&self, user: &str, alpn: &str) -> Dial {
        match self.is_platform {
            true => self.dial(&self.site.ca, user, alpn),
            false => self.dial(&TENANT_CA, user, alpn).to("inside.tenants.test"),
        }
    }

    /// A new connection of the platform's `root`.
    pub(crate) async fn admin(&self) -> Raw {
        self.dial(&self.site.ca, "root", "h2").raw().await.unwrap()
    }

    /// A client of the platform's `root` that connects at its first request, and after errors.
    pub(crate) fn reconnecting_admin(&self) -> Raw {
        let certificate = self.site.ca.issue(&TestLeaf::client("root")).unwrap();
        lazy_client(self.port, Some(self.site.tls(Some(&certificate), "h2")))
    }

    /// A new connection of the neighbour's `root`.
    pub(crate) async fn neighbour(&self) -> Raw {
        self.dial(&NEIGHBOUR_CA, "root", "h2").raw().await.unwrap()
    }

    /// The flags of the server.
    pub(crate) fn flags(&self) -> Vec<String> {
        let file = |flag: &str, name: &str| format!("--{flag}={}", self.site.path(name).display());
        vec![
            format!("--listen-client-urls=https://127.0.0.1:{}", self.port),
            file("cert-file", "server.crt"),
            file("key-file", "server.key"),
            file("trusted-ca-file", "ca.crt"),
            "--client-cert-auth".to_owned(),
            "--tenant-domain=tenants.test".to_owned(),
        ]
    }

    /// Creates the tenants at the server's first start, and forwards connections from then on.
    pub(crate) fn open(&mut self, client_port: u16) {
        if self.proxy.is_some() {
            return;
        }
        let (end, ended) = oneshot::channel();
        self.proxy = Some(end);
        thread::scope(|scope| {
            let created = scope.spawn(|| runtime().block_on(self.create()));
            created.join().unwrap();
        });
        let user = if self.has_users { "root" } else { "" };
        let dials = ["h2", "http/1.1"].map(|alpn| self.dial_own(user, alpn));
        let neighbour = self.dial(&NEIGHBOUR_CA, "root", "h2");
        let is_idle = self.is_neighbour_idle;
        let (listening, is_listening) = std::sync::mpsc::channel();
        thread::spawn(move || {
            runtime().block_on(async move {
                let address = (Ipv4Addr::LOCALHOST, client_port);
                let listener = TcpListener::bind(address).await.unwrap();
                listening.send(()).unwrap();
                tokio::select! {
                    () = forward(listener, Arc::new(dials)) => {}
                    never = run_neighbour(neighbour), if !is_idle => match never {},
                    _ = ended => {}
                }
            });
        });
        is_listening.recv().unwrap();
    }

    /// Creates another tenant, and returns the port of a proxy that leads into it. The proxy ends
    /// with the caller's runtime. Without `has_users`, see [`ServerOptions::without_users`].
    pub(crate) async fn add_tenant(&self, name: &str, has_users: bool) -> u16 {
        let (admin, ca) = (self.admin().await, TestCa::new(name).unwrap());
        let request = TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: ca.cert_pem().to_owned(),
            ..TenantCreateRequest::default()
        };
        let mut tenants = TenantsClient::new(admin.carrier.clone());
        tenants.tenant_create(request).await.unwrap();
        register_ca(&admin, name, &ca).await.unwrap();
        let host = format!("{name}.tenants.test");
        prepare_tenant(&self.dial(&ca, "root", "h2").to(&host), has_users).await;
        let user = if has_users { "root" } else { "" };
        let dials = ["h2", "http/1.1"].map(|alpn| self.dial(&ca, user, alpn).to(&host));
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(forward(listener, Arc::new(dials)));
        port
    }

    /// Creates the tenants, unless the data directory has them.
    async fn create(&self) {
        if create_tenants(&self.admin().await).await.unwrap() {
            prepare_tenant(&self.dial_own("root", "h2"), self.has_users).await;
        }
    }
}

/// Waits until a new tenant serves its `root`. Without `has_users`, makes it like a new etcd.
async fn prepare_tenant(root: &Dial, has_users: bool) {
    let root = eventually(PATIENCE, "the tenant", async || {
        let raw = root.raw().await.ok()?;
        raw.auth_status().await.ok().map(|_| raw)
    })
    .await;
    if !has_users {
        root.disable_auth().await.unwrap();
        root.user_delete("root").await.unwrap();
        root.role_delete("root").await.unwrap();
    }
}

/// Creates the tenants that do not exist yet. Returns whether it created any.
pub(crate) async fn create_tenants(admin: &Raw) -> Result<bool, Status> {
    let mut tenants = TenantsClient::new(admin.carrier.clone());
    let small_quota = Some(("bytes".to_owned(), 50_000));
    let mut has_created = false;
    for (name, ca, limit) in [
        ("neighbour", &NEIGHBOUR_CA, small_quota),
        ("inside", &TENANT_CA, None),
    ] {
        let request = TenantCreateRequest {
            name: name.to_owned(),
            client_ca_pem: ca.cert_pem().to_owned(),
            limits: limit.into_iter().collect(),
            ..TenantCreateRequest::default()
        };
        match tenants.tenant_create(request).await {
            Ok(_) => has_created = true,
            Err(status) if status.code() == Code::AlreadyExists => {}
            Err(status) => return Err(status),
        }
        register_ca(admin, name, ca).await?;
    }
    Ok(has_created)
}

/// Registers the CA of a new tenant, unless the tenant has one already.
pub async fn register_ca(admin: &Raw, name: &str, ca: &TestCa) -> Result<Tenant, Status> {
    let mut tenants = TenantsClient::new(admin.carrier.clone());
    let request = TenantListRequest {
        name: name.to_owned(),
        ..TenantListRequest::default()
    };
    let mut found = tenants.tenant_list(request).await?.into_inner();
    let tenant = found.tenants.remove(0);
    if !tenant.client_ca_pem.is_empty() {
        return Ok(tenant);
    }
    let request = TenantRegisterClientCasRequest {
        name: tenant.name,
        client_ca_pem: ca.cert_pem().to_owned(),
        accepts_platform_ca: false,
        proof_pem: ca.proof(&tenant.challenge, ca.cert_pem(), false).unwrap(),
    };
    let registered = tenants.tenant_register_client_cas(request).await?;
    Ok(registered.into_inner().tenant.unwrap())
}

/// Uses the neighbouring tenant as long as the tests run.
async fn run_neighbour(neighbour: Dial) -> Infallible {
    loop {
        if let Ok(raw) = neighbour.raw().await {
            // An error usually means that the test has stopped the server.
            let _ = change_everything(&raw, NEIGHBOUR_PAUSE).await;
        }
        tokio::time::sleep(NEIGHBOUR_PAUSE).await;
    }
}

/// Changes keys, leases, users and the alarm with the names that tests use.
pub(crate) async fn change_everything(raw: &Raw, pause: Duration) -> Result<(), Status> {
    for round in 0.. {
        tokio::time::sleep(pause).await;
        let _ = raw.grant(LeaseGrantRequest { ttl: 60, id: 1 }).await;
        for key in ["a", "b", "k", "foo", "health"] {
            // Refused while the quota is used up.
            let _ = raw.put(put_leased(key, &"x".repeat(1_000), 1)).await;
        }
        let _ = raw.user_add_without_password("u").await;
        let _ = raw.role_add("r").await;
        let revision = raw
            .range(everything())
            .await?
            .header
            .map_or(1, |it| it.revision);
        match round % 4 {
            0 => drop(raw.revoke(1).await),
            1 => drop(raw.compact(revision).await),
            2 => drop(raw.delete(del_range("\0", "\0")).await),
            _ => {
                let _ = raw.user_delete("u").await;
                let _ = raw.role_delete("r").await;
                let clear = AlarmRequest {
                    action: AlarmAction::Deactivate.into(),
                    alarm: AlarmType::Nospace.into(),
                    member_id: 0,
                };
                let _ = raw.alarm(clear).await;
            }
        }
    }
    Ok(())
}

pub(crate) fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs the proxy. `dials` has the settings for HTTP/2 and for HTTP/1.1.
async fn forward(listener: TcpListener, dials: Arc<[Dial; 2]>) {
    while let Ok((client, _)) = listener.accept().await {
        let dials = dials.clone();
        tokio::spawn(async move {
            // If the server is down, the client's connection ends.
            let _ = forward_one(client, &dials).await;
        });
    }
}

async fn forward_one(mut client: TcpStream, dials: &[Dial; 2]) -> Option<()> {
    client.set_nodelay(true).ok()?;
    // Every HTTP/2 connection begins with `PRI`.
    let mut first = [0; 3];
    while client.peek(&mut first).await.ok()? < first.len() {
        if client.peek(&mut first).await.ok()? == 0 {
            return None;
        }
        tokio::task::yield_now().await;
    }
    let dial = if first == *b"PRI" {
        &dials[0]
    } else {
        &dials[1]
    };
    // The server has limits for each source address.
    let IpAddr::V4(source) = client.peer_addr().ok()?.ip() else {
        return None;
    };
    let mut server = dial.clone().from(source.octets()).open().await.ok()?;
    let ended = copy_bidirectional(&mut client, &mut server).await;
    let _ = server.shutdown().await;
    // A server that refuses a long request responds and closes the connection while the client
    // still sends. Pass that response on.
    let _ = tokio::time::timeout(LAST_RESPONSE_TIMEOUT, copy(&mut server, &mut client)).await;
    ended.ok().map(drop)
}
