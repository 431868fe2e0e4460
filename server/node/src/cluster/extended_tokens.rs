//! Exchanges the extensions of tokens with the other members. A client whose member stops then
//! reopens its streams on another one, with the token that it has.

use crate::Node;
use holdfast_login::{PasswordProof, TokenId, TokenInUse, unix_now};
use holdfast_proto::peer::{ExtendedToken, ExtendedTokensResponse};
use holdfast_storage::TenantId;
use std::time::{Duration, Instant};

/// How soon a member that has connected is asked.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

fn to_wire(token: TokenInUse) -> ExtendedToken {
    ExtendedToken {
        tenant: token.id.tenant.0,
        user_id: token.id.user,
        hash: token.id.hash,
        remaining_seconds: token.remaining_seconds,
        password_proof: token.proof.map(|proof| proof.0),
    }
}

fn from_wire(token: ExtendedToken) -> TokenInUse {
    TokenInUse {
        id: TokenId {
            tenant: TenantId(token.tenant),
            user: token.user_id,
            hash: token.hash,
        },
        remaining_seconds: token.remaining_seconds,
        proof: token.password_proof.map(PasswordProof),
    }
}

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
        ExtendedTokensResponse {
            tokens: all.map(to_wire).collect(),
        }
    }

    /// Notes a login on this member, and tells the others of a new proof. A client's next login
    /// often follows at once, on another member.
    pub async fn share_login(&self, id: TokenId, expires_at: u64, proof: PasswordProof) {
        let uses = self.security.tokens.uses.as_ref();
        if !uses.is_some_and(|uses| uses.add_login(id, expires_at, proof)) {
            return;
        }
        let token = to_wire(TokenInUse {
            id,
            remaining_seconds: expires_at.saturating_sub(unix_now()),
            proof: Some(proof),
        });
        let net = &self.cluster.net;
        let reports = net.connected().into_iter();
        // A member that fails gets the proof with the next exchange.
        futures::future::join_all(reports.map(|to| net.report_login(to, token))).await;
    }

    /// Notes a login on another member.
    pub(super) fn note_login(&self, token: ExtendedToken) {
        let (tokens, token) = (&self.security.tokens, from_wire(token));
        if let (Some(uses), Some(proof)) = (&tokens.uses, token.proof) {
            // Rounded down, so that the token does not live longer here.
            let seconds = token.remaining_seconds.min(tokens.ttl().as_secs());
            uses.add_login(token.id, unix_now() + seconds.saturating_sub(1), proof);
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
        let tokens = responses.flat_map(|response| response.tokens);
        uses.import(tokens.map(from_wire), requested_at);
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
