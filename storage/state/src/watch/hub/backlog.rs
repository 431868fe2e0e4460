//! What waits for one tenant or shard, in the order of the inbox.

use crate::watch::inbox::{BACKLOG_BYTES_MAX, BACKLOG_MAX, RIGHTS_MAX};
use crate::watch::{AuthNotice, Message, Rights, StreamId, Transaction};
use std::collections::VecDeque;
use std::sync::Arc;

/// Bytes of transactions that a backlog may have, however long the others are.
const OWN_BYTES: usize = 256 << 10;

/// How far the events of a tenant have come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    /// Everything up to here was fanned out.
    pub(super) fanned_out: i64,
    /// The highest revision that catch-up may read: the one published before the inbox was taken.
    /// Everything that ends watches up to there has been handled. So no watch gets events from the
    /// store that came after the end of its permission.
    pub(super) readable: i64,
}

#[derive(Clone)]
pub(super) enum Work {
    /// A transaction, and its size in bytes.
    Applied(Arc<Transaction>, usize),
    Auth(Arc<AuthNotice>),
    /// Only the store has the events up to this revision that were not fanned out yet.
    Gap(i64),
    /// A message about one stream.
    OfStream(StreamId, Box<Message>),
    /// One catch-up round, and answers to progress requests.
    Upkeep,
    /// The periodic progress notifications.
    Tick,
}

/// It has the same limits as the inbox, with the same effects for the shard's own watches.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each with the position that is reached when everything before it is done.
    queue: VecDeque<(Position, Work)>,
    transactions: usize,
    bytes: usize,
    rights: usize,
    has_upkeep: bool,
    has_tick: bool,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// `of_others` are the bytes in all other backlogs.
    pub(super) fn push(&mut self, position: Position, work: Work, of_others: usize) {
        match &work {
            Work::Applied(_, bytes) => {
                let most = BACKLOG_BYTES_MAX.saturating_sub(of_others) / 2;
                if self.transactions > BACKLOG_MAX || self.bytes > most.max(OWN_BYTES) {
                    self.drop_transactions(position.fanned_out);
                }
                self.transactions += 1;
                self.bytes += bytes;
            }
            Work::Auth(notice) => self.rights += notice.weight(),
            Work::Upkeep if self.has_upkeep => return,
            Work::Upkeep => self.has_upkeep = true,
            Work::Tick if self.has_tick => return,
            Work::Tick => self.has_tick = true,
            Work::Gap(_) | Work::OfStream(..) => {}
        }
        self.queue.push_back((position, work));
        if self.rights > RIGHTS_MAX {
            self.forget_rights();
        }
    }

    pub(super) fn pop(&mut self) -> Option<(Position, Work)> {
        let (position, work) = self.queue.pop_front()?;
        match &work {
            Work::Applied(_, bytes) => {
                self.transactions -= 1;
                self.bytes -= bytes;
            }
            Work::Auth(notice) => self.rights -= notice.weight(),
            Work::Upkeep => self.has_upkeep = false,
            Work::Tick => self.has_tick = false,
            Work::Gap(_) | Work::OfStream(..) => {}
        }
        Some((position, work))
    }

    /// The gap comes first, because later positions are beyond the dropped transactions.
    fn drop_transactions(&mut self, mut through: i64) {
        let first = self.queue.front().map(|(position, _)| *position);
        self.queue.retain(|(_, work)| {
            if let Work::Gap(revision) = work {
                through = through.max(*revision);
            }
            !matches!(work, Work::Applied(..) | Work::Gap(_))
        });
        let gap = (first.unwrap_or_default(), Work::Gap(through));
        self.queue.push_front(gap);
        (self.transactions, self.bytes) = (0, 0);
    }

    /// Keeps only the first notice, which then ends all watches that exist at its position.
    fn forget_rights(&mut self) {
        let mut is_first = true;
        self.queue.retain_mut(|(_, work)| {
            let Work::Auth(notice) = work else {
                return true;
            };
            *notice = Arc::new(AuthNotice {
                rights: Rights::Unknown,
                ..**notice
            });
            self.rights = notice.weight();
            std::mem::take(&mut is_first)
        });
    }
}
