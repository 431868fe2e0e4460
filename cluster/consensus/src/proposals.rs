//! Pending proposals: which tickets wait for which entry.
//!
//! A proposal is either *parked* (it waits for a leader) or *in flight* (it is in this member's
//! log, or was forwarded to the leader).
//!
//! Each entry's context names its proposer: the member, the incarnation of its process, and a
//! sequence number. When a member applies an entry with its own context, it completes the waiting
//! tickets itself, so the leader need not send a result. Once an entry of a later term is applied,
//! the proposals of earlier terms that are still in flight can never be committed.

use crate::failure::Failure;
use crate::submission::Ticket;
use bytes::{BufMut, Bytes};
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::{BTreeMap, VecDeque};

/// Bytes of a context before a membership change's command.
pub(crate) const CONTEXT_BYTES: usize = 24;
/// Maximum bytes of commands that wait for a leader.
const PARKED_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes of commands that were forwarded to the leader and have no outcome yet.
const FORWARDED_BYTES_MAX: usize = 32 << 20;

/// The proposer of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) member: u64,
    pub(crate) incarnation: u64,
    pub(crate) sequence: u64,
}

impl Origin {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(CONTEXT_BYTES);
        out.put_u64_le(self.member);
        out.put_u64_le(self.incarnation);
        out.put_u64_le(self.sequence);
        out
    }

    /// The origin, and the bytes after it. Raft's own entries have none.
    pub(crate) fn decode(context: &Bytes) -> Option<(Origin, Bytes)> {
        let number = |at: usize| {
            let bytes = context.get(at..at + 8)?;
            Some(u64::from_le_bytes(<[u8; 8]>::try_from(bytes).ok()?))
        };
        let origin = Origin {
            member: number(0)?,
            incarnation: number(8)?,
            sequence: number(16)?,
        };
        Some((origin, context.slice(CONTEXT_BYTES..)))
    }
}

struct InFlightProposal {
    /// The only term in which the entry can be appended.
    term: u64,
    tickets: Vec<Ticket>,
    /// The tick at which it was submitted.
    since: u64,
    /// The tick at which the connection was lost over which it was sent.
    lost: Option<u64>,
    /// The member it was sent to, and its data; `None` if it is in this member's own log.
    forwarded: Option<(u64, Bytes)>,
}

impl InFlightProposal {
    fn forwarded_bytes(&self) -> usize {
        self.forwarded.as_ref().map_or(0, |(_, data)| data.len())
    }
}

/// A proposal that waits for a leader.
pub(crate) struct ParkedProposal {
    pub(crate) data: Bytes,
    pub(crate) tickets: Vec<Ticket>,
    /// The tick at which it was submitted.
    pub(crate) since: u64,
}

/// The pending proposals of this process.
pub(crate) struct Proposals {
    incarnation: u64,
    /// The last sequence number that was used.
    last: u64,
    /// The proposals in flight, by sequence number.
    waiting: BTreeMap<u64, InFlightProposal>,
    parked: VecDeque<ParkedProposal>,
    parked_bytes: usize,
    forwarded_bytes: usize,
    /// Whether some proposals must be given up if they get no outcome.
    has_lost_connection: bool,
}

