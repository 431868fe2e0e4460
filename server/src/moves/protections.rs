//! Describes the *protections* that this member's settings give to tenants: encryption, audit,
//! backups, trusted CAs and limits. A move compares those of source and target, so that a tenant
//! loses none unnoticed.

use crate::security::tls::ListenerTls;
use bytes::Bytes;
use holdfast_auth::{RevocationTarget, bounds};
use holdfast_config::Profile;
use holdfast_node::Node;
use holdfast_proto::fleet::Protections;
use holdfast_replica::moves::Departure;
use holdfast_state::{Tenant, TenantLimit};
use sha2::{Digest, Sha256};
use std::collections::HashMap;

pub(crate) fn protections(node: &Node, listener: Option<&ListenerTls>) -> Protections {
    let (config, tls) = (&node.config, &node.config.client_tls);
    let trust = listener
        .map(|it| it.tls.trust_digests())
        .unwrap_or_default();
    let hashes = |all: Vec<Vec<u8>>| all.into_iter().map(Bytes::from).collect();
    // An unreadable rules file gets a random hash, so that it equals no other.
    let rules = config
        .audit
        .rules_file
        .as_ref()
        .map(|path| match std::fs::read(path) {
            Ok(text) => Sha256::digest(text).to_vec(),
            Err(_) => rand::random::<[u8; 32]>().to_vec(),
        });

    let mut allowed_names = [&tls.allowed_cn[..], &tls.allowed_hostname].concat();
    allowed_names.sort_unstable();
    Protections {
        is_strict: node.identity.profile == Profile::Strict,
        encrypts_disk: node.encryption.is_some(),
        audits: !node.settings().audit_sinks.is_empty(),
        audit_rules: rules.unwrap_or_default().into(),
        backs_up: config.backup.is_some(),
        encrypts_backups: !config.backup_keys.is_empty(),
        syncs: !config.unsafe_no_fsync,
        oidc_origins: config
            .oidc
            .allowed_origins
            .iter()
            .map(|origin| origin.ascii_serialization())
            .collect(),

        client_cert_auth: tls.client_cert_auth,
        platform_ca_keys: hashes(trust.ca_keys),
        platform_crls: hashes(trust.crls_of_cas),
        other_crls: hashes(trust.other_crls),
        allowed_names,
        uri_trust_domain: config
            .client_cert_uri_trust_domain
            .clone()
            .unwrap_or_default(),
        tenant_domain: config.tenant_domain.clone().unwrap_or_default(),
        limits: limits(node),
        // The target adds these to its response.
        other_tenants: None,
    }
}

/// The protections that the target must match for `tenant`, and the revocations that the tenant
/// takes along.
///
/// Certificate revocation lists of the tenant's own CAs become revocations in its state, if they
/// fit. The target then needs neither those lists, nor the lists of other tenants' CAs.
pub(crate) fn departure(node: &Node, listener: Option<&ListenerTls>, tenant: &Tenant) -> Departure {
    let (mut protections, mut revocations) = (protections(node, listener), Vec::new());
    if let Some(listener) = listener.filter(|_| !protections.other_crls.is_empty()) {
        let (tenants, auth) = (&node.state.tenants, tenant.auth_copy());
        let free_entries = bounds::REVOKED_CERTIFICATES.saturating_sub(auth.revocations().len());
        let records = Vec::from_iter(
            tenants
                .registry()
                .iter()
                .map(|(id, record)| (id, record.clone())),
        );
        for (id, record) in records {
            for list in record
                .client_cas
                .iter()
                .flat_map(|ca| listener.tls.crls_signed_by(&ca.certificate))
            {
                // The list of another tenant's CA adds no revocation, and so is always dropped.
                let own = list.revoked.into_iter().filter(|_| id == tenant.id);
                let targets = own.map(|it| RevocationTarget::Certificate {
                    serial: it.hex.into(),
                    issuer: Some(it.issuer_sha256),
                });
                let missing = Vec::from_iter(targets.filter(|target| !auth.has_revoked(target)));
                if revocations.len() + missing.len() <= free_entries
                    && missing.iter().all(|it| it.check().is_ok())
                {
                    revocations.extend(missing);
                    protections
                        .other_crls
                        .retain(|digest| *digest != list.digest);
                }
            }
        }
    }
    Departure {
        protections,
        revocations,
    }
}

/// The limits that refuse requests. The target itself checks that data and leases fit.
fn limits(node: &Node) -> HashMap<String, u64> {
    use TenantLimit::{AutoCompactionSeconds, Bytes, TotalKeyBytes, UserQuotaBytes, Weight};
    let member_limits = [
        (
            "--max-request-bytes",
            Some(node.config.max_request_bytes as u64),
        ),
        ("--max-txn-ops", Some(node.config.max_txn_ops as u64)),
        (
            "--max-deleted-keys",
            node.settings().max_deleted_keys.map(u64::from),
        ),
        (UserQuotaBytes.name(), node.config.user_quota_bytes),
        (
            TotalKeyBytes.name(),
            node.settings().total_key_bytes.map(u64::from),
        ),
    ];
    let mut defaults = node.state.tenants.registry().default_limits().clone();
    defaults.retain(|limit, _| !matches!(limit, Bytes | Weight | AutoCompactionSeconds));
    let defaults = defaults
        .iter()
        .map(|(limit, max)| (limit.name(), Some(*max)));
    member_limits
        .into_iter()
        .chain(defaults)
        .filter_map(|(name, max)| Some((name.to_owned(), max?)))
        .collect()
}
