//! Decides the tenant and the user of a new connection, by the client's certificate and the host
//! name to which it connects.

use super::tenant_domain::tenant_label;
use holdfast_auth::{Caller, CertificateIds, IssuingCa};
use holdfast_certs::CertificateIdentity;
use holdfast_config::Profile;
use holdfast_login::ConnectionIdentity;
use holdfast_login::oidc::TenantSelection;
use holdfast_login::tenant_identity::certified_tenant;
use holdfast_node::Node;
use holdfast_runtime::shares::Account;
use holdfast_state::{Tenant, TenantUid};
use holdfast_storage::TenantId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

/// The tenant and the user of a connection.
pub(crate) struct ClientIdentity {
    pub(crate) tenant: Arc<Tenant>,
    /// The tenant's name when the client connected, by which it may have selected the tenant.
    pub(crate) tenant_name: Arc<str>,
    /// Whether a certificate of the platform's CA has named the tenant.
    pub(crate) is_by_platform_ca: bool,
    /// Whether the listener asks for certificates, and the client has presented none.
    pub(crate) omits_certificate: bool,
    /// Whether the tenant was selected only by its name in the host name, and not by its UID or a
    /// certificate.
    is_by_name: bool,
    user: CertifiedUser,
    /// What the certificate is called in accounts; `None` without one.
    certificate: Option<String>,
    pub(crate) certificate_ids: Option<CertificateIds>,
    /// Whether the certificate was revoked before the client connected. The connection is accepted
    /// so that the client learns the reason, but must not use up the limits of its user or tenant.
    was_revoked: bool,
}

/// What the certificate says about the user.
enum CertifiedUser {
    /// The certificate names this user of the tenant, or none.
    OfTenant(Option<Arc<str>>),
    /// Only the host name decided the tenant. The certificate, if there is one, names no user of
    /// that tenant.
    NeedsLogin,
}

impl ClientIdentity {
    /// The user `user` of the tenant `default`.
    pub(crate) fn fixed(node: &Node, user: Arc<str>) -> ClientIdentity {
        ClientIdentity {
            tenant: node.state.default_tenant.clone(),
            tenant_name: node.state.default_tenant.name(),
            is_by_platform_ca: false,
            omits_certificate: false,
            is_by_name: false,
            user: CertifiedUser::OfTenant(Some(user)),
            certificate: None,
            certificate_ids: None,
            was_revoked: false,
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
        let is_by_platform_ca = by_certificate.is_some()
            && certificate.is_some_and(|presented| presented.ca_owner.is_none());
        let account_name = certificate.map(|certificate| {
            let name = user.as_deref().or(certificate.common_name.as_deref());
            let fingerprint = || format!("{:.16}", certificate.fingerprint_sha256);
            name.map_or_else(fingerprint, str::to_owned)
        });
        let is_certified = by_certificate.is_some();
        let found = by_certificate
            .or(by_host)
            .unwrap_or_else(|| NamedTenant::with_current_name(node.state.default_tenant.clone()));
        // A certificate that names no tenant names a user of `default`: root there is not root of
        // the tenant to whose host name it connects.
        let user = match is_certified || found.tenant.id == TenantId::DEFAULT {
            true => CertifiedUser::OfTenant(user),
            false => CertifiedUser::NeedsLogin,
        };
        let depends_on_ca = is_certified && found.tenant.id != TenantId::DEFAULT;
        let ca = certificate
            .filter(|_| depends_on_ca)
            .map(issuing_ca)
            .transpose()?;
        let certificate_ids = certificate.map(|certificate| ids_of(certificate, &user, ca));
        let was_revoked = certificate_ids
            .as_ref()
            .is_some_and(|ids| found.tenant.auth().is_certificate_revoked(ids));
        Ok(ClientIdentity {
            tenant: found.tenant,
            tenant_name: found.name,
            is_by_platform_ca,
            omits_certificate: false,
            is_by_name: found.is_by_name,
            user,
            certificate: account_name,
            certificate_ids,
            was_revoked,
        })
    }

    /// A client that has connected to `host` without the certificate that the listener asks for.
    ///
    /// # Errors
    /// The connection must be rejected, because `host` is not the name of a tenant that permits
    /// this. That can have changed since the handshake began.
    pub(crate) fn without_certificate(
        node: &Node,
        host: Option<&str>,
    ) -> Result<ClientIdentity, String> {
        let client = ClientIdentity::find(node, None, host)?;
        if !has_optional_certificates(node, client.tenant.id) {
            return Err(format!(
                "tenant {:?} requires a certificate",
                client.tenant_name
            ));
        }
        Ok(ClientIdentity {
            omits_certificate: true,
            ..client
        })
    }

    /// Whether the tenant has revoked the certificate, now or when the client connected.
    pub(crate) fn is_revoked(&self) -> bool {
        let is_listed = |ids| self.tenant.auth().is_certificate_revoked(ids);
        self.was_revoked || self.certificate_ids.as_ref().is_some_and(is_listed)
    }

    /// Whether the client has a valid certificate of the tenant, and knows more than a host name.
    pub(crate) fn is_of_tenant(&self) -> bool {
        matches!(self.user, CertifiedUser::OfTenant(_)) && !self.was_revoked
    }

    /// The account of the connection until a token names a user. A client that has yet to log in is
    /// not in the tenant's account, so that it cannot use up the tenant's shares and limits.
    pub(crate) fn account(&self, node: &Node, address: Option<SocketAddr>) -> Arc<Account> {
        if self.was_revoked {
            return node
                .admission
                .accounts
                .of_client(None, Some("revoked"), address);
        }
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
        // A client that is no user counts for its tenant only while authentication is off.
        let tenant = (self.is_of_tenant() && !auth.is_enabled()).then_some(&*self.tenant);
        // A tenant can issue any number of certificates, so those without a user share one account
        // name.
        let is_issued_by_tenant =
            tenant.is_none() && self.is_of_tenant() && self.tenant.id != TenantId::DEFAULT;
        let issuer = is_issued_by_tenant.then(|| format!("of tenant {}", self.tenant_name));
        let name = issuer.as_deref().or(self.certificate.as_deref());
        node.admission.accounts.of_client(tenant, name, address)
    }

    /// Whether the client has shown a certificate that was not revoked.
    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.is_some() && !self.was_revoked
    }

