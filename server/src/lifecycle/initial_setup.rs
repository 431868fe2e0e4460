//! Setup between the first leader election and serving clients. A new cluster of profile `strict`
//! gets a root user and authentication; every member publishes its token key.
//!
//! A broken link or a leader change can lose a proposal. So each is repeated until the state shows
//! its effect, without a timeout, as a starting member also waits for a leader without one.

use super::startup::wait_until_readable;
use holdfast_auth::{AuthChange, ROOT};
use holdfast_config::ConfigError;
use holdfast_login::login::LoginError;
use holdfast_login::{TokensError, unix_now};
use holdfast_node::{Node, raft::propose::ProposeError};
use holdfast_state::{Command, Refusal};
use std::time::Duration;

/// Why the initial setup failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitialSetupError {
    #[error("cannot enable authentication in the new cluster: {0}")]
    AuthRefused(Refusal),
    #[error("the cluster has refused this member's token key: {0}")]
    KeyRefused(Refusal),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error("cannot use ETCD_ROOT_PASSWORD: {0}")]
    RootPassword(#[from] LoginError),
}

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Enables authentication in a new cluster if the settings require it. `root` logs in with a
/// certificate of that name, or with the password that the container image was given.
pub(crate) async fn initial_auth(node: &Node) -> Result<(), InitialSetupError> {
    if !node.settings().initial_auth || !is_new_cluster(node) {
        if node.config.root_password.is_some() && !node.state.default_tenant.auth().is_enabled() {
            tracing::warn!(
                "ETCD_ROOT_PASSWORD has no effect, because only a new cluster takes it: add the user root, and run `auth enable`"
            );
        }
        return Ok(());
    }
    // Also checked at later starts: a cluster in which no user can log in must not start.
    node.config.check_founding(node.identity.profile)?;
    let password = match &node.config.root_password {
        Some(password) => {
            let (tenant, password) = (node.state.default_tenant.id, password.expose().into());
            Some(
                node.security
                    .logins
                    .hash(tenant, ROOT, None, password)
                    .await?,
            )
        }
        None => None,
    };
    let root = || ROOT.to_owned();
    let changes = [
        AuthChange::RoleAdd { name: root() },
        AuthChange::UserAdd {
            name: root(),
            password,
        },
        AuthChange::UserGrantRole {
            user: root(),
            role: root(),
        },
        AuthChange::Enable,
    ];
    // One entry, so that all or none are applied.
    let tenant = &node.state.default_tenant;
    let commands = changes.map(|change| (tenant.id, Command::Auth(change)));
    while is_new_cluster(node) {
        // Only the leader may propose the setup. Others wait until it is applied, or they lead.
        if node.raft.status.leads() {
            let term = node.raft.status.term();
            let outcome = node.raft.propose_all_in_term(term, &commands).await;
            match outcome.and_then(|results| results.into_iter().collect::<Result<Vec<_>, _>>()) {
                Ok(_) => break,
                // A repeated setup is refused too, but then authentication is enabled.
                Err(ProposeError::Refused(refusal)) if !tenant.auth().is_enabled() => {
                    return Err(InitialSetupError::AuthRefused(refusal));
                }
                Err(error) => tracing::debug!(%error, "cannot enable authentication yet"),
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    // The first command ends the loop, but no client may be served before the last one.
    wait_until_readable(node).await;
    if !tenant.auth().is_enabled() {
        return Ok(());
    }
    let credential = match node.config.root_password {
        Some(_) => "the password of",
        None => "a certificate for",
    };
    tracing::info!(
        "enabled authentication: clients with {credential} the user root have the role root"
    );
    Ok(())
}

/// Whether no user, role or key was ever written. A cluster that already runs without users stays
/// without them.
fn is_new_cluster(node: &Node) -> bool {
    let auth = node.state.default_tenant.auth();
    !auth.is_enabled()
        && auth.revision() == 1
        && auth.users().next().is_none()
        && node.state.default_tenant.revision() == 1
}

/// Publishes this member's token key, so that other members, and this one after a restart, accept
/// its tokens.
pub(crate) async fn publish_token_key(node: &Node) -> Result<(), InitialSetupError> {
    let Some(key) = node.security.tokens.unpublished(unix_now())? else {
        return Ok(());
    };
    let kid = key.kid.clone();
    let publish = Command::PublishTokenKey {
        // An older key is lost or compromised. Retire it when its last token expires.
        retire_older_at: Some(
            key.made_at
                .saturating_add(node.security.tokens.ttl().as_secs()),
        ),
        key,
    };
    let (tenants, tenant) = (&node.state.tenants, node.state.default_tenant.id);
    while !tenants.token_keys().iter().any(|known| known.kid == kid) {
        match node.raft.propose(tenant, &publish).await {
            Ok(_) => break,
            Err(ProposeError::Refused(refusal)) => {
                return Err(InitialSetupError::KeyRefused(refusal));
            }
            Err(error) => tracing::debug!(%error, "cannot publish the token key yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}
