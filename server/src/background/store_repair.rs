//! The persister's part in the repair of a whole store (`docs/internals/store-repair.md`).
//!
//! A start that finds the store damaged moves it aside, and waits for another member's snapshot.
//! This module keeps the file `peers` up to date, so that such a start knows the members. It also
//! reports the end of the repair, and later deletes the damaged store.

use holdfast_login::unix_now;
use holdfast_node::Node;
use holdfast_state::Membership;
use holdfast_storage::TenantId;
use holdfast_storage::backend::PersistError;
use holdfast_storage::datadir::{DamagedStore, PeersFile};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a damaged store is kept for diagnosis: long enough for a weekend.
const RETENTION_SECS: u64 = 3 * 86_400;
/// The pause after a file could not be written or removed.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How long startup waits for the file `peers`. A disk that cannot write it must not keep the
/// member from serving.
const PEERS_FILE_TIMEOUT: Duration = Duration::from_secs(5);
const PEERS_FILE_POLL_INTERVAL: Duration = Duration::from_millis(10);

fn peers_file(node: &Node) -> PeersFile {
    let keyring = node.state.tenants.store().keyring().cloned();
    PeersFile::new(&node.config.data_dir, keyring)
}

/// Waits until the persister has written the file `peers` for the first time. A member that is
/// ready counts as redundancy, but without that file it could not repair a damaged catalog.
pub(crate) async fn wait_for_peers_file(node: &Node) {
    if node.state.tenants.members().len() <= 1 {
        return;
    }
    let (file, started_at) = (peers_file(node), Instant::now());
    let poll = tokio::task::spawn_blocking(move || {
        while file.read().is_none() && started_at.elapsed() < PEERS_FILE_TIMEOUT {
            std::thread::sleep(PEERS_FILE_POLL_INTERVAL);
        }
    });
    // The read may hang. The persister reports a write that fails.
    let _ = tokio::time::timeout(PEERS_FILE_TIMEOUT, poll).await;
}

pub(crate) struct StoreRepair {
    damaged_stores: Vec<DamagedStore>,
    /// The only tenants of which the damaged stores still have files; `None` if they are whole.
    kept_tenants: Option<Vec<TenantId>>,
    /// The members in the file `peers`.
    recorded_members: Arc<Membership>,
    awaits_snapshot: bool,
    retry_at: Instant,
}

impl StoreRepair {
    /// Writes audit records for the damage that the startup has found.
    pub(crate) fn new(
        node: &Node,
        damaged_stores: Vec<DamagedStore>,
        was_log_cut: bool,
    ) -> StoreRepair {
        let (audit, awaits_snapshot) = (&node.cluster.audit, node.raft.status.is_state_lost());
        if was_log_cut {
            audit.record_member_repair("a damaged part of the raft log was cut away");
        }
        if awaits_snapshot {
            audit.record_member_repair("the store is damaged, and waits for a snapshot");
        }
        StoreRepair {
            damaged_stores,
            kept_tenants: None,
            recorded_members: Arc::default(),
            awaits_snapshot,
            retry_at: Instant::now(),
        }
    }

    /// Whether removed tenants must not be reported as erased yet, because a damaged store may
    /// still have their data.
    pub(super) fn delays_erasures(&self, node: &Node) -> bool {
        let is_removed = |id: &TenantId| node.state.tenants.get(*id).is_none();
        let kept = self.kept_tenants.as_ref();
        !self.damaged_stores.is_empty() && kept.is_none_or(|kept| kept.iter().any(is_removed))
    }

    /// Does the work that is due. Fails if the catalog is damaged and the process should end, so
    /// that its next start repairs it.
    pub(super) fn step(&mut self, node: &Node) -> Result<(), PersistError> {
        if !node.raft.status.is_state_lost() && std::mem::take(&mut self.awaits_snapshot) {
            tracing::warn!("repaired the store with another member's snapshot");
            node.cluster
                .audit
                .record_member_repair("the store was repaired with a snapshot");
        }
        if Instant::now() >= self.retry_at {
            self.record_members(node);
            self.remove_damaged_stores(node);
        }
        // A member that cannot be repaired is more useful while it runs.
        match node.config.auto_repair && self.recorded_members.len() > 1 {
            true => node.state.tenants.store().check_catalog(),
            false => Ok(()),
        }
    }

    fn record_members(&mut self, node: &Node) {
        let members = node.state.tenants.members();
        if members.is_empty() || Arc::ptr_eq(&members, &self.recorded_members) {
            return;
        }
        match peers_file(node).write(&members.encode_list()) {
            Ok(()) => self.recorded_members = members,
            Err(error) => {
                tracing::warn!(%error, "cannot record the members in the data directory; retrying later");
                self.retry_at = Instant::now() + RETRY_INTERVAL;
            }
        }
    }

    fn remove_damaged_stores(&mut self, node: &Node) {
        let tenants = &node.state.tenants;
        self.damaged_stores
            .retain(|store| store.path().try_exists().unwrap_or(true));
        if self.damaged_stores.is_empty() || !node.lifecycle.is_ready() {
            return;
        }
        // A tenant may have been removed between the damage and the snapshot. Only its key in the
        // keyring shows that, so without encryption, assume it if any tenant was ever removed.
        let may_have_removed_tenant = tenants.pending_erasures() > 0
            || (tenants.store().keyring().is_none() && tenants.registry().has_former());
        let must_erase = may_have_removed_tenant && self.delays_erasures(node);
        // A damaged store may have the last copy of the rows of a tenant in quarantine.
        let kept = Vec::from_iter(tenants.quarantined().iter().map(|tenant| tenant.id));
        for store in &self.damaged_stores {
            let is_old = unix_now().saturating_sub(store.moved_at) > RETENTION_SECS;
            if must_erase || (kept.is_empty() && (is_old || node.store.disks.is_low())) {
                let path = store.path().display();
                if let Err(error) = store.remove_except(&kept) {
                    tracing::warn!(%path, %error, "cannot remove a damaged store; retrying later");
                    self.retry_at = Instant::now() + RETRY_INTERVAL;
                    return;
                }
                tracing::info!(%path, kept_tenants = kept.len(), "removed a damaged store");
            }
        }
        if must_erase {
            self.kept_tenants = Some(kept);
        }
    }
}
