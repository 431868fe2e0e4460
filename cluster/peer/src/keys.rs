//! The keys of the other members.
//!
//! A connecting client can claim any identity, and many clients may have certificates of the same
//! CA. A key that is not in the member list is therefore learned only on outgoing connections: at
//! the member's own address, with a certificate for that host. Once the member list has the key,
//! only that key is accepted.

use super::hello::{KnownMember, Refusal};
use holdfast_certs::MemberPublicKey;
use parking_lot::Mutex;
use std::collections::HashMap;

/// Keys of members that have not published them yet.
#[derive(Default)]
pub(super) struct LearnedKeys {
    keys: Mutex<HashMap<u64, MemberPublicKey>>,
}

impl LearnedKeys {
    /// Stores a key. Returns whether it is new.
    pub(super) fn learn(&self, member: u64, key: MemberPublicKey) -> bool {
        self.keys.lock().insert(member, key) != Some(key)
    }

    /// Removes the key of a removed member.
    pub(super) fn forget(&self, member: u64) {
        self.keys.lock().remove(&member);
    }

    /// Checks the key that was proven on a connection.
    ///
    /// # Errors
    /// It is not the member's key.
    pub(super) fn check(
        &self,
        member: u64,
        known: &KnownMember,
        proven: Option<MemberPublicKey>,
    ) -> Result<(), Refusal> {
        let expected = known.key.or_else(|| self.keys.lock().get(&member).copied());
        match expected {
            None => Err(Refusal::KeyNotLearned),
            Some(_) if proven == expected => Ok(()),
            Some(_) => Err(Refusal::Key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_accepted_only_after_it_was_learned_or_published() {
        let learned = LearnedKeys::default();
        let unpublished = KnownMember::default();
        let published = KnownMember {
            key: Some([1; 32]),
            ..KnownMember::default()
        };
        let check = |known, proven: Option<u8>| {
            let proven = proven.map(|byte| [byte; 32]);
            learned.check(7, known, proven).err()
        };
        assert_eq!(check(&unpublished, Some(1)), Some(Refusal::KeyNotLearned));
        assert_eq!(check(&published, Some(1)), None);
        assert_eq!(check(&published, Some(2)), Some(Refusal::Key));
        assert_eq!(check(&published, None), Some(Refusal::Key));
        assert!(learned.learn(7, [2; 32]) && !learned.learn(7, [2; 32]));
        assert_eq!(check(&unpublished, Some(2)), None);
        assert_eq!(check(&unpublished, Some(1)), Some(Refusal::Key));
        assert_eq!(check(&unpublished, None), Some(Refusal::Key));
        assert_eq!(check(&published, Some(2)), Some(Refusal::Key));
        learned.forget(7);
        assert_eq!(check(&unpublished, Some(2)), Some(Refusal::KeyNotLearned));
    }
}
