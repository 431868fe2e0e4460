//! Audit records of the calls on a connection.

use super::connection::Connection;
use holdfast_api::grpc::status::is_denial;
use holdfast_audit::{AuthMethod, End, Outcome, Subject};
use holdfast_auth::{KeyRange, Policy};
use holdfast_login::{AuthenticatedBy, Identified};
use holdfast_node::audit::{AuditEntry, AuditPlanCache};
use holdfast_node::raft::worker::Worker;
use holdfast_node::security::Security;
use holdfast_proto::{CODES, Rpc};
use holdfast_state::Tenant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

/// Formats a key range for the `object` of a record.
pub(crate) fn range_text(keys: &KeyRange) -> String {
    let (key, end) = keys.to_pair();
    format!("[{}, {})", key.escape_ascii(), end.escape_ascii())
}

/// Writes the audit records of a connection.
pub(crate) struct CallAudit<'a> {
    connection: &'a Connection,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    security: &'a Security,
}

impl<'a> CallAudit<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        CallAudit {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            security: &connection.node().security,
        }
    }

    /// Starts the audit record of a call. `identity` is `None` if the client was not authenticated.
    pub(crate) fn audit_entry(&self, rpc: Rpc, identity: Option<&Arc<Identified>>) -> AuditEntry {
        let identity = identity.unwrap_or(self.connection.identity.unchecked());
        let auditor = &self.security.auditor;
        // A *plan* has the audit rules that apply to one caller and RPC. The connection caches
        // plans until its caller changes, or until new rules change the generation.
        let generation = auditor.generation();
        let mut audit_plans = self.connection.audit_plans.lock();
        let is_same_caller = audit_plans
            .identity
            .as_ref()
            .is_some_and(|cached| Arc::ptr_eq(cached, identity));
        if audit_plans.generation != generation || !is_same_caller {
            *audit_plans = AuditPlanCache {
                generation,
                identity: Some(identity.clone()),
                by_rpc: Vec::new(),
            };
        }
        if let Some((_, plan)) = audit_plans.by_rpc.iter().find(|(cached, _)| *cached == rpc) {
            return AuditEntry::new(plan.clone());
        }
        let tenant = self.tenant.name();
        let subject = Subject {
            tenant: &tenant,
            tenant_id: self.tenant.audit_id(),
            tenant_uid: self.tenant.audit_uid(),
            principal: identity.name.as_deref(),
            auth: match identity.authenticated_by {
                AuthenticatedBy::Nothing => AuthMethod::None,
                AuthenticatedBy::Certificate => AuthMethod::Certificate,
                AuthenticatedBy::Token => AuthMethod::Token,
                AuthenticatedBy::External => AuthMethod::External,
            },
            certificate: self
                .connection
                .certificate
                .as_ref()
                .map(|it| &*it.serial_hex),
            source: self.connection.client_address,
            is_platform_call: rpc.row().policy == Policy::PlatformAdmin,
        };
        let plan = auditor.plan(&subject, rpc.short_name());
        audit_plans.by_rpc.push((rpc, plan.clone()));
        AuditEntry::new(plan)
    }

    /// Records a rejected request of a stream.
    pub(crate) fn record_refusal(&self, rpc: Rpc, identity: &Arc<Identified>, status: &Status) {
        let entry = self.audit_entry(rpc, Some(identity));
        self.record(&entry, Some(status), Duration::ZERO);
    }

    /// Records that a call begins to wait for other clients: see
    /// `holdfast_audit::Writer::begin_waiting`.
    pub(crate) fn record_waiting(&self, entry: &AuditEntry) {
        if let Some(pending) = &entry.0 {
            self.worker
                .audit
                .begin_waiting(&pending.plan, &pending.record(&pending.details.lock()));
        }
    }

    /// Records the end of a call.
    pub(crate) fn record(&self, entry: &AuditEntry, error: Option<&Status>, took: Duration) {
        let Some(pending) = &entry.0 else { return };
        let details = pending.details.lock();
        let outcome = match error {
            None => Outcome::Ok,
            Some(status) => {
                let (code, reason) = (
                    CODES[status.code() as usize % CODES.len()],
                    status.message(),
                );
                if is_denial(status) {
                    Outcome::Denied { code, reason }
                } else {
                    Outcome::Failed { code, reason }
                }
            }
        };
        let end = End {
            outcome,
            revision: details.revision,
            duration: took,
        };
        let (writer, record) = (&self.worker.audit, pending.record(&details));
        if pending.is_administration() {
            writer.end_administration(&pending.plan, &record, &end);
        } else {
            writer.end(&pending.plan, &record, &end);
        }
    }

    /// Records that a call is about to be executed, and waits until the audit log has accepted the
    /// record.
    ///
    /// # Errors
    /// No sink accepted the record in time. The call must not be executed.
    pub(crate) async fn record_begin(&self, entry: &AuditEntry) -> Result<(), ()> {
        let Some(pending) = &entry.0 else {
            return Ok(());
        };
        let (responder, response) = oneshot::channel();
        {
            let details = pending.details.lock();
            self.worker.audit.begin(
                &pending.plan,
                &pending.record(&details),
                Box::new(move |result| {
                    // The client may have disconnected.
                    let _ = responder.send(result);
                }),
            );
        }
        match response.await {
            Ok(Ok(())) => {
                pending.has_begin_record.store(true, Ordering::Relaxed);
                Ok(())
            }
            Ok(Err(reason)) => {
                tracing::warn!(%reason, "rejected a request: cannot write its audit record");
                Err(())
            }
            Err(_) => Err(()),
        }
    }
}
