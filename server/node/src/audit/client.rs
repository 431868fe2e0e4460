//! Audit records of clients that are refused before their first request.

use super::event::record;
use holdfast_audit::{Auditor, AuthMethod, Code, Outcome, Subject, Writer};
use holdfast_certs::CertificateIdentity;
use holdfast_state::DEFAULT_TENANT;
use std::net::SocketAddr;

/// RPC name of these records in audit rules.
pub(super) const CONNECT: &str = "Client/Connect";

/// Records a client whose certificate is valid, but names no user or tenant that the connection may
/// have.
pub fn client_refused(
    auditor: &Auditor,
    writer: &Writer,
    certificate: &CertificateIdentity,
    source: Option<SocketAddr>,
    reason: &str,
) {
    // The certificate's name is not that of a user, since it is unknown in which tenant.
    let subject = Subject {
        tenant: DEFAULT_TENANT,
        tenant_id: None,
        principal: None,
        auth: AuthMethod::None,
        source,
    };
    let uri = certificate.uri_sans.first();
    let name = uri.or(certificate.common_name.as_ref());
    let object = format!(
        "certificate {} of {:?}",
        certificate.fingerprint_sha256,
        name.map_or("", String::as_str)
    );
    let outcome = Outcome::Denied {
        code: Code::PermissionDenied,
        reason,
    };
    record((auditor, writer), &subject, CONNECT, &object, outcome);
}
