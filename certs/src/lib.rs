//! TLS for all listeners and clients of Holdfast: configurations, hot reload of certificates, CAs
//! and CRLs, the identity in a certificate, the automatic self-signed certificate, and the [`Ca`]
//! with which all programs create certificates.
//!
//! This is the only crate that names rustls; the provider is always aws-lc-rs. Other crates use
//! [`ServerTls`], [`accept`], [`ClientTls`], [`TlsConnector`], [`PeerTls`] and the stream types
//! [`ServerStream`] and [`ClientStream`].
//!
//! Client CAs come from two sources. *File CAs* are in the listener's CA files and belong to the
//! platform. *Owned CAs* ([`OwnedCas`]) are registered at run time, each for an *owner*: a tenant,
//! which this crate knows only as a number.
//!
//! # Invariants
//!
//! * **No session resumption.** A resumed session skips the verification of the client certificate,
//!   so one that was revoked in between would be accepted. There are no tickets, no session cache
//!   and no early data, on either side.
//! * **One constructor.** [`ServerTls`] builds every listener's configuration, that of [`PeerTls`]
//!   too. There is no second constructor that could forget the CRL (CVE-2026-59818).
//! * **One verification.** The handshake and the later re-check of a live connection
//!   ([`ServerTls::still_valid`]) run the same function on the same trust material.
//! * **The nearest owner decides.** A certificate has no more rights than the nearest owner of a CA
//!   on its path. A file CA counts only if its key has no owner and no owned CA issued it.
//! * **Invalid files change nothing.** A failed reload leaves the configuration in use unchanged.
//! * **Bounded input.** Files, chains, names and SAN lists have limits. Exceeding one is an error,
//!   never a panic.
//!
//! # What this crate must not know
//!
//! Which tenants, users and members exist (it only reads names in certificates), flags, gRPC,
//! metrics. It returns warnings, errors and numbers as values; the server logs them.

mod accept;
mod alerts;
mod anchors;
mod auto_tls;
mod ca;
mod ca_certificate;
mod ca_directory;
mod cipher_suites;
mod client;
mod connector;
mod consent;
mod crl;
mod crl_file;
mod dev_certificates;
mod diagnosis;
mod durable_file;
mod error;
mod host_name;
mod identity;
mod issue;
mod issue_time;
mod key_files;
mod key_material;
mod member;
mod member_key;
mod named_user;
mod owned_cas;
mod peer_certificates;
mod peer_connector;
mod peer_settings;
mod peer_tls;
mod pem_file;
mod provider;
mod rejection;
mod role;
mod serial;
mod server;
mod server_config;
mod settings;
mod source_file;
mod sources;
mod stream;
mod summary;
mod target;
mod trust;
mod verifier;
mod webpki_limits;

pub use accept::{HandshakeError, ServerStream, accept, accept_by_host};
pub use alerts::{AlertStream, Revoked};
pub use auto_tls::{SelfSigned, self_signed};
pub use ca::Ca;
pub use ca_certificate::{CaCertificate, CaError, certificate_pem};
pub use client::{ClientStream, ClientTls, ConnectError, connect};
pub use connector::{ClientIo, TlsConnector};
pub use consent::{Challenge, Consent, ProofError, ca_fingerprint};
pub use crl::CrlEntries;
pub use crl_file::UnverifiedCrl;
pub use dev_certificates::{DevCertificates, DevPeerCertificates};
pub use diagnosis::{Obstacle, diagnose, refuses_http1};
pub use durable_file::Access;
pub use error::{CertRejection, CertificateHolder, IssueError, TlsError, Warning, utc};
pub use identity::CertificateIdentity;
pub use issue::{Issued, LOOPBACK_HOSTS, LeafRequest};
pub use key_files::{
    BACKUP_KEY_FILE, ENCRYPTION_KEY_FILE, backup_key_in, key_in, new_key_line, require_for_data,
};
pub use key_material::{certificates_in, certified_key};
pub use member::{MemberClaim, MemberRefused};
pub use member_key::{ChannelBinding, MemberKey, MemberPublicKey, MemberStatement};
pub use named_user::{IdentityError, NameSource, NamedUser};
pub use owned_cas::{OwnedCas, SharedCa};
pub use peer_certificates::{EXPIRY_NOTICE, expiry_notice};
pub use peer_connector::PeerConnector;
pub use peer_settings::{PeerPolicy, PeerTlsSettings};
pub use peer_tls::PeerTls;
pub use serial::{CaKey, IssuerAndSerial, decimal_serial, is_surely_decimal, normalize_serial};
pub use server::{ReloadOutcome, ServerTls, TlsLoadReport};
pub use settings::{
    CRL_GRACE, ClientAuth, ClientTlsSettings, CrlExpiry, CrlUnknown, EkuPolicy, ServerTlsSettings,
    TlsVersion,
};
pub use stream::{MaybeTls, TcpOrUnix};
pub use summary::CertificateSummary;
pub use target::{Target, TargetError};
pub use trust::TrustDigests;
pub use webpki_limits::WebpkiLimit;

// The unit tests include the source of the test CA, because `holdfast-doubles` depends on another
// build of this crate, whose types differ.
#[cfg(test)]
extern crate self as holdfast_certs;
#[cfg(test)]
#[path = "../../tests/support/doubles/src/certs/ca.rs"]
#[expect(
    dead_code,
    unreachable_pub,
    reason = "the file belongs to another crate"
)]
mod test_ca;
