//! Rows of an answer that are read after their command was applied.
//!
//! A tenant's writes wait while a command is applied, and reading a row takes a hundred times as long as
//! finding its revision in the index. So a command reads only its first rows itself. The others are
//! read by whoever has the client, and are not pruned until then.

use crate::kv::read::Rows;
use crate::request::answer::{Answer, DeferredAnswer, Refusal, StepAnswer};
use crate::tenant::Tenant;
use crate::tenants::Tenants;
use holdfast_storage::Row;

impl Tenants {
    /// Reads the rows that an answer of this tenant lacks. It may take long, and has yield points.
    ///
    /// # Errors
    /// [`Refusal::AnswerTooLarge`] beyond `most` bytes, or [`Refusal::AnswerLost`].
    pub fn complete(
        &self,
        tenant: &Tenant,
        deferred: &DeferredAnswer,
        most: u64,
    ) -> Result<Answer, Refusal> {
        let most = most.saturating_sub(deferred.bytes);
        let source = self.committed_within(tenant.id, most);
        let mut answer = deferred.answer.clone();
        let mut places = Place::all_of(&mut answer);
        for rows in &deferred.rows {
            let read = source.fetch(&rows.revisions).map_err(|error| match error {
                Refusal::AnswerTooLarge { .. } | Refusal::Damaged(_) => error,
                _ => Refusal::AnswerLost,
            })?;
            match places.get_mut(rows.step).ok_or(Refusal::AnswerLost)? {
                Place::One(row) => **row = read.into_iter().next(),
                Place::Many(rows) => rows.extend(read),
            }
        }
        // In a received state, the same revisions may belong to other keys. Its store is installed
        // before the count changes.
        let _settled = self.applying.read();
        match tenant.index.replacements() == deferred.replacements {
            true => Ok(answer),
            false => Err(Refusal::AnswerLost),
        }
    }
}

/// Where the rows of a step belong.
enum Place<'a> {
    One(&'a mut Option<Row>),
    Many(&'a mut Vec<Row>),
}

impl<'a> Place<'a> {
    fn all_of(answer: &'a mut Answer) -> Vec<Place<'a>> {
        let mut places = Vec::new();
        match answer {
            Answer::Put(put) => places.push(Place::One(&mut put.previous)),
            Answer::Delete(delete) => places.push(Place::Many(&mut delete.previous)),
            Answer::Txn(txn) => Place::collect(&mut txn.steps, &mut places),
            _ => {}
        }
        places
    }

    fn collect(steps: &'a mut [StepAnswer], places: &mut Vec<Place<'a>>) {
        for step in steps {
            match step {
                StepAnswer::Put(put) => places.push(Place::One(&mut put.previous)),
                StepAnswer::Delete(delete) => places.push(Place::Many(&mut delete.previous)),
                StepAnswer::Range(range) => places.push(Place::Many(&mut range.rows)),
                StepAnswer::Txn(txn) => Place::collect(&mut txn.steps, places),
            }
        }
    }
}
