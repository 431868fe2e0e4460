//! Audit records of the peer port: new member keys, rejected peers, and changes of users, keys and
//! members that another member forwarded. Also tenants that have left or arrived.

use super::event;
use holdfast_audit::{Auditor, AuthMethod, Outcome, Subject, Writer};
use holdfast_auth::Caller;
use holdfast_peer::RefusedPeer;
use holdfast_proto::CODES;
use holdfast_state::{DEFAULT_TENANT, Tenant};
use std::net::SocketAddr;
use tonic::Code;

/// RPC names of these records in audit rules.
pub(super) const PEER_RPCS: [&str; 4] = [INTRODUCE, FORWARD, MOVE, REPAIR];
const INTRODUCE: &str = "Peer/Introduce";
const FORWARD: &str = "Peer/Forward";
const MOVE: &str = "Peer/Move";
const REPAIR: &str = "Peer/Repair";

/// Writes audit records of the peer port.
pub struct PeerAudit {
    auditor: Auditor,
    writer: Writer,
}

impl PeerAudit {
    /// Creates the recorder, with an audit writer of its own.
    pub fn new(auditor: &Auditor) -> PeerAudit {
        PeerAudit {
            writer: auditor.writer(),
            auditor: auditor.clone(),
        }
    }

    /// Records that the key of a member was learned.
    pub fn record_new_key(&self, member: u64, name: &str) {
        let object = format!("member {member:x}");
        self.record(INTRODUCE, None, Some(name), None, &object, Outcome::Ok);
    }

    /// Records a rejected peer.
    pub fn record_refusal(&self, refused: &RefusedPeer<'_>) {
        let object = match refused.member {
            Some(member) => format!("member {member:x}"),
            None => "no member".to_owned(),
        };
        let reason = refused.reason;
        let outcome = match refused.is_denied {
            true => Outcome::Denied {
                code: CODES[Code::PermissionDenied as usize],
                reason,
            },
            false => Outcome::Failed {
                code: CODES[Code::Unavailable as usize],
                reason,
            },
        };
        let (principal, source) = (refused.certificate, Some(refused.source));
        self.record(INTRODUCE, None, principal, source, &object, outcome);
    }

    /// Records a change that the member `from` forwarded, with the caller that it named.
    pub fn record_forwarded(&self, from: u64, tenant: &Tenant, caller: &Caller, change: &str) {
        let auth = tenant.auth();
        let user = match caller.principal() {
            Caller::User { id, .. } => auth.user_by_id(*id).map(|user| &*user.name),
            Caller::Oidc(caller) => Some(&*caller.name),
            _ => None,
        };
        let object = format!("{change}, sent by member {from:x}");
        self.record(FORWARD, Some(tenant), user, None, &object, Outcome::Ok);
    }

    /// Records a step of a move, for the platform and for the tenant.
    pub fn record_move(&self, tenant: &Tenant, description: &str) {
        self.record_for_platform_and_tenant(MOVE, tenant, description);
    }

    /// Records a step of a quarantine or a repair, for the platform and for the tenant.
    pub fn record_repair(&self, tenant: &Tenant, description: &str) {
        self.record_for_platform_and_tenant(REPAIR, tenant, description);
    }

    /// Records a step of the repair of this member's whole store or log.
    pub fn record_member_repair(&self, description: &str) {
        self.record(REPAIR, None, None, None, description, Outcome::Ok);
    }

    fn record_for_platform_and_tenant(&self, rpc: &str, tenant: &Tenant, description: &str) {
        let name = tenant.name();
        // One record for the platform (`None`), and one for the tenant unless that is `default`.
        let tenant_reader = tenant.audit_id().map(|_| Some(tenant));
        for reader in [None].into_iter().chain(tenant_reader) {
            self.record(
                rpc,
                reader,
                None,
                None,
                &format!("tenant {name} {description}"),
                Outcome::Ok,
            );
        }
    }

    fn record(
        &self,
        rpc: &str,
        tenant: Option<&Tenant>,
        principal: Option<&str>,
        source: Option<SocketAddr>,
        object: &str,
        outcome: Outcome<'_>,
    ) {
        let name = tenant.map(Tenant::name);
        let subject = Subject {
            tenant: name.as_deref().unwrap_or(DEFAULT_TENANT),
            tenant_id: tenant.and_then(Tenant::audit_id),
            tenant_uid: tenant.and_then(Tenant::audit_uid),
            principal,
            auth: match principal {
                Some(_) => AuthMethod::Certificate,
                None => AuthMethod::None,
            },
            certificate: None,
            source,
            is_platform_call: false,
        };
        let log = (&self.auditor, &self.writer);
        event::record(log, &subject, rpc, object, outcome);
    }
}
