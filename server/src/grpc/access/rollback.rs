//! The commit of a rollback that also replaces users, roles and issuers. The member checks and
//! audits them as in an apply. The command names the parts and the auth revision that it has seen.

use super::apply::{check_successor, record};
use super::change_records::{self, ChangeRecord};
use super::{AccessService, STATE_BYTES_PER_KEY};
use crate::calls::audit::CallAudit;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{background_failed, refuse};
use crate::calls::work::Work;
use crate::calls::writer::Writer;
use holdfast_auth::{AccessSpec, Caller, ROOT, bounds};
use holdfast_login::oidc::discovery_url;
use holdfast_node::admission::detached::detached;
use holdfast_proto::{Rpc, admin as pb};
use holdfast_shares::units;
use holdfast_state::{
    Answer, Command, ImportError, ImportStep, Refusal, Rollback, RollbackPhase, RollbackStep,
};
use std::sync::Arc;
use tonic::Status;

impl AccessService<'_> {
    pub(crate) async fn commit_rollback(
        &self,
        call: &Call<'_>,
        wire: pb::ImportCommitRequest,
        leases_max: u64,
    ) -> Result<Answer, Status> {
        self.connection.linearizable().await?;
        let staged = self.connection.tenant.serving.transfers().rollback;
        let step = RollbackStep::CommitWithAccess {
            id: wire.id,
            parts: wire.parts,
            leases_max,
            end: staged.end,
            auth_revision: wire.auth_revision,
        };
        call.entry().object("with users, roles and issuers");
        let command = call
            .authorize(Command::Import(ImportStep::Rollback(step)))
            .await?;
        let who = call.who()?.clone();
        // The size of the staged state is known only after it is read.
        let work = Work {
            keys: bounds::STATE_BYTES / STATE_BYTES_PER_KEY,
            bytes: bounds::STATE_BYTES / 2,
        };
        let read = |connection: Arc<Connection>, _| {
            let who = who.clone();
            move || {
                // A repeated call finds its rollback committed, perhaps only during the check.
                // The command then changes nothing, and gives the answer.
                if staged.phase != RollbackPhase::Staging || staged.id != wire.id {
                    return Ok(Vec::new());
                }
                match check(&connection, staged, wire.auth_revision, &who.caller) {
                    Err(_) if connection.tenant.serving.transfers().rollback != staged => {
                        Ok(Vec::new())
                    }
                    checked => Ok(checked?),
                }
            }
        };
        let (records, share) = self.reader.read_long(work, read).await?;
        call.account().spend(records.len() as u64 * units::REQUEST);
        let (connection, account) = (self.connection.clone(), call.account().clone());
        // A client must not be able to prevent the records by cancelling its call.
        let committed = detached(async move {
            let written = Writer::new(&connection)
                .write(&account, command)
                .await
                .map(|(answer, _)| answer);
            record(
                &connection,
                Rpc::ImportCommit,
                &who,
                &records,
                written.as_ref().err(),
            )
            .await;
            drop(share);
            written
        });
        committed.await.ok_or_else(background_failed)?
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
        discovery_url(&node.config.oidc, &issuer.url).map_err(|error| {
            let reason = format!("issuer {name:?}: {error}");
            refuse(ImportError::InvalidAccess(reason).into())
        })?;
    }
    let (next, _) = auth
        .replaced_by(&backup)
        .map_err(|error| refuse(Refusal::Auth(error)))?;
    check_successor(connection, &auth, &next, caller)?;
    // A user with unchanged roles may get another password, so all but root count as created.
    let (audit, mut after) = (CallAudit::new(connection), next.spec());
    let mut kept = AccessSpec::default();
    kept.users.extend(after.users.remove_entry(ROOT));
    let mut records = change_records::between(&auth.spec(), &kept, &audit);
    records.extend(change_records::between(
        &AccessSpec::default(),
        &after,
        &audit,
    ));
    Ok(records)
}
