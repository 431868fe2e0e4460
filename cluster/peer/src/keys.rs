//! The keys of the other members.
//!
//! A connecting client can claim any identity, and many clients may have certificates of the same
//! CA. A key that is not in the member list is therefore learned only on outgoing connections: at
//! the member's own address, with a certificate for that host. Once the member list has the key,
//! only that key is accepted.

use super::bounds::{CHECK_INTERVAL, KEY_DEADLINE};
use super::dial::{CallError, Connection};
use super::handler::{Description, PeerHandler};
use super::hello::{Hello, KnownMember, Refusal};
use super::net::Shared;
use holdfast_certs::MemberPublicKey;
use holdfast_proto::peer as pb;
use parking_lot::Mutex;
use std::collections::HashMap;

/// Keys of members that have not published them yet.
#[derive(Default)]
pub(super) struct LearnedKeys {
    keys: Mutex<HashMap<u64, MemberPublicKey>>,
}

impl LearnedKeys {
    /// Stores a key. Returns whether it is new.
    fn learn(&self, member: u64, key: MemberPublicKey) -> bool {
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

/// Waits until a member and its key are known, and checks the key that a client has proven.
///
/// # Errors
/// The client is not that member, or the member is still unknown after [`KEY_DEADLINE`].
pub(super) async fn check_when_known(
    shared: &Shared,
    handler: &dyn PeerHandler,
    hello: &Hello,
    proven: MemberPublicKey,
) -> Result<(), Refusal> {
    let started_at = tokio::time::Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let known = handler.check(hello);
        match known.and_then(|known| shared.learned_keys.check(hello.from, &known, Some(proven))) {
            Err(Refusal::KeyNotLearned | Refusal::UnknownMember)
                if started_at.elapsed() < KEY_DEADLINE => {}
            checked => return checked,
        }
    }
}

/// Why the other end of an outgoing connection is refused.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProofError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("rejected the member: {0}{1}")]
    Refused(Refusal, String),
}

impl From<(Refusal, String)> for ProofError {
    fn from((refusal, detail): (Refusal, String)) -> ProofError {
        let detail = match detail.is_empty() {
            true => detail,
            false => format!(": {detail}"),
        };
        Self::Refused(refusal, detail)
    }
}

/// Proves this member's key on a new connection to member `to`, and returns that member's key.
///
/// # Errors
/// [`ProofError`]
pub(super) async fn exchange(
    shared: &Shared,
    handler: &dyn PeerHandler,
    connection: &mut Connection,
    to: u64,
) -> Result<MemberPublicKey, ProofError> {
    let channel = connection.peer_identity.channel();
    let proof = shared.me.prove(to, channel, true);
    let response = connection.requests.call("Prove", &proof, |_| Ok(())).await;
    let response: pb::Proof = match response {
        // Ignore these: they would stop this member permanently, but their sender is unproven.
        Err(CallError::Refused(Refusal::Removed | Refusal::Wiped | Refusal::Level)) => {
            let error = "a refusal before the other end has proven its identity".to_owned();
            return Err(CallError::Malformed(error).into());
        }
        response => response?,
    };
    let (hello, key) = shared.me.read_proof(response, channel, false)?;
    verify_responder(shared, handler, connection, to, &hello, key)?;
    Ok(key)
}

/// Requests a proof of the key from the member that described itself on a connection.
///
/// # Errors
/// The identity differs from the description, or is not proven.
pub(super) async fn verify_described(
    shared: &Shared,
    connection: &mut Connection,
    described: &Description,
) -> Result<MemberPublicKey, CallError> {
    let channel = connection.peer_identity.channel();
    let proof = shared.me.prove(described.member, channel, true);
    let response = connection
        .requests
        .call("Prove", &proof, |_| Ok(()))
        .await?;
    let proven = shared.me.read_proof(response, channel, false);
    let (hello, key) = proven.map_err(|(refusal, _)| CallError::Refused(refusal))?;
    let is_same_member = hello.from == described.member && hello.name == described.name;
    is_same_member
        .then_some(key)
        .ok_or(CallError::Refused(Refusal::OtherMember))
}

/// Checks the identity of the other end of a connection to member `to`, with its proven key.
///
/// # Errors
/// It is not that member.
pub(super) fn verify_responder(
    shared: &Shared,
    handler: &dyn PeerHandler,
    connection: &Connection,
    to: u64,
    hello: &Hello,
    proven: MemberPublicKey,
) -> Result<(), (Refusal, String)> {
    if hello.from != to {
        return Err((Refusal::OtherMember, format!("{:x}", hello.from)));
    }
    let without_detail = |refusal| (refusal, String::new());
    let known = handler.check(hello).map_err(without_detail)?;
    connection
        .peer_identity
        .check_member_name(&hello.name, &known)
        .map_err(|why| (Refusal::Certificate, why))?;
    if known.key.is_none() && shared.learned_keys.learn(to, proven) {
        handler.on_key_learned(to, &hello.name);
    }
    shared
        .learned_keys
        .check(to, &known, Some(proven))
        .map_err(without_detail)?;
    connection.peer_identity.record_member_name(&hello.name);
    Ok(())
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
