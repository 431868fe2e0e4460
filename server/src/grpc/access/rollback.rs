//! Commits a rollback that also replaces users, roles and issuers with those of the backup.
//!
//! The client has uploaded (*staged*) the backup in parts. The member checks and audits the
//! replacement like an `AccessApply`. The command names the parts and the auth revision that were
//! checked, so it fails if either has changed since.

use super::apply::check_next_state;
use super::change_records::{self, ChangeRecord};
use super::{AccessService, STATE_BYTES_PER_KEY};
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::refuse;
use crate::calls::work::ReadCost;
use holdfast_auth::{AccessSpec, Caller, ROOT, bounds};
use holdfast_proto::{Rpc, admin as pb};
use holdfast_state::{
    Command, CommandResponse, ImportError, ImportStep, Refusal, Rollback, RollbackPhase,
    RollbackStep,
};
use std::sync::Arc;
use tonic::Status;

impl AccessService<'_> {
    pub(crate) async fn commit_rollback(
        &self,
        call: &Call<'_>,
        wire: pb::ImportCommitRequest,
        leases_max: u64,
    ) -> Result<CommandResponse, Status> {
        self.connection.linearizable().await?;
        let staged = self.connection.tenant.serving.transfers().rollback;
        let step = RollbackStep::CommitWithAccess {
            id: wire.id,
            parts: wire.parts,
            leases_max,
            end: staged.end,
            auth_revision: wire.auth_revision,
        };
        call.audit().set_object("with users, roles and issuers");
        let command = call
            .authorize_change(Command::Import(ImportStep::Rollback(step)))
            .await?;
        let identity = call.identity()?.clone();
        // Reserve for the largest state, because the size of the staged one is known only after it
        // is read.
        let cost = ReadCost {
            keys: bounds::STATE_BYTES / STATE_BYTES_PER_KEY,
            bytes: bounds::STATE_BYTES / 2,
        };
        let read = |connection: Arc<Connection>, _| {
            let identity = identity.clone();
            move || {
                // A repeated call finds its rollback committed, perhaps only during the check. It
                // needs no records: the command then changes nothing, and only returns the result.
                if staged.phase != RollbackPhase::Staging || staged.id != wire.id {
                    return Ok(Vec::new());
                }
                match check(&connection, staged, wire.auth_revision, &identity.caller) {
                    Err(_) if connection.tenant.serving.transfers().rollback != staged => {
                        Ok(Vec::new())
                    }
                    checked => Ok(checked?),
                }
            }
        };
        let (records, _reservation) = self.reader.read_long(cost, read).await?;
        self.commit_recorded(call, Rpc::ImportCommit, command, records)
            .await
    }
}

/// Tries the replacement on a copy, and returns its audit records.
fn check(
    connection: &Connection,
    staged: Rollback,
    auth_revision: u64,
    caller: &Caller,
) -> Result<Vec<ChangeRecord>, Status> {
    let (node, tenant) = (connection.node(), &connection.tenant);
    let auth = tenant.auth().clone();
    if auth.revision() != auth_revision {
        return Err(refuse(ImportError::AccessChanged.into()));
    }
    let backup = staged
        .staged_access(tenant.id, node.state.tenants.store(), &[])
        .map_err(refuse)?;
    for (name, issuer) in backup.issuers() {
        connection.issuer_rules().check(issuer).map_err(|error| {
            let reason = format!("issuer {name:?}: {error}");
            refuse(ImportError::InvalidAccess(reason).into())
        })?;
    }
    let (next, _) = auth
        .replaced_by(&backup)
        .map_err(|error| refuse(Refusal::Auth(error)))?;
    check_next_state(connection, &auth, &next, caller)?;
    // Record all old items except root as deleted, and those of the backup as created. A mere
    // comparison would miss a user who keeps its roles, but gets another password.
    let mut after = next.spec();
    let mut kept = AccessSpec::default();
    kept.users.extend(after.users.remove_entry(ROOT));
    let mut records = change_records::between(&auth.spec(), &kept);
    records.extend(change_records::between(&AccessSpec::default(), &after));
    Ok(records)
}
