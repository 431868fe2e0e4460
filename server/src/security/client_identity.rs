//! Decides the tenant and the user of a new connection, by the client's certificate and the host
//! name to which it connects.

use super::tenant_domain::tenant_label;
use holdfast_auth::Caller;
use holdfast_certs::CertificateIdentity;
use holdfast_config::Profile;
use holdfast_login::ConnectionIdentity;
use holdfast_login::tenant_identity::certified_tenant;
use holdfast_node::Node;
use holdfast_shares::Account;
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use std::net::SocketAddr;
use std::sync::Arc;

/// Whose connection it is.
pub(crate) struct ClientIdentity {
    pub(crate) tenant: Arc<Tenant>,
    /// The tenant's name at that time, which may have decided the tenant.
    pub(crate) tenant_name: Arc<str>,
    /// Whether a certificate of the platform's CA has named the tenant.
    pub(crate) is_by_platform_ca: bool,
    user: CertifiedUser,
    /// What the certificate is called in accounts; `None` without one.
    certificate: Option<String>,
}

/// What the certificate says about the user.
enum CertifiedUser {
    /// The certificate names this user of the tenant, or none.
    OfTenant(Option<Arc<str>>),
    /// Only the host name decided the tenant. The certificate, if there is one, names nobody there.
    NeedsLogin,
}

impl ClientIdentity {
    /// The user `user` of the tenant `default`.
    pub(crate) fn fixed(node: &Node, user: Arc<str>) -> ClientIdentity {
        ClientIdentity {
            tenant: node.state.default_tenant.clone(),
            tenant_name: node.state.default_tenant.name(),
            is_by_platform_ca: false,
            user: CertifiedUser::OfTenant(Some(user)),
            certificate: None,
        }
    }

    /// Decides the tenant and the user by the certificate and by `host`, the name to which the
    /// client connects. If neither names a tenant, it is `default`.
    ///
    /// # Errors
    /// The connection must be rejected, because something that it names does not exist, or because
    /// certificate and host name mean different tenants.
    pub(crate) fn find(
        node: &Node,
        certificate: Option<&CertificateIdentity>,
        host: Option<&str>,
    ) -> Result<ClientIdentity, String> {
        let (by_certificate, user) = match certificate {
            Some(certificate) => named_by_certificate(node, certificate)?,
            None => (None, None),
        };
        let by_host = named_by_host(node, host)?;
        if let (Some(certified), Some(host)) = (&by_certificate, &by_host)
            && certified.tenant.id != host.tenant.id
        {
            return Err(format!(
                "the client connects to the host name of tenant {:?}, but its certificate is of tenant {:?}",
                host.name, certified.name
            ));
        }
        let is_by_platform_ca =
            by_certificate.is_some() && certificate.is_some_and(|shown| shown.ca_owner.is_none());
        let certificate = certificate.map(|certificate| {
            let name = user.as_deref().or(certificate.common_name.as_deref());
            let fingerprint = || format!("{:.16}", certificate.fingerprint_sha256);
            name.map_or_else(fingerprint, str::to_owned)
        });
        let is_certified = by_certificate.is_some();
        let found = by_certificate
            .or(by_host)
            .unwrap_or_else(|| NamedTenant::now(node.state.default_tenant.clone()));
        // A certificate that names no tenant names a user of `default`: root there is not root of
        // the tenant to whose host name it connects.
        let user = match is_certified || found.tenant.id == TenantId::DEFAULT {
            true => CertifiedUser::OfTenant(user),
            false => CertifiedUser::NeedsLogin,
        };
        Ok(ClientIdentity {
            tenant: found.tenant,
            tenant_name: found.name,
            is_by_platform_ca,
            user,
            certificate,
        })
    }

    /// Whether the client's certificate is of the tenant. Otherwise it only knows a host name.
    pub(crate) fn is_of_tenant(&self) -> bool {
        matches!(self.user, CertifiedUser::OfTenant(_))
    }

