//! Proves this member's key to another member, and verifies the key that the other has proven.

use super::bounds::{CHECK_INTERVAL, KEY_DEADLINE};
use super::call_error::CallError;
use super::dial::Connection;
use super::handler::{Description, PeerHandler};
use super::hello::{Hello, Refusal};
use super::shared::Shared;
use holdfast_certs::MemberPublicKey;
use holdfast_proto::peer as pb;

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
