//! Periodic work of the main thread: signals, reloads of changed files, certificate expiry, and
//! systemd notifications.

use super::clock_watch::ClockWatch;
use super::notify::Notifier;
use super::stop_signals::Stop;
use super::{AnyError, chain};
use crate::metrics::Metrics;
use crate::security::profile_upgrade;
use crate::security::tenants::TenantConnections;
use crate::security::tls::{self, ListenerTls};
use holdfast_certs::DevCa;
use holdfast_login::unix_now;
use holdfast_node::{Node, audit};
use holdfast_storage::datadir::DataDir;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// How often TLS files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How often certificates are checked for expiry.
const ENDINGS_INTERVAL: Duration = Duration::from_secs(10);

/// How often the quick start's certificates are checked for renewal.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3600);

/// The handled signals.
pub(super) struct Signals {
    stop: Stop,
    hangup: Signal,
}

impl Signals {
    pub(super) fn new() -> std::io::Result<Signals> {
        Ok(Signals {
            stop: Stop::new()?,
            hangup: signal(SignalKind::hangup())?,
        })
    }
}

/// Exits if the data directory was moved away or another disk was mounted over it. A graceful
/// shutdown would write to the wrong place.
fn end_if_moved(data_dir: &DataDir) {
    if let Err(error) = data_dir.check_in_place() {
        tracing::error!(%error, "stopping because of a fatal error");
        std::process::exit(1);
    }
}

/// Periodic work of the main thread.
pub(super) struct Supervisor<'a> {
    pub(super) node: &'a Arc<Node>,
    pub(super) metrics: &'a Arc<Metrics>,
    pub(super) data_dir: &'a DataDir,
    pub(super) tls: Option<&'a ListenerTls>,
    pub(super) tenants: Arc<TenantConnections>,
    pub(super) notifier: &'a Notifier,
    /// The CA of the quick start, if that is used.
    pub(super) ca: Option<&'a DevCa>,
}

