//! Startup of a member, from its root key to serving clients, with log messages about what it
//! waits for.

use super::notify::Notifier;
use super::{initial_setup, sandbox};
use crate::background::store_repair::wait_for_peers_file;
use holdfast_backup::file::encryption::KeySet;
use holdfast_config::{Config, Feature};
use holdfast_node::Node;
use holdfast_node::bootstrap::keyring::{KeyringKey, UnlockError};
use holdfast_node::cluster::{self, awaits_promotion, not_ready_reason};
use holdfast_node::lifecycle::FatalError;
use holdfast_proto::ServerExit;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Delay before the next check for a leader.
const LEADER_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often the log repeats what the startup waits for.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(5);
/// How long startup waits for the log's reserved segment. A slow disk may complete it later.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(2);
const RESERVE_POLL_INTERVAL: Duration = Duration::from_millis(5);
const KEY_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How often in a row a key must be refused for a permanent exit. One refusal can be a throttled
/// request, a Vault that still loads its mounts, or a key file that is being written.
const KEY_REFUSALS_MIN: u32 = 5;

/// Repeats `attempt` while its error is a refusal of the key. Fails with a permanent exit code if
/// the refusals continue, and otherwise returns the first other result.
fn confirm_refusal<T, E: std::error::Error>(
    attempt: impl Fn() -> Result<T, E>,
    is_refusal: impl Fn(&E) -> bool,
) -> Result<Result<T, E>, FatalError> {
    let mut refusals = 0;
    loop {
        let error = match attempt() {
            Err(error) if is_refusal(&error) => error,
            other => return Ok(other),
        };
        refusals += 1;
        if refusals == KEY_REFUSALS_MIN {
            return Err(FatalError::new(ServerExit::Settings, error.to_string()));
        }
        tracing::warn!(%error, "a key was refused; trying again");
        std::thread::sleep(KEY_RETRY_INTERVAL);
    }
}

/// Fetches the backup key from its service, if there is one. An invalid key fails the startup,
/// instead of the first snapshot. An unreachable service does not.
pub(super) fn fetch_backup_key(keys: Option<&KeySet>) -> Result<(), AnyError> {
    if let Some(keys) = keys.filter(|keys| keys.is_wrapping())
        && let Err(error) = confirm_refusal(|| keys.refresh(), |error| error.is_permanent)?
        && !error.is_transient
    {
        return Err(error.into());
    }
    Ok(())
}

/// Repeats [`KeyringKey::obtain`] for as long as the provider is unavailable. If the sandbox hides
/// a token that has appeared meanwhile, the wait ends, so that the supervisor starts a new process.
pub(super) fn wait_for_root_key(
    config: &Config,
    notifier: &Notifier,
) -> Result<Option<KeyringKey>, AnyError> {
    let mut logged_at: Option<Instant> = None;
    loop {
        match confirm_refusal(|| KeyringKey::obtain(config), UnlockError::is_refusal)? {
            Err(error) if error.is_transient() => {
                sandbox::check_inputs(config)?;
                if logged_at.is_none_or(|at| at.elapsed() >= LOG_REPEAT_INTERVAL) {
                    logged_at = Some(Instant::now());
                    tracing::warn!(%error, "waiting for the root key");
                    notifier.report_waiting(&format!("waiting for the root key: {error}"));
                }
                std::thread::sleep(KEY_RETRY_INTERVAL);
            }
            result => {
                if logged_at.is_some() {
                    notifier.report_waiting("");
                }
                return Ok(result?);
            }
        }
    }
}

/// Waits until this member belongs to a working cluster, and has applied all entries that were
/// committed when it started. Only then may clients read.
pub(crate) async fn get_ready(node: &Arc<Node>) -> Result<(), AnyError> {
    node.update_peers(&node.state.tenants.members());
    tokio::select! {
        published = cluster::publish(node) => published?,
        never = log_wait_reason(node) => match never {}
    }
    tokio::select! {
        () = wait_until_readable(node) => {}
        never = log_wait_reason(node) => match never {}
    }
    node.state
        .replayed_index
        .store(node.raft.status.applied(), Ordering::Relaxed);
    // Publish again: the replayed log may have published the version of an earlier start, with a
    // higher format level.
    cluster::publish(node).await?;
    if node
        .config
        .feature_gates
        .enabled(Feature::InitialCorruptCheck)
    {
        node.check_own_data().await?;
    }
    let set_up = async {
        initial_setup::initial_auth(node).await?;
        initial_setup::publish_token_key(node).await
    };
    tokio::select! {
        result = set_up => result?,
        never = log_wait_reason(node) => match never {}
    }
    // Wait for the log's reserved segment, in which deletes and compactions can still be logged
    // when the disk is full.
    let spares = node.raft.group.spares();
    let started_at = Instant::now();
    while !spares.has_reserve()
        && !node.store.disks.is_low()
        && started_at.elapsed() < RESERVE_TIMEOUT
    {
        tokio::time::sleep(RESERVE_POLL_INTERVAL).await;
    }
    wait_for_peers_file(node).await;
    // The replayed log may have created tenants.
    node.state.wait_for_listeners().await;
    for name in &node.config.quarantine_tenants {
        if !node
            .state
            .tenants
            .all()
            .iter()
            .any(|tenant| tenant.has_name_or_uid(name))
        {
            tracing::warn!(
                name,
                "--quarantine-tenants names a tenant that does not exist"
            );
        }
    }
    node.lifecycle.set_ready();
    Ok(())
}

pub(super) async fn wait_until_readable(node: &Node) {
    while awaits_promotion(node) {
        // As a learner, this member would reject most calls.
        tokio::time::sleep(LEADER_RETRY_DELAY / 10).await;
    }
    while node.linearizable(&node.state.default_tenant).await.is_err() {
        // Usually this call has waited for a leader until its timeout. But if raft has failed or
        // the log is full, the error comes at once.
        tokio::time::sleep(LEADER_RETRY_DELAY).await;
    }
}

/// Periodically logs what the startup waits for.
async fn log_wait_reason(node: &Node) -> Infallible {
    loop {
        tokio::time::sleep(LOG_REPEAT_INTERVAL).await;
        let reason = not_ready_reason(node);
        let unreachable = describe_unreachable(node);
        if unreachable.is_empty() {
            tracing::warn!(reason, "not ready to serve clients yet");
        } else {
            tracing::warn!(reason, unreachable, "not ready to serve clients yet");
        }
    }
}

/// Why the other members are unreachable. Often they share one reason, such as an expired
/// certificate.
fn describe_unreachable(node: &Node) -> String {
    let members = node.state.tenants.members();
    let net = &node.cluster.net;
    let mut all: Vec<String> = members
        .iter()
        .filter_map(|member| {
            Some(format!(
                "{}: {}",
                member.name,
                net.last_error_of(member.id)?
            ))
        })
        .collect();
    all.sort_unstable();
    all.join("; ")
}
