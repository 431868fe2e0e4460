//! Setup between the first leader election and serving clients. A new cluster of profile `strict`
//! gets a root user and authentication; every member publishes its token key.

use holdfast_auth::{AuthChange, Caller, ROOT};
use holdfast_config::ConfigError;
use holdfast_consensus::{Failure, Submission, Ticket};
use holdfast_login::login::LoginError;
use holdfast_login::{TokensError, unix_now};
use holdfast_node::Node;
use holdfast_state::{Command, Refusal};
use std::time::{Duration, Instant};

/// Why the initial setup failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InitialSetupError {
    #[error("cannot commit the initial auth setup or this member's token key: {0}")]
    Refused(Failure),
    #[error(transparent)]
    NotFinalized(#[from] Refusal),
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error(transparent)]
    Tokens(#[from] TokensError),
    #[error("cannot use ETCD_ROOT_PASSWORD: {0}")]
    RootPassword(#[from] LoginError),
    #[error(
        "timed out waiting for the initial auth setup or this member's token key to be applied"
    )]
    TimedOut,
}

/// Much longer than a healthy disk needs to write an entry.
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
const STATE_POLL_INTERVAL: Duration = Duration::from_millis(1);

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
    // Only the leader proposes the setup. Other members wait until it is applied, or until they
    // lead.
    let started_at = Instant::now();
    while !node.raft.status.leads() {
        if !is_new_cluster(node) {
            return Ok(());
        }
        if started_at.elapsed() > SETUP_TIMEOUT {
            return Err(InitialSetupError::TimedOut);
        }
        tokio::time::sleep(STATE_POLL_INTERVAL).await;
    }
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
    submit(node, changes.map(Command::Auth).into())?;
    wait_until(|| node.state.default_tenant.auth().is_enabled()).await?;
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
    submit(node, vec![publish])?;
    wait_until(|| {
        node.state
            .tenants
            .token_keys()
            .iter()
            .any(|known| known.kid == kid)
    })
    .await
}

/// Submits several commands as one log entry, so that all or none are applied.
fn submit(node: &Node, commands: Vec<Command>) -> Result<(), InitialSetupError> {
    let mut submission = Submission::default();
    for command in &commands {
        node.state.tenants.check_readable(command)?;
        command.encode(
            node.state.default_tenant.id,
            &Caller::Server,
            &mut submission.data,
        );
        // The caller checks the state instead of waiting for results.
        submission.tickets.push(Ticket::NOBODY);
    }
    node.raft
        .group
        .submit(submission)
        .map_err(InitialSetupError::Refused)
}

async fn wait_until(done: impl Fn() -> bool) -> Result<(), InitialSetupError> {
    let started_at = Instant::now();
    while !done() {
        if started_at.elapsed() > SETUP_TIMEOUT {
            return Err(InitialSetupError::TimedOut);
        }
        tokio::time::sleep(STATE_POLL_INTERVAL).await;
    }
    Ok(())
}