impl Supervisor<'_> {
    /// Handles signals and timers until shutdown, or until a core thread fails.
    pub(super) async fn run_until_shutdown(
        &self,
        mut signals: Signals,
        failures: &mut tokio::sync::mpsc::UnboundedReceiver<String>,
    ) -> Result<(), AnyError> {
        let mut reload = tokio::time::interval(RELOAD_INTERVAL);
        let mut clock = ClockWatch::new();
        let (mut unkept, mut level_error) = (None, None);
        let mut member_changes = self.node.cluster.member_changes.clone();
        let mut renewal = tokio::time::interval(RENEWAL_INTERVAL);
        let mut endings = tokio::time::interval(ENDINGS_INTERVAL);
        let every = self.notifier.watchdog_interval();
        let mut watchdog =
            tokio::time::interval(every.map_or(RENEWAL_INTERVAL, |it| it.min(RELOAD_INTERVAL)));
        let mut ticks = None;
        loop {
            tokio::select! {
                () = signals.stop.asked() => return Ok(()),
                _ = signals.hangup.recv() => self.reload_on_signal(),
                _ = reload.tick() => {
                    end_if_moved(self.data_dir);
                    let set_by = clock.was_set();
                    if let Some(set_by) = set_by {
                        self.node.cluster.net.clocks().own_was_set(set_by);
                    }
                    self.reload(set_by.is_some());
                    self.node.security.tokens.withdraw_keys(unix_now());
                    self.keep_profile(&mut unkept);
                    self.record_level(&mut level_error);
                    for notice in self.node.security.auditor.notices() {
                        tracing::warn!(%notice, "audit log");
                    }
                }
                Ok(()) = member_changes.changed() => self.record_level(&mut level_error),
                _ = renewal.tick() => self.renew(),
                _ = endings.tick() => self.tell_endings(),
                _ = watchdog.tick(), if every.is_some() => self.feed_watchdog(&mut ticks),
                failure = failures.recv() => return Err(failure.unwrap_or_default().into()),
            }
        }
    }

    /// Resets systemd's watchdog unless raft's loop is stuck. It can wait for a hung disk while it
    /// installs a snapshot, but a restart would not help then.
    fn feed_watchdog(&self, ticks: &mut Option<u64>) {
        if ticks.replace(self.node.raft.status.ticks()) != *ticks || self.node.has_hung_disk() {
            self.notifier.alive();
        }
    }

    /// Writes a changed profile. Called again after a failure, but logs each error only once.
    fn keep_profile(&self, told: &mut Option<String>) {
        match profile_upgrade::keep_profile(self.node, self.data_dir) {
            Ok(false) => {}
            Ok(true) => tracing::warn!("the cluster has profile strict now: restart this member"),
            Err(error) => {
                let text = Some(error.to_string());
                if *told != text {
                    tracing::error!(%error, "cannot write the new profile");
                    *told = text;
                }
            }
        }
    }

    /// Writes a changed format level, and logs each error only once.
    fn record_level(&self, logged: &mut Option<String>) {
        if let Err(error) = self.node.record_level(self.data_dir)
            && logged.replace(error.to_string()) != *logged
        {
            tracing::error!(%error, "cannot record the format level in the data directory");
        }
    }

    /// Also reloads what only SIGHUP reloads: the audit log's rules and files, and the keys of
    /// external token issuers.
    fn reload_on_signal(&self) {
        self.reload(false);
        let node = self.node;
        if let Err(error) = reload_audit(node) {
            tracing::error!(error = %chain(&*error), "cannot reload the audit log's rules; keeping the current ones");
        }
        if let Err(error) = node.security.tokens.reload() {
            tracing::error!(error = %chain(&error), "cannot reload the token keys; keeping the current ones");
        }
    }

    fn reload(&self, clock_was_set: bool) {
        if let Some(tls) = self.tls {
            tls.poll(self.metrics, clock_was_set);
        }
        if let Some(tls) = &self.node.cluster.tls {
            tls::poll_peers(tls, self.metrics);
        }
        if let Some(tls) = &self.node.fleet_tls {
            tls::poll_fleet(tls, self.metrics);
        }
    }

    /// Reports expiring certificates in the status for clients, the metrics and the log.
    fn tell_endings(&self) {
        let cluster = &self.node.cluster;
        let now = tls::endings(self.tls, cluster.tls.as_deref());
        self.metrics.certificates.certificates_ending(now.len());
        let mut known = cluster.certificate_endings.lock();
        for ending in now.iter().filter(|ending| !known.contains(ending)) {
            tracing::warn!("{ending}");
        }
        *known = now;
    }

    /// Warns about expiring CAs of tenants and revocation lists. Renews the quick start's
    /// certificates, which the next reload then loads.
    fn renew(&self) {
        crate::security::client_ca_expiry::warn(self.node);
        if let Some(tls) = self.tls {
            tls::warn_of_lists("clients", &tls.tls.report());
        }
        if let Some(tls) = &self.node.cluster.tls {
            tls::warn_of_lists("members", &tls.listener().report());
        }
        match self.ca.map(DevCa::renew) {
            Some(Err(error)) => {
                tracing::error!(%error, "cannot renew the quick start's certificates")
            }
            Some(Ok(renewed)) if !renewed.is_empty() => {
                let files: Vec<_> = renewed
                    .iter()
                    .map(|path| path.display().to_string())
                    .collect();
                tracing::info!(
                    files = files.join(", "),
                    "renewed the quick start's certificates"
                );
            }
            _ => {}
        }
    }
}

fn reload_audit(node: &Node) -> Result<(), AnyError> {
    let config = audit::config(
        &node.config,
        node.identity.profile,
        node.identity.cluster,
        node.security.audit_key.clone(),
    )?;
    for notice in node.security.auditor.reload(config)? {
        tracing::warn!(%notice, "audit log");
    }
    tracing::info!("reloaded the audit log's rules");
    Ok(())
}
