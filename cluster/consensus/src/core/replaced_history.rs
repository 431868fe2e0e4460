//! Handles a leader that has another entry than the one that was committed here.
//!
//! Raft alone never leads to this. It happens when a member was started on an old copy of its data.
//! That member has forgotten what it acknowledged, and helped to elect a leader without those
//! entries. This member must not follow the new history, since it may have the last copy of the old
//! one, and it cannot go on beside it. But a single faulty member must not be able to stop it. So
//! it asks all voters for their committed entry, and stops if a majority has another one.

use super::Core;
use crate::failure::CoreError;
use crate::log_storage::committed_term;
use crate::machine::{Outgoing, StateMachine};
use crate::message::{self, PeerMessage};
use holdfast_storage::disk::Disk;
use std::collections::BTreeMap;

/// A query to the other voters for the term of their committed entry at `index`, with the responses
/// so far.
pub(super) struct CommittedTermQuery {
    index: u64,
    /// The tick at which the question was sent.
    since: u64,
    /// The term of the entry that each member has committed there.
    responses: BTreeMap<u64, u64>,
}

impl<M: StateMachine, D: Disk> Core<M, D> {
    /// Called when another member's entry at this index differs from the one committed here. Asks
    /// all members for theirs, at most once per election timeout.
    pub(super) fn query_committed_term(&mut self, index: u64) {
        let Some(term) = committed_term(&self.node.raft, index) else {
            return;
        };
        let retry_ticks = self.options.election_ticks as u64;
        if let Some(committed_term_query) = &self.committed_term_query
            && self.now < committed_term_query.since + retry_ticks
        {
            return;
        }
        let before = self.committed_term_query.take();
        let responses = before
            .filter(|before| before.index == index)
            .map_or_else(BTreeMap::new, |before| before.responses);
        self.committed_term_query = Some(CommittedTermQuery {
            index,
            since: self.now,
            responses,
        });
        let bytes = message::encode(&PeerMessage::AskCommitted { index, term });
        let others = self.members.voters.iter();
        let others = others.filter(|voter| **voter != self.options.member);
        self.outbox.extend(others.map(|to| Outgoing::Message {
            to: *to,
            bytes: bytes.clone(),
        }));
    }

    /// Reports the term of the entry that is committed here, if the log still has it. If the other
    /// member has another entry, this member may be the one that should stop: it could be the
    /// leader while the majority refuses to follow.
    pub(super) fn send_committed_term(&mut self, to: u64, index: u64, peer_term: u64) {
        if let Some(term) = committed_term(&self.node.raft, index) {
            let bytes = message::encode(&PeerMessage::Committed { index, term });
            self.outbox.push(Outgoing::Message { to, bytes });
            if term != peer_term {
                self.query_committed_term(index);
            }
        }
    }

    /// Records what another member has committed, if it was asked.
    pub(super) fn record_committed_term(&mut self, from: u64, index: u64, term: u64) {
        if let Some(committed_term_query) = &mut self.committed_term_query
            && committed_term_query.index == index
            && self.members.voters.contains(&from)
        {
            committed_term_query.responses.insert(from, term);
        }
    }

    /// Returns an error if a majority has committed another entry than this member.
    pub(super) fn check_history(&self) -> Result<(), CoreError> {
        let Some(CommittedTermQuery {
            index, responses, ..
        }) = &self.committed_term_query
        else {
            return Ok(());
        };
        let Some(own_term) = committed_term(&self.node.raft, *index) else {
            return Ok(());
        };
        let different = responses.values().filter(|term| **term != own_term);
        if different.count() <= self.members.voters.len() / 2 {
            return Ok(());
        }
        Err(CoreError::HistoryReplaced {
            index: *index,
            term: own_term,
        })
    }
}
