//! Linearizable reads: one round of ReadIndex serves all reads that wait when it begins.
//!
//! Rounds overlap, so that a read waits for one round trip only. It never joins an earlier round,
//! because a write may have been acknowledged since that began.
//!
//! A round's context is never reused. Raft silently ignores a context that it has already, and a
//! late response to an earlier round must not count for this one. If a round is overdue, or has
//! lost its leader or its term, a new one begins with a new context. This is correct for the reads:
//! they only see a later state. An overdue round stays valid, because its response may only be
//! slow. Otherwise no read would complete while all round trips exceed the deadline.

use crate::submission::Ticket;
use bytes::BufMut;
use holdfast_storage::planted::{Defect, is_planted};
use std::collections::VecDeque;

/// Rounds in flight. Beyond it, reads wait for a response, or until all rounds are overdue.
const ROUNDS_MAX: usize = 8;

struct ReadIndexRound {
    context: Vec<u8>,
    /// Empty if the round only repeats overdue ones.
    tickets: Vec<Ticket>,
    /// The tick at which it began.
    since: u64,
    /// The tick at which its oldest read was submitted.
    oldest: u64,
    term: u64,
    leader: u64,
}

/// Reads that are answered once `index` is applied.
struct ConfirmedReads {
    index: u64,
    /// The tick at which the oldest of them was submitted.
    oldest: u64,
    tickets: Vec<Ticket>,
}

pub(crate) struct Reads {
    member: u64,
    incarnation: u64,
    /// The number of rounds so far, which makes each context unique.
    rounds: u64,
    /// The reads that are in no round yet.
    waiting: Vec<Ticket>,
    /// The tick at which the oldest read in `waiting` was submitted; `u64::MAX` if there is none.
    oldest: u64,
    /// The oldest first.
    in_flight: VecDeque<ReadIndexRound>,
    /// Reads that wait for entries to be applied, in order.
    confirmed: VecDeque<ConfirmedReads>,
}

impl Reads {
    pub(crate) fn new(member: u64, incarnation: u64) -> Reads {
        Reads {
            member,
            incarnation,
            rounds: 0,
            waiting: Vec::new(),
            oldest: u64::MAX,
            in_flight: VecDeque::new(),
            confirmed: VecDeque::new(),
        }
    }

    pub(crate) fn add(&mut self, tickets: Vec<Ticket>, now: u64) {
        if is_planted(Defect::ReadJoinsEarlierRound)
            && let Some(round) = self.in_flight.back_mut()
        {
            return round.tickets.extend(tickets);
        }
        self.oldest = self.oldest.min(now);
        self.waiting.extend(tickets);
    }

