//! Sends rows to the target, as many in a request as fit.

use std::mem::take;

use holdfast_client::ErrorKind;
use holdfast_proto::admin::{ImportRow, ImportRowsRequest, ImportStatusResponse};
use prost::Message;

use super::side::ImportClient;
use crate::Failure;

/// Larger requests would delay the writes of other tenants.
pub(crate) const BATCH_BYTES: u64 = 512 << 10;
/// The server accepts 4,096, but applies a shorter request without a queue.
pub(crate) const BATCH_ROWS: usize = 999;

/// A revision, and the index of a row within that revision's transaction. The index `u32::MAX`
/// stands for the end of the transaction.
type Position = (i64, u32);

#[derive(Default)]
struct Batch {
    encoded: Vec<u8>,
    rows: usize,
}

/// Collects rows into requests. A transaction is split only if it does not fit into one request.
pub(crate) struct RowSender<'a> {
    target: &'a ImportClient<'a>,
    batch_bytes: usize,
    /// The position of the last row that the target has.
    sent: Position,
    /// Whole transactions, up to revision `through`.
    complete: Batch,
    through: i64,
    /// The rows of the next, incomplete transaction, up to `last`.
    current: Batch,
    last: Position,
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
            batch_bytes: BATCH_BYTES.min(status.request_bytes_max / 2) as usize,
            sent: (revision, u32::MAX),
            complete: Batch::default(),
            through: revision,
            current: Batch::default(),
            last: (revision, u32::MAX),
            has_ended: false,
        }
    }

    /// Whether the target has refused rows because another process finished the import.
    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Adds the next row.
    pub(super) async fn push(&mut self, row: &ImportRow) -> Result<(), Failure> {
        if row.revision != self.last.0 {
            self.complete(row.revision - 1).await?;
        }
        let encoded = row.encode_length_delimited_to_vec();
        // If this transaction alone fills a request, send the earlier ones and then its rows so
        // far.
        if !self.fits(&self.current, encoded.len(), 1) {
            self.flush().await?;
            let part = take(&mut self.current);
            self.send(part, 0, self.last).await?;
        }
        self.current.encoded.extend(encoded);
        self.current.rows += 1;
        self.last = (row.revision, row.sub);
        Ok(())
    }

    /// Notes that all rows up to `revision` were added.
    pub(crate) async fn complete(&mut self, revision: i64) -> Result<(), Failure> {
        if !self.fits(
            &self.complete,
            self.current.encoded.len(),
            self.current.rows,
        ) {
            self.flush().await?;
        }
        self.complete.encoded.append(&mut self.current.encoded);
        self.complete.rows += take(&mut self.current.rows);
        self.through = self.through.max(revision);
        Ok(())
    }

    /// Sends the complete transactions.
    pub(crate) async fn flush(&mut self) -> Result<(), Failure> {
        let end = (self.through, u32::MAX);
        if end > self.sent {
            let batch = take(&mut self.complete);
            self.send(batch, self.through, end).await?;
        }
        Ok(())
    }

    /// Whether `batch` can take that much more. An empty batch takes any amount.
    fn fits(&self, batch: &Batch, bytes: usize, rows: usize) -> bool {
        batch.rows == 0
            || (batch.encoded.len() + bytes <= self.batch_bytes && batch.rows + rows <= BATCH_ROWS)
    }

    /// Sends rows that end at `end`. `through` is the last revision that they complete, or 0.
    async fn send(&mut self, batch: Batch, through: i64, end: Position) -> Result<(), Failure> {
        let request = ImportRowsRequest {
            after_revision: self.sent.0,
            after_sub: self.sent.1,
            rows: batch.encoded.into(),
            through,
        };
        let request = &request;
        let send = |link: crate::connect::Link| async move {
            link.import().import_rows(request.clone()).await
        };
        match self.target.try_call(send).await? {
            Ok(_) => {}
            Err(status) if ErrorKind::of(&status) == ErrorKind::NotImporting => {
                self.has_ended = true
            }
            Err(status) => {
                let (refused, after) = (self.target.refused(&status), self.sent.0);
                return Err(refused.map_text(|text| {
                    format!("{text}, for the rows after revision {after}. If a limit of the target is the reason, raise it and run the same command again")
                }));
            }
        }
        self.sent = end;
        Ok(())
    }
}
