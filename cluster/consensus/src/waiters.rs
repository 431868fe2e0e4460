//! Drops delayed commands whose client no longer waits.
//!
//! After a timeout, the client may have sent a newer write, which the delayed command would
//! overwrite. So the command is dropped if it is certainly not in the log: it was not sent yet, or
//! the leader has refused it.

use crate::failure::Failure;
use crate::machine::{Completed, StateMachine};
use crate::submission::Ticket;
use bytes::{Bytes, BytesMut};
use std::sync::Arc;

/// Tells whether a client waits for a command. By default this is always true.
#[derive(Clone, Default)]
pub(crate) struct Waiters(Option<Arc<dyn Fn(Ticket) -> bool + Send + Sync>>);

impl Waiters {
    pub(crate) fn new(wait: impl Fn(Ticket) -> bool + Send + Sync + 'static) -> Waiters {
        Waiters(Some(Arc::new(wait)))
    }

    /// Keeps the commands of an entry that clients wait for. The others are completed as failed.
    pub(crate) fn keep<M: StateMachine>(
        &self,
        data: Bytes,
        tickets: Vec<Ticket>,
        done: &mut Completed<M>,
    ) -> (Bytes, Vec<Ticket>) {
        let Some(wait) = &self.0 else {
            return (data, tickets);
        };
        let awaited: Vec<bool> = tickets.iter().map(|ticket| wait(*ticket)).collect();
        if awaited.iter().all(|is_awaited| *is_awaited) {
            return (data, tickets);
        }
        let lengths = M::command_lengths(&data);
        // An entry that cannot be split into its commands is kept whole.
        if lengths.len() != tickets.len() || lengths.iter().sum::<usize>() != data.len() {
            return (data, tickets);
        }
        let mut kept = BytesMut::with_capacity(data.len());
        let mut waiting = Vec::with_capacity(tickets.len());
        let mut rest = data;
        for ((ticket, length), is_awaited) in tickets.into_iter().zip(lengths).zip(awaited) {
            let command = rest.split_to(length);
            if is_awaited {
                kept.extend_from_slice(&command);
                waiting.push(ticket);
            } else {
                done.push((ticket, Err(Failure::GivenUp)));
            }
        }
        (kept.freeze(), waiting)
    }
}
