//! The state of an incoming connection. Reads the first message of each call, authenticates its
//! Hello, and reports refusals.

use super::bounds::HELLO_DEADLINE;
use super::connection_limits::ConnectionSlot;
use super::frames::{FrameError, Frames};
use super::handler::RefusedPeer;
use super::hello::{Hello, Refusal};
use super::interruptions::Interruptions;
use super::key_proof;
use super::security::ConnectionIdentity;
use super::shared::Shared;
use bytes::Bytes;
use holdfast_certs::MemberPublicKey;
use holdfast_proto::peer as pb;
use hyper::body::Incoming;
use prost::Message;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, Semaphore};
use tonic::Status;

/// State of a connection, for its calls.
pub(super) struct InboundConnection {
    pub(super) shared: Arc<Shared>,
    pub(super) slot: Arc<ConnectionSlot>,
    pub(super) peer_identity: ConnectionIdentity,
    pub(super) interruptions: Arc<Interruptions>,
    /// Notified when this connection begins to carry a snapshot or the copy of a tenant.
    pub(super) transfer_began: Notify,
    /// The member that has proven its key on this connection, and the key.
    pub(super) proven: OnceLock<(u64, MemberPublicKey)>,
    pub(super) remote: SocketAddr,
    /// Limits concurrent calls while the connection is unauthenticated.
    pub(super) unauthenticated_calls: Semaphore,
}

impl InboundConnection {
    /// Validates a Hello, and reports refusals.
    pub(super) async fn authenticate_hello(
        &self,
        wire: Option<pb::Hello>,
    ) -> Result<Hello, Status> {
        let from = wire.as_ref().map_or(0, |hello| hello.from_member);
        let mut checked = self.check_hello(wire.clone());
        let unverified = match &checked {
            Err((Refusal::KeyNotLearned | Refusal::UnknownMember, _)) => {
                self.shared.me.read(wire).ok()
            }
            _ => None,
        };
        // Do not refuse it as removed, which would stop the member permanently: the other members
        // may be wrong.
        if checked.is_ok() && self.shared.handler()?.was_removed_meanwhile(from).await? {
            let detail = "other members report that it was removed";
            checked = Err((Refusal::UnknownMember, detail.to_owned()));
        }
        let hello = self.refuse(from, checked, unverified)?;
        self.peer_identity.record_member_name(&hello.name);
        Ok(hello)
    }

    /// Counts, logs and audits a refusal. `from` is the claimed member ID. `unverified` is the
    /// Hello, if it may be from a new member.
    pub(super) fn refuse<T>(
        &self,
        from: u64,
        checked: Result<T, (Refusal, String)>,
        unverified: Option<Hello>,
    ) -> Result<T, Status> {
        let shared = &self.shared;
        let refusal = checked.as_ref().err().map(|(refusal, _)| *refusal);
        let should_log = shared.notices.changed(from, refusal);
        checked.map_err(|(refusal, detail)| {
            shared.metrics.refused(refusal.label());
            if let Some(hello) = unverified
                && let Some(&(member, key)) = self.proven.get()
                && member == from
            {
                self.audit_unverified(hello, key, refusal);
            } else if shared
                .notices
                .is_recorded(from, refusal.label(), self.remote.ip())
                && let Ok(handler) = shared.handler()
            {
                handler.on_inbound_refused(&RefusedPeer {
                    source: self.remote,
                    member: Some(from),
                    certificate: self.peer_identity.certificate_name(),
                    reason: refusal.status(&detail).message(),
                    is_denied: true,
                });
            }
            if should_log && refusal == Refusal::KeyNotLearned {
                tracing::info!(
                    "remote-addr" = %self.remote,
                    "remote-peer-id" = %format_args!("{from:x}"),
                    "a new member has to wait until this one has connected to its peer URL"
                );
            } else if should_log {
                tracing::warn!(
                    "remote-addr" = %self.remote,
                    "remote-peer-id" = %format_args!("{from:x}"),
                    error = %refusal,
                    detail = (!detail.is_empty()).then_some(&detail),
                    "rejected a member on peer endpoint"
                );
            }
            refusal.status(&detail)
        })
    }

    /// Audits a client whose key cannot be checked yet, as happens to every new member. The first
    /// audit record says that the connection failed. A second one says that it was denied, unless
    /// the key turns out to be the member's.
    fn audit_unverified(&self, hello: Hello, key: MemberPublicKey, refusal: Refusal) {
        let (shared, source) = (self.shared.clone(), self.remote);
        // Mix the key into the ID, so that the real member's audit record cannot suppress that of
        // an impostor at the same address. The limit on records also limits the spawned tasks.
        let client = hello.from
            ^ key
                .first_chunk::<8>()
                .map_or(0, |start| u64::from_le_bytes(*start));
        if !shared.notices.is_recorded(client, "early", source.ip()) {
            return;
        }
        let certificate = self.peer_identity.certificate_name().map(str::to_owned);
        tokio::spawn(async move {
            let Ok(handler) = shared.handler() else {
                return;
            };
            let record = |refusal: Refusal, is_denied: bool| {
                handler.on_inbound_refused(&RefusedPeer {
                    source,
                    member: Some(hello.from),
                    certificate: certificate.as_deref(),
                    reason: &refusal.to_string(),
                    is_denied,
                });
            };
            record(refusal, false);
            if let Err(refusal) =
                key_proof::check_when_known(&shared, &**handler, &hello, key).await
            {
                record(refusal, true);
            }
        });
    }

    /// Checks a Hello against the member list, the certificate and the key that was proven on this
    /// connection. Then assigns the connection to that member.
    fn check_hello(&self, wire: Option<pb::Hello>) -> Result<Hello, (Refusal, String)> {
        let hello = self.shared.me.read(wire)?;
        let without_detail = |refusal| (refusal, String::new());
        let handler = self.shared.handler();
        let handler = handler.map_err(|_| without_detail(Refusal::UnknownMember))?;
        let known = handler.check(&hello).map_err(without_detail)?;
        self.peer_identity
            .check_member_name(&hello.name, &known)
            .map_err(|why| (Refusal::Certificate, why))?;
        let proven = self
            .proven
            .get()
            .filter(|(member, _)| *member == hello.from);
        self.shared
            .learned_keys
            .check(hello.from, &known, proven.map(|(_, key)| *key))
            .map_err(without_detail)?;
        if !self.slot.authenticate(hello.from) {
            let detail = "the connection already belongs to another member";
            return Err((Refusal::Malformed, detail.to_owned()));
        }
        Ok(hello)
    }
}

/// Reads the only message of a request, with a short timeout.
pub(super) async fn read_single_message<T: Message + Default>(
    mut frames: Frames<Incoming>,
) -> Result<T, Status> {
    let bytes = read_first_message(&mut frames).await?;
    T::decode(bytes).map_err(|error| FrameError::from(error).status())
}

/// Reads the first message of a request, with a short timeout.
pub(super) async fn read_first_message(frames: &mut Frames<Incoming>) -> Result<Bytes, Status> {
    match tokio::time::timeout(HELLO_DEADLINE, frames.next()).await {
        Ok(Ok(Some(bytes))) => Ok(bytes),
        Ok(Ok(None)) => Err(Status::invalid_argument("the request is empty")),
        Ok(Err(error)) => Err(error.status()),
        Err(_) => Err(Status::deadline_exceeded(
            "no request within the time limit",
        )),
    }
}