    /// Removes the reads that wait for a round or for its response, if the oldest one was submitted
    /// before a tick.
    pub(crate) fn take_before(&mut self, tick: u64) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        if self.oldest < tick {
            self.oldest = u64::MAX;
            tickets.append(&mut self.waiting);
        }
        while let Some(mut round) = self.in_flight.pop_front_if(|round| round.oldest < tick) {
            tickets.append(&mut round.tickets);
        }
        while let Some(round) = self.confirmed.pop_front_if(|round| round.oldest < tick) {
            tickets.extend(round.tickets);
        }
        tickets
    }

    /// The context of a round to begin now. That is needed if reads wait, if a round's term or
    /// leader has changed, or if the newest round began before `deadline`.
    pub(crate) fn begin(
        &mut self,
        term: u64,
        leader: u64,
        now: u64,
        deadline: u64,
    ) -> Option<Vec<u8>> {
        let is_obsolete = |round: &mut ReadIndexRound| {
            round.term != term || round.leader != leader || round.tickets.is_empty()
        };
        while let Some(round) = self.in_flight.pop_front_if(is_obsolete) {
            if !round.tickets.is_empty() {
                self.oldest = self.oldest.min(round.oldest);
                self.waiting.extend(round.tickets);
            }
        }
        if is_planted(Defect::ReadWithoutRound) && !self.waiting.is_empty() {
            self.confirmed.push_back(ConfirmedReads {
                index: 0,
                oldest: std::mem::replace(&mut self.oldest, u64::MAX),
                tickets: std::mem::take(&mut self.waiting),
            });
        }
        let is_overdue = self.in_flight.back().is_some_and(|it| it.since < deadline);
        let takes_reads = self.in_flight.len() < ROUNDS_MAX && !self.waiting.is_empty();
        if leader == 0 || !(is_overdue || takes_reads) {
            return None;
        }
        if !is_planted(Defect::ReusedReadContext) {
            self.rounds += 1;
        }
        let mut context = Vec::with_capacity(32);
        for number in [self.member, self.incarnation, term, self.rounds] {
            context.put_u64_le(number);
        }
        self.in_flight.push_back(ReadIndexRound {
            context: context.clone(),
            tickets: std::mem::take(&mut self.waiting),
            since: now,
            oldest: std::mem::replace(&mut self.oldest, u64::MAX).min(now),
            term,
            leader,
        });
        Some(context)
    }

    /// Handles a round's response: everything up to `index` was committed when the round began.
    pub(crate) fn confirm(&mut self, context: &[u8], index: u64) {
        let confirmed_round = self
            .in_flight
            .iter()
            .position(|round| round.context == context);
        // The reads of earlier rounds arrived before this one began, too.
        for round in self
            .in_flight
            .drain(..confirmed_round.map_or(0, |at| at + 1))
        {
            self.confirmed.push_back(ConfirmedReads {
                index,
                oldest: round.oldest,
                tickets: round.tickets,
            });
        }
    }

    /// Removes the reads for which enough is applied.
    pub(crate) fn take_readable(&mut self, applied: u64) -> Vec<Ticket> {
        let mut tickets = Vec::new();
        // A later round's index is not lower: the commit index never decreases.
        while let Some(round) = self
            .confirmed
            .pop_front_if(|round| round.index <= applied || is_planted(Defect::ReadBeforeApplied))
        {
            tickets.extend(round.tickets);
        }
        tickets
    }

    /// Removes all reads.
    pub(crate) fn take_all(&mut self) -> Vec<Ticket> {
        self.oldest = u64::MAX;
        let mut tickets = std::mem::take(&mut self.waiting);
        tickets.extend(self.in_flight.drain(..).flat_map(|round| round.tickets));
        tickets.extend(self.confirmed.drain(..).flat_map(|round| round.tickets));
        tickets
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = Ticket {
        mailbox: 0,
        slot: 0,
        turn: 0,
    };

    /// A write may be acknowledged between the beginning of the round and the read.
    #[test]
    fn a_read_is_not_served_by_a_round_that_began_before_it() {
        let [early, late] = [1, 2].map(|slot| Ticket {
            mailbox: 0,
            slot,
            turn: 0,
        });
        let mut reads = Reads::new(1, 1);
        reads.add(vec![early], 0);
        let first = reads.begin(1, 1, 0, 0).unwrap();
        reads.add(vec![late], 0);
        let second = reads.begin(1, 1, 0, 0).unwrap();
        reads.confirm(&first, 5);
        assert_eq!(reads.take_readable(5), [early]);
        reads.confirm(&second, 6);
        assert_eq!(reads.take_readable(5), []);
        assert_eq!(reads.take_readable(6), [late]);
    }

    #[test]
    fn the_response_to_an_overdue_round_or_to_its_repetition_serves_its_reads() {
        for answered in 0..2 {
            let mut reads = Reads::new(1, 1);
            reads.add(vec![TICKET], 0);
            let contexts = [0, 1].map(|now| reads.begin(1, 1, now, now).unwrap());
            assert_eq!(reads.begin(1, 1, 1, 1), None);
            reads.confirm(&contexts[answered], 5);
            assert_eq!(reads.take_readable(5).len(), 1);
            assert_eq!(reads.begin(1, 1, 2, 2), None);
        }
    }

    #[test]
    fn repetitions_end_when_their_reads_time_out() {
        let mut reads = Reads::new(1, 1);
        reads.add(vec![TICKET], 0);
        assert!((0..20).all(|now| reads.begin(1, 1, now, now).is_some()));
        assert_eq!(reads.take_before(1).len(), 1);
        assert_eq!(reads.begin(1, 1, 20, 20), None);
        reads.add(vec![TICKET], 20);
        assert_eq!(reads.take_before(20), []);
    }

    #[test]
    fn rounds_are_bounded_and_a_later_response_confirms_lost_ones() {
        let mut reads = Reads::new(1, 1);
        let contexts = Vec::from_iter((0..2 * ROUNDS_MAX).filter_map(|_| {
            reads.add(vec![TICKET], 0);
            reads.begin(1, 1, 0, 0)
        }));
        assert_eq!(contexts.len(), ROUNDS_MAX);
        reads.confirm(&contexts[1], 5);
        assert_eq!(reads.take_readable(5).len(), 2);
    }
}
