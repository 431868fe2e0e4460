//! Audit records of the calls on a connection.

use super::connection::Connection;
use holdfast_audit::{AuthMethod, Code, End, Outcome, Subject};
use holdfast_auth::KeyRange;
use holdfast_grpc_api::status::is_denial;
use holdfast_login::{How, Identified};
use holdfast_node::audit::{Entry, Plans, short_name};
use holdfast_node::raft::worker::Worker;
use holdfast_node::security::Security;
use holdfast_proto::Rpc;
use holdfast_state::Tenant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Status;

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

    /// Starts the audit record of a call. `who` is `None` if the client was not authenticated.
    pub(crate) fn audit_entry(&self, rpc: Rpc, who: Option<&Arc<Identified>>) -> Entry {
        let who = who.unwrap_or(self.connection.identity.unchecked());
        let auditor = &self.security.auditor;
        let generation = auditor.generation();
        let mut plans = self.connection.plans.lock();
        let same = plans
            .who
            .as_ref()
            .is_some_and(|known| Arc::ptr_eq(known, who));
        if plans.generation != generation || !same {
            *plans = Plans {
                generation,
                who: Some(who.clone()),
                known: Vec::new(),
            };
        }
        if let Some((_, plan)) = plans.known.iter().find(|(known, _)| *known == rpc) {
            return Entry::new(plan.clone());
        }
        let tenant = self.tenant.name();
        let subject = Subject {
            tenant: &tenant,
            tenant_id: self.tenant.audit_id(),
            principal: who.name.as_deref(),
            auth: match who.how {
                How::Nothing => AuthMethod::None,
                How::Certificate => AuthMethod::Certificate,
                How::Token => AuthMethod::Token,
                How::External => AuthMethod::External,
            },
            source: self.connection.client_address,
        };
        let plan = auditor.plan(&subject, &short_name(rpc));
        plans.known.push((rpc, plan.clone()));
        Entry::new(plan)
    }

    /// A range as the `object` of a record may show it.
    pub(crate) fn range_text(&self, keys: &KeyRange) -> String {
        let text = |key: &[u8]| self.security.auditor.key_text(self.tenant.audit_id(), key);
        let (key, end) = keys.to_pair();
        format!("[{}, {})", text(&key), text(&end))
    }

    /// Records a rejected request of a stream.
    pub(crate) fn record_refusal(&self, rpc: Rpc, who: &Arc<Identified>, status: &Status) {
        let entry = self.audit_entry(rpc, Some(who));
        self.record(&entry, Some(status), Duration::ZERO);
    }

    /// Records the end of a call.
    pub(crate) fn record(&self, entry: &Entry, error: Option<&Status>, took: Duration) {
        let Some(audited) = &entry.0 else { return };
        let facts = audited.facts.lock();
        let outcome = match error {
            None => Outcome::Ok,
            Some(status) => {
                let (code, reason) = (Code::from_number(status.code() as i32), status.message());
                if is_denial(status) {
                    Outcome::Denied { code, reason }
                } else {
                    Outcome::Failed { code, reason }
                }
            }
        };
        let end = End {
            outcome,
            revision: facts.revision,
            duration: took,
        };
        let (writer, record) = (&self.worker.audit, audited.record(&facts));
        if audited.is_administration() {
            writer.end_administration(&audited.plan, &record, &end);
        } else {
            writer.end(&audited.plan, &record, &end);
        }
    }

    /// Records that a call is about to be executed, and waits until the audit log has accepted the
    /// record.
    ///
    /// # Errors
    /// No sink accepted the record in time. The call must not be executed.
    pub(crate) async fn record_begin(&self, entry: &Entry) -> Result<(), ()> {
        let Some(audited) = &entry.0 else {
            return Ok(());
        };
        let (taken, answer) = oneshot::channel();
        {
            let facts = audited.facts.lock();
            self.worker.audit.begin(
                &audited.plan,
                &audited.record(&facts),
                Box::new(move |result| {
                    // The client may have disconnected.
                    let _ = taken.send(result);
                }),
            );
        }
        match answer.await {
            Ok(Ok(())) => {
                audited.begun.store(true, Ordering::Relaxed);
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