    /// The account of the connection until a token names a user. A client that has yet to log in is
    /// not in the tenant's account, so that it cannot use up the tenant's shares and limits.
    pub(crate) fn account(&self, node: &Node, address: Option<SocketAddr>) -> Arc<Account> {
        let auth = self.tenant.auth().clone();
        if auth.is_enabled()
            && let CertifiedUser::OfTenant(Some(name)) = &self.user
            && let Some(user) = auth.user(name)
        {
            let caller = Caller::User {
                id: user.id,
                token: None,
            };
            return node
                .admission
                .accounts
                .of_user(&self.tenant, name.clone(), &caller);
        }
        let tenant = (self.is_of_tenant() && !auth.is_enabled()).then_some(&*self.tenant);
        // A tenant can issue any number of certificates, so they count together.
        let is_issued =
            tenant.is_none() && self.is_of_tenant() && self.tenant.id != TenantId::DEFAULT;
        let issuer = is_issued.then(|| format!("of tenant {}", self.tenant_name));
        let name = issuer.as_deref().or(self.certificate.as_deref());
        node.admission.accounts.of_client(tenant, name, address)
    }

    /// Whether the client has shown a certificate.
    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// The authentication state of the connection.
    pub(crate) fn authentication(&self, profile: Profile) -> ConnectionIdentity {
        match &self.user {
            CertifiedUser::OfTenant(user) => {
                ConnectionIdentity::new(user.clone(), profile == Profile::Etcd)
            }
            CertifiedUser::NeedsLogin => ConnectionIdentity::by_host_name(),
        }
    }
}

struct NamedTenant {
    tenant: Arc<Tenant>,
    /// The name by which it was found.
    name: Arc<str>,
}

impl NamedTenant {
    /// A tenant that was found by something else than its name.
    fn now(tenant: Arc<Tenant>) -> NamedTenant {
        NamedTenant {
            name: tenant.name(),
            tenant,
        }
    }
}

fn tenant(node: &Node, id: TenantId) -> Result<Arc<Tenant>, String> {
    let tenant = node.state.tenants.get(id);
    tenant.ok_or_else(|| "its tenant was removed".to_owned())
}

/// The tenant that a certificate names, if any, and its user. Without a tenant, it is a user of
/// `default`.
fn named_by_certificate(
    node: &Node,
    certificate: &CertificateIdentity,
) -> Result<(Option<NamedTenant>, Option<Arc<str>>), String> {
    // As in etcd, a certificate names a user only with `--client-cert-auth`. Otherwise it only
    // permits the connection, and a token names the user.
    let names_user = node.config.client_tls.client_cert_auth;
    let trust_domain = node.config.client_cert_uri_trust_domain.as_deref();
    let named = match certificate.named_user(trust_domain) {
        Ok(named) => named,
        Err(error) if names_user => return Err(error.to_string()),
        Err(_) => None,
    };
    let (in_uri, user) = match named {
        Some(named) => (named.tenant, names_user.then(|| named.user.into())),
        None => (None, None),
    };
    let id = certified_tenant(
        &node.state.tenants.registry(),
        certificate.ca_owner,
        in_uri.as_deref(),
    )?;
    let found = id.map(|id| tenant(node, id)).transpose()?;
    Ok((found.map(NamedTenant::now), user))
}

/// The tenant whose host name is `host`, if it is one below `--tenant-domain`.
fn named_by_host(node: &Node, host: Option<&str>) -> Result<Option<NamedTenant>, String> {
    let (Some(domain), Some(host)) = (&node.config.tenant_domain, host) else {
        return Ok(None);
    };
    let Some(name) = tenant_label(host, domain) else {
        return Ok(None);
    };
    let name = name.to_ascii_lowercase();
    let id = node.state.tenants.registry().named(&name).map(|(id, _)| id);
    let id = id
        .ok_or_else(|| format!("the client connects to {host}, but there is no tenant {name:?}"))?;
    Ok(Some(NamedTenant {
        tenant: tenant(node, id)?,
        name: name.into(),
    }))
}
