//! Collects the superseded versions of all keys while an index is rebuilt.
//!
//! Rows arrive in revision order, so the versions of different keys are interleaved. A buffer for
//! each key would cost an allocation per key. Instead, all versions are appended to one buffer as
//! *links* (see [`super::packed`]), and each refers to the previous link of its key. Following
//! those references gives the key's chain, newest first.

use super::entries::CHAIN_BYTES_MAX;
use super::history::{CHUNK_BYTES_MAX, History, Run};
use super::packed::{Chain, LINK_BYTES_MAX, Scratch};
use super::version::Version;
use holdfast_runtime::codec::ByteReader;
use std::num::NonZeroUsize;

/// The maximum length of a chain that becomes one [`Run`].
const RUN_BYTES_MAX: usize = CHUNK_BYTES_MAX - LINK_BYTES_MAX;

#[derive(Default)]
pub(super) struct ChainBuilder {
    /// For each link: the distance to the previous link of its key as a LEB128, 0 for none; then
    /// the link.
    log: Vec<u8>,
    /// The chain that was returned last.
    chain: Vec<u8>,
}

/// One more than the position of a link in the log.
pub(super) type LinkPosition = NonZeroUsize;

impl ChainBuilder {
    /// Adds the link from `newer` to `older`, in front of the chain whose newest link is at
    /// `newest`. Returns its position.
    pub(super) fn push(
        &mut self,
        newer: &Version,
        older: &Version,
        newest: Option<LinkPosition>,
    ) -> Option<LinkPosition> {
        let position = self.log.len() + 1;
        let mut link = Scratch::new();
        link.number(newest.map_or(0, |newest| position - newest.get()) as u64);
        link.link(newer, older);
        self.log.extend_from_slice(link.as_slice());
        NonZeroUsize::new(position)
    }

    /// The chain after `current` whose newest link is at `newest`: the part that a leaf can hold,
    /// and the rest as a history.
    pub(super) fn take(
        &mut self,
        current: Version,
        newest: Option<LinkPosition>,
    ) -> (&[u8], Option<History>) {
        self.chain.clear();
        let mut runs: Vec<(Version, Vec<u8>)> = Vec::new();
        let (mut newer, mut next) = (current, newest);
        while let Some(position) = next {
            let mut rest = &self.log[position.get() - 1..];
            let Ok(distance) = rest.take_varint() else {
                break;
            };
            let mut chain = Chain::new(newer, rest);
            let Some(version) = chain.next() else {
                break;
            };
            let link = &rest[..rest.len() - chain.rest().len()];
            // The newest links fill the leaf's chain. Older ones fill the runs of the history.
            match runs.last_mut() {
                None if self.chain.len() + link.len() <= CHAIN_BYTES_MAX => {
                    self.chain.extend_from_slice(link);
                }
                Some((_, older)) if older.len() + link.len() <= RUN_BYTES_MAX => {
                    older.extend_from_slice(link);
                }
                _ => runs.push((version, Vec::new())),
            }
            newer = version;
            next = match distance {
                0 => None,
                distance => NonZeroUsize::new(position.get().saturating_sub(distance as usize)),
            };
        }
        let mut history: Option<History> = None;
        for (newest, older) in runs.into_iter().rev() {
            let run = Run {
                newest,
                older: &older,
            };
            match &mut history {
                Some(history) => history.push(run),
                None => history = Some(History::of(run)),
            }
        }
        (&self.chain, history)
    }
}
