//! Changes of access and of tenants are recorded before they are proposed, so that no crash leaves
//! one without a record (`docs/operations/audit.md`, "Changes are recorded first").

use super::call::Call;
use super::connection::Connection;
use holdfast_api::grpc::status;
use holdfast_auth::{AuthChange, AuthState, Authorized, ROOT};
use holdfast_node::audit::AuditEntry;
use holdfast_state::{Command, TenantChange, TenantMode};
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;
use tonic::Status;

/// Records that wait for one sync. This many fit into a tenant's share of the space that an
/// audit sink reserves for administration.
const RECORDS_PER_SYNC: usize = 256;

impl Call<'_> {
    /// Authorizes a change, and waits until its begin record is on disk. The record's object must
    /// be set before.
    ///
    /// # Errors
    /// The request is denied, or the audit log is unavailable.
    pub(crate) async fn authorize_change(
        &self,
        command: Command,
    ) -> Result<Authorized<Command>, Status> {
        let connection = self.connection;
        let is_urgent = is_urgent(&command, &connection.tenant.auth());
        // A call that is not audited has no record to wait for.
        let Some(pending) = &self.audit().0 else {
            return self.authorize(command).await;
        };
        // The record below also satisfies a strict rule.
        pending.has_begin_record.store(true, Ordering::Relaxed);
        let command = self.authorize(command).await?;
        let recorded = write_begin_records(connection, std::slice::from_ref(self.audit()));
        let is_strict = pending
            .plan
            .is_strict(pending.record(&pending.details.lock()).keys);
        if !is_urgent || is_strict {
            return recorded.await.map(|()| command);
        }
        // An urgent change waits for its record only until the deadline, and then proceeds.
        let deadline = connection.node().config.audit.deadline;
        if !matches!(tokio::time::timeout(deadline, recorded).await, Ok(Ok(()))) {
            let user = self.identity()?.name.as_deref();
            let details = pending.details.lock();
            tracing::warn!(
                tenant = %connection.tenant.name(),
                user,
                rpc = self.rpc.short_name(),
                object = pending.record(&details).object,
                "revoking access although its audit record cannot be written"
            );
        }
        Ok(command)
    }
}

/// Whether a change proceeds even if the audit log fails, because it locks an intruder out or frees
/// a full disk.
fn is_urgent(command: &Command, auth: &AuthState) -> bool {
    match command {
        Command::Auth(
            AuthChange::Revoke(_)
            | AuthChange::UserDelete { .. }
            | AuthChange::UserRevokeRole { .. },
        )
        | Command::Tenant(
            TenantChange::Delete { .. }
            | TenantChange::SetMode {
                mode: TenantMode::Frozen,
                ..
            },
        ) => true,
        // The user `root` cannot be deleted, so only a new password revokes a leaked one.
        Command::Auth(AuthChange::UserChangePassword { name, .. }) => {
            name == ROOT && auth.user(ROOT).is_some_and(|root| root.password.is_some())
        }
        _ => false,
    }
}

/// Writes the begin records of a change, and waits until they are on disk.
///
/// # Errors
/// No sink accepted one of them in time.
pub(crate) async fn write_begin_records(
    connection: &Connection,
    entries: &[AuditEntry],
) -> Result<(), Status> {
    for batch in entries.chunks(RECORDS_PER_SYNC) {
        let mut responses = Vec::new();
        for pending in batch.iter().filter_map(|entry| entry.0.as_ref()) {
            let (responder, response) = oneshot::channel();
            let on_recorded = Box::new(move |result| {
                // The client may have disconnected.
                let _ = responder.send(result);
            });
            let (writer, details) = (&connection.worker.audit, pending.details.lock());
            writer.begin_change(&pending.plan, &pending.record(&details), on_recorded);
            responses.push(response);
        }
        for response in responses {
            if !matches!(response.await, Ok(Ok(()))) {
                return Err(status::audit_unavailable());
            }
        }
    }
    Ok(())
}
