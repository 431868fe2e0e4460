//! TLS of the listeners, the tenant and user of a connection, and the upgrade of the profile.

pub(crate) mod barred_cas;
pub(crate) mod client_ca_expiry;
pub(crate) mod client_identity;
pub(crate) mod profile_upgrade;
pub(crate) mod tenant_domain;
pub(crate) mod tenants;
pub(crate) mod tls;