impl Proposals {
    pub(crate) fn new(incarnation: u64) -> Proposals {
        Proposals {
            incarnation,
            last: 0,
            waiting: BTreeMap::new(),
            parked: VecDeque::new(),
            parked_bytes: 0,
            forwarded_bytes: 0,
            has_lost_connection: false,
        }
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The next sequence number.
    pub(crate) fn next_sequence(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Registers a proposal in this member's own log.
    pub(crate) fn add_local(&mut self, sequence: u64, term: u64, tickets: Vec<Ticket>, now: u64) {
        let waiting = InFlightProposal {
            term,
            tickets,
            since: now,
            lost: None,
            forwarded: None,
        };
        self.waiting.insert(sequence, waiting);
    }

    /// Whether this many more bytes may be forwarded to the leader.
    pub(crate) fn may_forward(&self, bytes: usize) -> bool {
        self.forwarded_bytes == 0 || self.forwarded_bytes + bytes <= FORWARDED_BYTES_MAX
    }

    /// Registers a proposal that was forwarded to `leader`.
    pub(crate) fn add_forwarded(
        &mut self,
        sequence: u64,
        term: u64,
        tickets: Vec<Ticket>,
        leader: u64,
        data: Bytes,
        now: u64,
    ) {
        self.forwarded_bytes += data.len();
        let waiting = InFlightProposal {
            term,
            tickets,
            since: now,
            lost: None,
            forwarded: Some((leader, data)),
        };
        self.waiting.insert(sequence, waiting);
    }

    /// Whether tickets of this process wait for an entry.
    pub(crate) fn is_awaited(&self, origin: Origin, member: u64) -> bool {
        let is_ours =
            origin.incarnation == self.incarnation || is_planted(Defect::IncarnationIgnored);
        origin.member == member && is_ours && self.waiting.contains_key(&origin.sequence)
    }

    /// Removes the tickets that wait for an applied entry; `None` if another process proposed it,
    /// or if it was given up.
    pub(crate) fn take_applied(&mut self, origin: Origin, member: u64) -> Option<Vec<Ticket>> {
        let is_ours =
            origin.incarnation == self.incarnation || is_planted(Defect::IncarnationIgnored);
        if origin.member != member || !is_ours {
            return None;
        }
        Some(self.remove(origin.sequence)?.tickets)
    }

    /// Called when an entry of `term` is applied, after which no proposal of an earlier term can be
    /// committed. Forwarded ones are parked for another attempt. Returns the tickets of those that
    /// fail.
    pub(crate) fn take_before_term(&mut self, term: u64) -> Vec<Ticket> {
        let taken: Vec<InFlightProposal> = self
            .waiting
            .extract_if(.., |_, waiting| waiting.term < term)
            .map(|(_, waiting)| waiting)
            .collect();
        let mut failed = Vec::new();
        for waiting in taken {
            self.forwarded_bytes -= waiting.forwarded_bytes();
            match waiting.forwarded {
                Some((_, data)) => {
                    if let Err((tickets, _)) = self.park(data, waiting.tickets, waiting.since) {
                        failed.extend(tickets);
                    }
                }
                None => failed.extend(waiting.tickets),
            }
        }
        failed
    }

    /// The connection to a member was lost, and perhaps the proposals sent to it. The next leader's
    /// first entry settles that. If there is none, [`Proposals::take_lost`] gives them up.
    pub(crate) fn mark_connection_lost(&mut self, member: u64, now: u64) {
        for waiting in self.waiting.values_mut() {
            if matches!(waiting.forwarded, Some((to, _)) if to == member) {
                self.has_lost_connection = true;
                waiting.lost.get_or_insert(now);
            }
        }
    }

    /// Removes the proposals whose connection was lost before `tick`.
    pub(crate) fn take_lost(&mut self, tick: u64) -> Vec<Ticket> {
        if !self.has_lost_connection {
            return Vec::new();
        }
        let tickets = self.take(|waiting| waiting.lost.is_some_and(|lost| lost < tick));
        self.has_lost_connection = self.waiting.values().any(|waiting| waiting.lost.is_some());
        tickets
    }

    /// Removes all proposals, including the parked ones.
    pub(crate) fn take_all(&mut self) -> Vec<Ticket> {
        let mut tickets = self.take(|_| true);
        self.parked_bytes = 0;
        tickets.extend(self.parked.drain(..).flat_map(|parked| parked.tickets));
        tickets
    }

    /// Removes the proposals in flight. Parked ones stay.
    pub(crate) fn take_in_flight(&mut self) -> Vec<Ticket> {
        self.take(|_| true)
    }

    /// Removes the proposals that were submitted before `tick`.
    pub(crate) fn take_before(&mut self, tick: u64) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        // A proposal that is parked again may be behind later ones, and then stays longer. Its
        // client has its own timeout, after which the proposal is not sent any more.
        while let Some((&sequence, waiting)) = self.waiting.first_key_value()
            && waiting.since < tick
        {
            tickets.extend(self.remove(sequence).into_iter().flat_map(|w| w.tickets));
        }
        while self
            .parked
            .front()
            .is_some_and(|parked| parked.since < tick)
        {
            tickets.extend(self.unpark().into_iter().flat_map(|parked| parked.tickets));
        }
        tickets
    }

    fn remove(&mut self, sequence: u64) -> Option<InFlightProposal> {
        let waiting = self.waiting.remove(&sequence)?;
        self.forwarded_bytes -= waiting.forwarded_bytes();
        Some(waiting)
    }

    fn take(&mut self, predicate: impl Fn(&InFlightProposal) -> bool) -> Vec<Ticket> {
        let taken: Vec<InFlightProposal> = self
            .waiting
            .extract_if(.., |_, waiting| predicate(waiting))
            .map(|(_, waiting)| waiting)
            .collect();
        self.forwarded_bytes -= taken
            .iter()
            .map(InFlightProposal::forwarded_bytes)
            .sum::<usize>();
        taken.into_iter().flat_map(|w| w.tickets).collect()
    }

    /// A leader refused a proposal, so it is certainly not in the log. It waits for the next
    /// leader.
    pub(crate) fn park_refused(
        &mut self,
        sequence: u64,
        by: u64,
        now: u64,
    ) -> Result<(), Vec<Ticket>> {
        let is_theirs = self
            .waiting
            .get(&sequence)
            .is_some_and(|waiting| matches!(waiting.forwarded, Some((to, _)) if to == by));
        if !is_theirs {
            return Ok(());
        }
        match self.remove(sequence) {
            Some(InFlightProposal {
                tickets,
                forwarded: Some((_, data)),
                ..
            }) => self
                .park(data, tickets, now)
                .map_err(|(tickets, _)| tickets),
            _ => Ok(()),
        }
    }

    /// Like [`Proposals::park_refused`], but the proposal fails.
    pub(crate) fn take_refused(&mut self, sequence: u64, by: u64) -> Vec<Ticket> {
        let is_theirs = self
            .waiting
            .get(&sequence)
            .is_some_and(|waiting| matches!(waiting.forwarded, Some((to, _)) if to == by));
        let taken = is_theirs.then(|| self.remove(sequence)).flatten();
        taken.into_iter().flat_map(|w| w.tickets).collect()
    }

    /// Keeps a proposal until there is a leader.
    pub(crate) fn park(
        &mut self,
        data: Bytes,
        tickets: Vec<Ticket>,
        now: u64,
    ) -> Result<(), (Vec<Ticket>, Failure)> {
        if self.parked_bytes > 0 && self.parked_bytes + data.len() > PARKED_BYTES_MAX {
            return Err((tickets, Failure::Overloaded));
        }
        self.parked_bytes += data.len();
        self.parked.push_back(ParkedProposal {
            data,
            tickets,
            since: now,
        });
        Ok(())
    }

    pub(crate) fn has_parked(&self) -> bool {
        !self.parked.is_empty()
    }

    pub(crate) fn unpark(&mut self) -> Option<ParkedProposal> {
        let parked = self.parked.pop_front()?;
        self.parked_bytes -= parked.data.len();
        Some(parked)
    }
}
