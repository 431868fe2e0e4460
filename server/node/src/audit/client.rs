//! Audit records of clients that are refused before their first request.

use super::event::record;
use holdfast_audit::{Auditor, AuthMethod, Outcome, Subject, Writer};
use holdfast_certs::CertificateIdentity;
use holdfast_proto::CODES;
use holdfast_state::DEFAULT_TENANT;
use std::net::SocketAddr;
use tonic::Code;

/// RPC name of these records in audit rules.
pub(super) const CONNECT: &str = "Client/Connect";

/// Records a client whose certificate is valid, but names a user or tenant that the connection
/// cannot be given.
pub fn record_refused_client(
    auditor: &Auditor,
    writer: &Writer,
    certificate: &CertificateIdentity,
    source: Option<SocketAddr>,
    reason: &str,
) {
    // The record has no principal: without a tenant, the certificate's name identifies no user.
    let subject = Subject {
        tenant: DEFAULT_TENANT,
        tenant_id: None,
        tenant_uid: None,
        principal: None,
        auth: AuthMethod::None,
        certificate: Some(&certificate.serial_hex),
        source,
        is_platform_call: false,
    };
    let uri = certificate.uri_sans.first();
    let name = uri.or(certificate.common_name.as_ref());
    let object = format!(
        "certificate {} of {:?}",
        certificate.fingerprint_sha256,
        name.map_or("", String::as_str)
    );
    let outcome = Outcome::Denied {
        code: CODES[Code::PermissionDenied as usize],
        reason,
    };
    record((auditor, writer), &subject, CONNECT, &object, outcome);
}
