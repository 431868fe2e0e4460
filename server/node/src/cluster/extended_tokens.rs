//! Exchanges the extensions of tokens with the other members. A client whose member stops then
//! reopens its streams on another one, with the token that it has.

use crate::Node;
use holdfast_login::{TokenId, unix_now};
use holdfast_proto::peer::{ExtendedToken, ExtendedTokensResponse};
use holdfast_storage::TenantId;
use std::collections::HashMap;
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
        let tokens = all.map(|(id, remaining_seconds)| ExtendedToken {
            tenant: id.tenant.0,
            user_id: id.user,
            hash: id.hash,
            remaining_seconds,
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
            (id, token.remaining_seconds)
        });
        uses.import(tokens, requested_at);
    }
}

/// Asks each member for its extensions when it has connected, and then periodically.
pub async fn follow_extended_tokens(node: &Node) {
    let Some(uses) = &node.security.tokens.uses else {
        return;
    };
    let mut asked_at = HashMap::<u64, Instant>::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        asked_at.retain(|_, at| at.elapsed() < uses.refresh_interval());
        let mut due = node.cluster.net.connected();
        due.retain(|id| !asked_at.contains_key(id));
        asked_at.extend(due.iter().map(|id| (*id, Instant::now())));
        node.fetch_extended_tokens(due).await;
    }
}
