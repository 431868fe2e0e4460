//! The hub's queue of work for one tenant, or for one shard (the watches of one account).
//!
//! The queue keeps the order of the inbox, and is bounded, so that a slow shard cannot use up the
//! memory. On overflow, its transactions are replaced by one [`Work::Gap`], and the watches read
//! those events from the store. Changes of permissions cannot be read again, so too many of them
//! end the watches.

use crate::watch::inbox::{AUTH_ITEMS_MAX, BACKLOG_BYTES_MAX, BACKLOG_MAX};
use crate::watch::{AuthNotice, Message, PermissionChange, StreamId, Transaction};
use std::collections::VecDeque;
use std::sync::Arc;

/// A backlog may use half of what the other backlogs leave of [`BACKLOG_BYTES_MAX`], and at least
/// this many bytes. For example, if the others hold 24 of 64 MiB, it may hold 20 MiB.
const GUARANTEED_BYTES: usize = 256 << 10;

/// How far the events of a tenant have come.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct EventPosition {
    /// All events up to this revision were delivered to the watches that are up to date.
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
    /// One catch-up round, and responses to progress requests.
    Upkeep,
    /// The periodic progress notifications.
    Tick,
}

/// A bounded queue of work. An overflow affects only the watches that this backlog feeds.
#[derive(Default)]
pub(super) struct Backlog {
    /// Each with the position that is reached when everything before it is done.
    queue: VecDeque<(EventPosition, Work)>,
    transactions: usize,
    bytes: usize,
    /// The size of the queued changes of permissions, counted in users and roles.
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

    /// Queues work, and enforces the limits. `other_backlog_bytes` is the size of all other
    /// backlogs.
    pub(super) fn push(&mut self, position: EventPosition, work: Work, other_backlog_bytes: usize) {
        match &work {
            Work::Applied(_, bytes) => {
                let max_bytes = BACKLOG_BYTES_MAX.saturating_sub(other_backlog_bytes) / 2;
                if self.transactions > BACKLOG_MAX || self.bytes > max_bytes.max(GUARANTEED_BYTES) {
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
        if self.rights > AUTH_ITEMS_MAX {
            self.collapse_auth_notices();
        }
    }

    pub(super) fn pop(&mut self) -> Option<(EventPosition, Work)> {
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

    /// Replaces all queued transactions by one gap up to `through`. The gap goes to the front,
    /// because the positions of the remaining work are beyond the dropped transactions.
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
    fn collapse_auth_notices(&mut self) {
        let mut is_first = true;
        self.queue.retain_mut(|(_, work)| {
            let Work::Auth(notice) = work else {
                return true;
            };
            *notice = Arc::new(AuthNotice {
                rights: PermissionChange::Unknown,
                ..**notice
            });
            self.rights = notice.weight();
            std::mem::take(&mut is_first)
        });
    }
}
