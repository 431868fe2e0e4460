//! Tenants of one server: each is an etcd of its own, chosen by the client's certificate or by the
//! host name to which it connects.

#[cfg(feature = "all")]
mod administrators;
#[cfg(feature = "all")]
mod admission;
#[cfg(feature = "all")]
mod audit_coverage;
#[cfg(feature = "all")]
mod audit_floods;
#[cfg(feature = "all")]
mod audit_records;
#[cfg(feature = "all")]
mod ca_commands;
#[cfg(feature = "all")]
mod client_cas;
#[cfg(feature = "all")]
mod command_line;
#[cfg(feature = "all")]
mod compaction;
#[cfg(feature = "all")]
mod fair_shares;
#[cfg(feature = "all")]
mod full;
#[cfg(feature = "all")]
mod hostnames;
#[cfg(feature = "all")]
mod idle;
mod isolation;
#[cfg(feature = "all")]
mod large_requests;
#[cfg(feature = "all")]
mod leases;
#[cfg(feature = "all")]
mod life_cycle;
pub(crate) mod limits;
#[cfg(feature = "all")]
pub(crate) mod login_floods;
#[cfg(feature = "all")]
mod long_keys;
#[cfg(feature = "all")]
mod long_responses;
#[cfg(feature = "all")]
mod metrics;
#[cfg(feature = "all")]
mod model;
#[cfg(feature = "all")]
mod optional_certificates;
pub(crate) mod owners;
#[cfg(feature = "all")]
mod reflection;
#[cfg(feature = "all")]
mod resources;
#[cfg(feature = "all")]
mod scale;
#[cfg(feature = "all")]
mod shared_cas;
#[cfg(feature = "all")]
mod shared_work;
#[cfg(feature = "all")]
mod slow_snapshots;
#[cfg(feature = "all")]
mod user_limits;

use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{MetadataChannel, Raw, register_ca, security::TlsServer, wire::get};
use holdfast_proto::admin::{self as pb, tenants_client::TenantsClient};
use tonic::Status;

/// Clients of the service for tenants.
fn tenants(raw: &Raw) -> TenantsClient<MetadataChannel> {
    TenantsClient::new(raw.carrier.clone())
}

/// A tenant with a CA of its own.
struct Owner {
    ca: TestCa,
}

impl Owner {
    fn new() -> Self {
        // All CAs have the same subject, as if they were made by the same tool.
        let ca = TestCa::new("client CA").unwrap();
        Self { ca }
    }

    fn client(&self, user: &str) -> Issued {
        self.ca.issue(&TestLeaf::client(user)).unwrap()
    }

    /// `Some` if the server does not know the CA. With TLS 1.3, clients learn it from their first
    /// request.
    async fn is_unknown(&self, server: &TlsServer<'_>) -> Option<()> {
        match server.try_raw(Some(&self.client("root"))).await {
            Ok(raw) => raw.range(get("k")).await.err().map(drop),
            Err(_) => Some(()),
        }
    }

    async fn raw(&self, server: &TlsServer<'_>, user: &str) -> Raw {
        server.raw(&self.client(user)).await
    }
}

fn create_request(name: &str, ca: &TestCa) -> pb::TenantCreateRequest {
    pb::TenantCreateRequest {
        name: name.to_owned(),
        client_ca_pem: ca.cert_pem().to_owned(),
        ..pb::TenantCreateRequest::default()
    }
}

async fn create_with(admin: &Raw, name: &str, ca: &TestCa) -> Result<pb::Tenant, Status> {
    tenants(admin)
        .tenant_create(create_request(name, ca))
        .await?;
    register_ca(admin, name, ca).await
}

/// Replaces the CAs of the caller's tenant. `prover` is a new CA, which proves its consent by
/// signing the tenant's challenge.
async fn set_cas(
    root: &Raw,
    cas: &[&TestCa],
    prover: Option<&TestCa>,
    accepts_platform_ca: bool,
) -> Result<(), Status> {
    let client_ca_pem: String = cas.iter().map(|ca| ca.cert_pem()).collect();
    let proof_pem = match prover {
        Some(ca) => ca
            .proof(
                &own(root).await.challenge,
                &client_ca_pem,
                accepts_platform_ca,
            )
            .unwrap(),
        None => String::new(),
    };
    let request = pb::TenantSetClientCasRequest {
        client_ca_pem,
        accepts_platform_ca,
        proof_pem,
        force: false,
    };
    tenants(root).tenant_set_client_cas(request).await.map(drop)
}

/// The description of the caller's own tenant.
async fn own(root: &Raw) -> pb::Tenant {
    let found = tenants(root)
        .tenant_get_own(pb::TenantGetOwnRequest::default())
        .await;
    found.unwrap().into_inner().tenant.unwrap()
}

/// The certificate of `root` of the tenant with this UID.
fn uri(tenant: &str) -> TestLeaf {
    TestLeaf::client_uri(&format!("spiffe://td/tenant/{tenant}/user/root"))
}

/// Whether a client with the certificate `shown` can connect and read.
async fn is_served(server: &TlsServer<'_>, shown: &Issued) -> bool {
    match server.try_raw(Some(shown)).await {
        Ok(raw) => raw.range(get("k")).await.is_ok(),
        Err(_) => false,
    }
}

/// Creates a tenant with a CA of its own.
async fn create(admin: &Raw, name: &str) -> Owner {
    let owner = Owner::new();
    let tenant = create_with(admin, name, &owner.ca).await.unwrap();
    assert_eq!(tenant.name, name);
    assert_eq!(tenant.client_ca_pem.trim(), owner.ca.cert_pem().trim());
    owner
}

async fn get_tenant(admin: &Raw, name: &str) -> Result<pb::Tenant, Status> {
    let request = pb::TenantListRequest {
        name: name.to_owned(),
        ..pb::TenantListRequest::default()
    };
    let found = tenants(admin).tenant_list(request).await?.into_inner();
    Ok(found.tenants.into_iter().next().unwrap())
}
