//! Sends rows to the target, as many in a request as fit.

use bytes::Bytes;
use holdfast_client::ErrorKind;
use holdfast_proto::admin::{ImportRow, ImportRowsRequest, ImportStatusResponse};
use holdfast_state::{ImportStep, RowSteps};
use holdfast_storage::Row;
use prost::Message;

use super::side::ImportClient;
use crate::Failure;

/// The rows of a request. `writer` gives the name or the number that a writer has in the target.
pub(crate) fn encode(rows: Vec<Row>, writer: impl Fn(u64) -> (String, u64)) -> Bytes {
    let mut encoded = Vec::new();
    for row in rows {
        let (writer_name, writer) = writer(row.writer);
        let row = ImportRow {
            revision: row.revision.main,
            sub: row.revision.sub,
            key: row.key,
            is_deletion: row.tombstone,
            value: row.value,
            create_revision: row.create_revision,
            version: row.version,
            lease: row.lease,
            writer_name,
            writer,
        };
        encoded.extend(row.encode_length_delimited_to_vec());
    }
    encoded.into()
}

/// Sends rows in the order of their revisions.
pub(crate) struct RowSender<'a> {
    target: &'a ImportClient<'a>,
    steps: RowSteps,
    has_ended: bool,
}

impl<'a> RowSender<'a> {
    /// Continues after `revision`, which the target has.
    pub(crate) fn new(
        target: &'a ImportClient<'a>,
        status: &ImportStatusResponse,
        revision: i64,
    ) -> RowSender<'a> {
        RowSender {
            target,
            steps: RowSteps::after(revision).for_requests(status.request_bytes_max, 0),
            has_ended: false,
        }
    }

    /// Whether the target has refused rows because another process finished the import.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Adds the next row.
    pub(super) async fn push(&mut self, row: Row) -> Result<(), Failure> {
        let step = self.steps.push(row);
        self.send(step).await
    }

    /// Sends all rows that were added, which are all up to `revision`.
    pub(crate) async fn complete(&mut self, revision: i64) -> Result<(), Failure> {
        let step = self.steps.finish(revision);
        self.send(step).await
    }

    async fn send(&mut self, step: Option<ImportStep>) -> Result<(), Failure> {
        let Some(ImportStep::Rows {
            after,
            rows,
            through,
            ..
        }) = step
        else {
            return Ok(());
        };
        let request = &ImportRowsRequest {
            after_revision: after.main,
            after_sub: after.sub,
            // The source's watch names no writers, so its snapshot's are left out, too.
            rows: encode(rows, |_| (String::new(), 0)),
            through,
        };
        let send = |link: crate::connect::Link| async move {
            link.import().import_rows(request.clone()).await
        };
        match self.target.try_call(send).await? {
            Ok(_) => {}
            Err(status) if ErrorKind::of(&status) == ErrorKind::NotImporting => {
                self.has_ended = true
            }
            Err(status) => {
                let (refused, after) = (self.target.refused(&status), after.main);
                return Err(refused.map_text(|text| {
                    format!("{text}, for the rows after revision {after}. If a limit of the target is the reason, raise it and run the same command again")
                }));
            }
        }
        Ok(())
    }
}
