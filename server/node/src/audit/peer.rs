//! Audit records of the peer port: new member keys, rejected peers, and changes of users, keys and
//! members that another member forwarded. Also tenants that have left or arrived.

use super::event;
use holdfast_audit::{Auditor, AuthMethod, Code, Outcome, Subject, Writer};
use holdfast_auth::Caller;
use holdfast_peer::RefusedPeer;
use holdfast_state::{DEFAULT_TENANT, Tenant};
use std::net::SocketAddr;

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
    /// Creates a writer of its own.
    pub fn new(auditor: &Auditor) -> PeerAudit {
        PeerAudit {
            writer: auditor.writer(),
            auditor: auditor.clone(),
        }
    }

    /// Records that the key of a member was learned.
    pub fn met(&self, member: u64, name: &str) {
        let object = format!("member {member:x}");
        self.record(
            INTRODUCE,
            (DEFAULT_TENANT, None),
            Some(name),
            None,
            &object,
            Outcome::Ok,
        );
    }

    /// Records a rejected peer.
    pub fn refused(&self, refused: &RefusedPeer<'_>) {
        let object = match refused.member {
            Some(member) => format!("member {member:x}"),
            None => "no member".to_owned(),
        };
        let reason = refused.reason;
        let outcome = match refused.is_denied {
            true => Outcome::Denied {
                code: Code::PermissionDenied,
                reason,
            },
            false => Outcome::Failed {
                code: Code::Unavailable,
                reason,
            },
        };
        let (who, source) = (refused.certificate, Some(refused.source));
        self.record(
            INTRODUCE,
            (DEFAULT_TENANT, None),
            who,
            source,
            &object,
            outcome,
        );
    }

    /// Records a change that another member forwarded, with the caller that this member reports.
    pub fn forwarded(&self, from: u64, tenant: &Tenant, caller: &Caller, change: &str) {
        let auth = tenant.auth();
        let user = match caller {
            Caller::User { id, .. } => auth.user_by_id(*id).map(|user| &*user.name),
            Caller::Oidc(caller) => Some(&*caller.name),
            _ => None,
        };
        let object = format!("{change}, sent by member {from:x}");
        let of = (&*tenant.name(), tenant.audit_id());
        self.record(FORWARD, of, user, None, &object, Outcome::Ok);
    }

    /// Records the end of a move, for the platform and for the tenant.
    pub fn moved(&self, tenant: &Tenant, what: &str) {
        self.record_for_both(MOVE, tenant, what);
    }

    /// Records a step of a quarantine or a repair, for the platform and for the tenant.
    pub fn repair(&self, tenant: &Tenant, what: &str) {
        self.record_for_both(REPAIR, tenant, what);
    }

    /// Records a step of the repair of this member's whole store or log.
    pub fn member_repair(&self, what: &str) {
        self.record(
            REPAIR,
            (DEFAULT_TENANT, None),
            None,
            None,
            what,
            Outcome::Ok,
        );
    }

    fn record_for_both(&self, rpc: &str, tenant: &Tenant, what: &str) {
        let name = tenant.name();
        let own = tenant.audit_id().map(|id| (&*name, Some(id)));
        for of in [(DEFAULT_TENANT, None)].into_iter().chain(own) {
            self.record(
                rpc,
                of,
                None,
                None,
                &format!("tenant {name} {what}"),
                Outcome::Ok,
            );
        }
    }

    fn record(
        &self,
        rpc: &str,
        (tenant, tenant_id): (&str, Option<u32>),
        principal: Option<&str>,
        source: Option<SocketAddr>,
        object: &str,
        outcome: Outcome<'_>,
    ) {
        let subject = Subject {
            tenant,
            tenant_id,
            principal,
            auth: match principal {
                Some(_) => AuthMethod::Certificate,
                None => AuthMethod::None,
            },
            source,
        };
        let log = (&self.auditor, &self.writer);
        event::record(log, &subject, rpc, object, outcome);
    }
}