    /// The authentication state of the connection.
    pub(crate) fn authentication(&self, node: &Node) -> ConnectionIdentity {
        let selection = TenantSelection::new(&node.state.tenants, &self.tenant, self.is_by_name);
        let identity = match &self.user {
            CertifiedUser::OfTenant(user) => {
                ConnectionIdentity::new(user.clone(), node.identity.profile == Profile::Etcd)
            }
            CertifiedUser::NeedsLogin => ConnectionIdentity::by_host_name(),
        };
        identity.with_selection(selection)
    }
}

/// Whether a tenant accepts clients without a certificate. The platform's own tenant never does.
pub(crate) fn has_optional_certificates(node: &Node, id: TenantId) -> bool {
    let registry = node.state.tenants.registry();
    let is_on = registry
        .get(id)
        .is_some_and(|it| it.optional_certificates.is_on());
    is_on && id != TenantId::DEFAULT
}

/// Whether `host` is the name of a tenant that accepts clients without a certificate.
pub(crate) fn is_certificate_optional(node: &Node, host: &str) -> bool {
    let named = named_by_host(node, Some(host)).ok().flatten();
    named.is_some_and(|named| has_optional_certificates(node, named.tenant.id))
}

fn issuing_ca(certificate: &CertificateIdentity) -> Result<IssuingCa, String> {
    if certificate.ca_owner.is_none() {
        return Ok(IssuingCa::Platform);
    }
    let hash = hex::decode(&certificate.ca_key_sha256).unwrap_or_default();
    let start = hash.first_chunk().ok_or("the key of its CA is unknown")?;
    Ok(IssuingCa::Tenant(*start))
}

fn ids_of(
    certificate: &CertificateIdentity,
    user: &CertifiedUser,
    ca: Option<IssuingCa>,
) -> CertificateIds {
    let chain = certificate
        .serials
        .iter()
        .map(|it| (&*it.hex, &it.issuer_sha256));
    let user = match user {
        CertifiedUser::OfTenant(name) => name.as_deref(),
        CertifiedUser::NeedsLogin => None,
    };
    let issued_at = certificate
        .issued_at
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    CertificateIds::new(chain, user, issued_at.as_secs(), ca)
}

/// The tenant that a certificate or a host name selects.
struct NamedTenant {
    tenant: Arc<Tenant>,
    /// The name by which it was found.
    name: Arc<str>,
    is_by_name: bool,
}

impl NamedTenant {
    /// A tenant that was not found by its name, with the name that it has now.
    fn with_current_name(tenant: Arc<Tenant>) -> NamedTenant {
        NamedTenant {
            name: tenant.name(),
            is_by_name: false,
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
    let (tenant_in_uri, user) = match named {
        Some(named) => (named.tenant, names_user.then(|| named.user.into())),
        None => (None, None),
    };
    let id = certified_tenant(
        &node.state.tenants.registry(),
        certificate.ca_owner,
        tenant_in_uri.as_deref(),
    )?;
    let found = id.map(|id| tenant(node, id)).transpose()?;
    Ok((found.map(NamedTenant::with_current_name), user))
}

/// The tenant whose host name is `host`, if it is one below `--tenant-domain`.
fn named_by_host(node: &Node, host: Option<&str>) -> Result<Option<NamedTenant>, String> {
    let (Some(domain), Some(host)) = (&node.config.tenant_domain, host) else {
        return Ok(None);
    };
    let Some(name) = tenant_label(host, domain) else {
        return Ok(None);
    };
    // A label in the form of a UID never means a name. Otherwise a tenant of that name would get
    // the clients of one that was deleted or has moved.
    if let Some(uid) = TenantUid::parse_any_case(name) {
        let id = node
            .state
            .tenants
            .registry()
            .with_uid(uid)
            .map(|(id, _)| id);
        let id =
            id.ok_or_else(|| format!("the client connects to {host}, but no tenant has this UID"))?;
        return Ok(Some(NamedTenant::with_current_name(tenant(node, id)?)));
    }
    let name = name.to_ascii_lowercase();
    let id = node.state.tenants.registry().named(&name).map(|(id, _)| id);
    let id = id
        .ok_or_else(|| format!("the client connects to {host}, but there is no tenant {name:?}"))?;
    Ok(Some(NamedTenant {
        tenant: tenant(node, id)?,
        name: name.into(),
        is_by_name: true,
    }))
}
