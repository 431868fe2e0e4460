//! Exchanges the extensions of tokens with the other members. A client whose member stops then
//! reopens its streams on another one, with the token that it has.

use crate::Node;
use holdfast_login::{PasswordProof, TokenId, TokenInUse, unix_now};
use holdfast_proto::peer::{ExtendedToken, ExtendedTokensResponse};
use holdfast_storage::TenantId;
use std::time::{Duration, Instant};

/// How soon a member that has connected is asked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Node {
    /// All extensions that this member knows, also from others, so that they outlast a rolling
    /// restart.
    pub(super) fn extended_tokens(&self) -> ExtendedTokensResponse {
        let all = self
            .security
            .tokens
            .uses
            .iter()
            .flat_map(|uses| uses.export(unix_now()));
        let tokens = all.map(|token| ExtendedToken {
            tenant: token.id.tenant.0,
            user_id: token.id.user,
            hash: token.id.hash,
            remaining_seconds: token.remaining_seconds,
            password_proof: token.proof.map(|proof| proof.0),
        });
        ExtendedTokensResponse {
            tokens: tokens.collect(),
        }
    }

    /// Asks the connected members for their extensions, once after a start. Call it before a token
    /// is refused, when this member has caught up with the leader.
    pub async fn learn_extended_tokens(&self) {
        let fetch = || self.fetch_extended_tokens(self.cluster.net.connected());
        self.cluster.has_extended_tokens.get_or_init(fetch).await;
    }

    async fn fetch_extended_tokens(&self, members: Vec<u64>) {
        let Some(uses) = &self.security.tokens.uses else {
            return;
        };
        let requested_at = unix_now();
        let requests = members
            .iter()
            .map(|id| self.cluster.net.extended_tokens(*id));
        // A member that fails is asked again in the next round.
        let responses = futures::future::join_all(requests)
            .await
            .into_iter()
            .flatten();
        let tokens = responses.flat_map(|response| response.tokens).map(|token| {
            let id = TokenId {
                tenant: TenantId(token.tenant),
                user: token.user_id,
                hash: token.hash,
            };
            TokenInUse {
                id,
                remaining_seconds: token.remaining_seconds,
                proof: token.password_proof.map(PasswordProof),
            }
        });
        uses.import(tokens, requested_at);
    }
}

/// Asks all members for their extensions periodically, and when one has connected: in a rolling
/// restart, the next one is then about to stop.
pub async fn follow_extended_tokens(node: &Node) {
    let Some(uses) = &node.security.tokens.uses else {
        return;
    };
    let mut known = Vec::new();
    let mut asked_at = Instant::now();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let connected = node.cluster.net.connected();
        let has_new_member = connected.iter().any(|id| !known.contains(id));
        known.clone_from(&connected);
        if has_new_member || asked_at.elapsed() >= uses.refresh_interval() {
            asked_at = Instant::now();
            node.fetch_extended_tokens(connected).await;
        }
    }
}
