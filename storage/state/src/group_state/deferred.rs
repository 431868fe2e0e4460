//! Rows of a response that are read after their command was applied.
//!
//! A tenant's writes wait while a command is applied, and reading a row takes a hundred times as
//! long as finding its revision in the index. So a command reads only its first rows, and records
//! the revisions of the rest. The member that serves the client reads those *deferred* rows
//! afterwards. A pin keeps them from being pruned until then.

use crate::group_state::Tenants;
use crate::kv::read::Rows;
use crate::request::response::{CommandResponse, DeferredResponse, Refusal, StepResponse};
use crate::tenant_state::Tenant;
use holdfast_storage::Row;

impl Tenants {
    /// Reads the rows that a response of this tenant lacks. It may take long, and has yield points.
    ///
    /// # Errors
    /// [`Refusal::ResponseTooLarge`] beyond `max_bytes` bytes, or [`Refusal::ResponseLost`].
    pub fn complete(
        &self,
        tenant: &Tenant,
        deferred: &DeferredResponse,
        max_bytes: u64,
    ) -> Result<CommandResponse, Refusal> {
        let max_bytes = max_bytes.saturating_sub(deferred.bytes);
        let source = self.committed_within(tenant.id, max_bytes);
        let mut response = deferred.response.clone();
        let mut destinations = RowDestination::all_of(&mut response);
        for rows in &deferred.rows {
            let read = source.fetch(&rows.revisions).map_err(|error| match error {
                Refusal::ResponseTooLarge { .. } | Refusal::Damaged(_) => error,
                _ => Refusal::ResponseLost,
            })?;
            match destinations
                .get_mut(rows.step)
                .ok_or(Refusal::ResponseLost)?
            {
                RowDestination::One(row) => **row = read.into_iter().next(),
                RowDestination::Many(rows) => rows.extend(read),
            }
        }
        // In a received state, the same revisions may belong to other keys. Its store is installed
        // before the count changes.
        let _guard = self.applying.read();
        match tenant.index.replacements() == deferred.replacements {
            true => Ok(response),
            false => Err(Refusal::ResponseLost),
        }
    }
}

/// The field of a response that receives the rows of one step.
enum RowDestination<'a> {
    One(&'a mut Option<Row>),
    Many(&'a mut Vec<Row>),
}

impl<'a> RowDestination<'a> {
    fn all_of(response: &'a mut CommandResponse) -> Vec<RowDestination<'a>> {
        let mut destinations = Vec::new();
        match response {
            CommandResponse::Put(put) => destinations.push(RowDestination::One(&mut put.previous)),
            CommandResponse::Delete(delete) => {
                destinations.push(RowDestination::Many(&mut delete.previous))
            }
            CommandResponse::Txn(txn) => RowDestination::collect(&mut txn.steps, &mut destinations),
            _ => {}
        }
        destinations
    }

    fn collect(steps: &'a mut [StepResponse], destinations: &mut Vec<RowDestination<'a>>) {
        for step in steps {
            match step {
                StepResponse::Put(put) => destinations.push(RowDestination::One(&mut put.previous)),
                StepResponse::Delete(delete) => {
                    destinations.push(RowDestination::Many(&mut delete.previous))
                }
                StepResponse::Range(range) => {
                    destinations.push(RowDestination::Many(&mut range.rows))
                }
                StepResponse::Txn(txn) => RowDestination::collect(&mut txn.steps, destinations),
            }
        }
    }
}
