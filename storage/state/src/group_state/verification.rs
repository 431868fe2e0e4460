//! Reads and hashes the stored data of tenants as of one log entry.
//!
//! [`crate::Command::Verify`] makes each member keep a view of its state at that entry, as
//! CockroachDB's consistency checker does. So later commands and a member's lag change no hash.

use crate::kv::etcd_row::encode_as_etcd;
use crate::records::error::RestoreError;
use crate::records::tenant_records::TenantRecords;
use crate::tenant_state::index::build_index;
use crate::tenant_state::quarantine::QuarantineCause;
use crate::tenant_state::{Tenant, hash_of_auth};
use futures::channel::oneshot;
use holdfast_storage::backend::StoreView;
use holdfast_storage::mvcc::{Mvcc, Snapshot};
use holdfast_storage::{Revision, TenantId, crc32c};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a row or lease counts for in a step besides its bytes, so that steps take similar times.
const ROW_COST_BYTES: u64 = 256;
/// The bytes that reading one tenant's state records counts for in a step.
const TENANT_COST_BYTES: u64 = 16 << 10;

/// The hash of each tenant's keys, users, roles and leases, or why they cannot be read. A hash
/// would confirm guesses about the data, so only members may see it.
pub type TenantHashes = BTreeMap<TenantId, Result<u32, String>>;

/// The work for one [`crate::Command::Verify`].
pub struct Verification {
    /// The log index of the command.
    pub index: u64,
    progress: Mutex<Progress>,
}

struct Progress {
    /// The scans of tenants that have not reached the entry yet.
    later: Vec<oneshot::Receiver<TenantScan>>,
    pending: Vec<TenantScan>,
    hashes: TenantHashes,
}

/// The progress of hashing one tenant.
pub(crate) struct TenantScan {
    id: TenantId,
    tenant: Arc<Tenant>,
    /// [`crate::Quarantine::changes`] at the time of the view.
    quarantine_changes: u64,
    /// It keeps old files of the store.
    view: Arc<StoreView>,
    /// `None` if the index was not loaded, until the scan begins.
    index: Option<Snapshot>,
    /// The next row; `None` until the records are hashed.
    next: Option<Revision>,
    hash: u32,
}

impl Verification {
    pub(super) fn new(
        index: u64,
        pending: Vec<TenantScan>,
        later: Vec<oneshot::Receiver<TenantScan>>,
    ) -> Verification {
        let hashes = TenantHashes::new();
        let progress = Mutex::new(Progress {
            later,
            pending,
            hashes,
        });
        Verification { index, progress }
    }

    /// Reads about `bytes` more. Returns the hashes when all tenants are read.
    pub fn step(&self, mut bytes: u64) -> Option<TenantHashes> {
        let progress = &mut *self.progress.lock();
        // Take the scans of the tenants that have reached the entry since the last step.
        progress.later.retain_mut(|later| {
            let scan = later.try_recv().ok().flatten();
            scan.map(|scan| progress.pending.push(scan)).is_none()
        });
        while let Some(scan) = progress.pending.last_mut() {
            if bytes == 0 {
                return None;
            }
            let hash = match scan.was_quarantined() {
                true => Err("it is in quarantine".to_owned()),
                false => scan
                    .advance(&scan.view.clone(), &mut bytes)
                    .transpose()?
                    .map_err(|error| scan.fail(&error)),
            };
            progress.hashes.insert(scan.id, hash);
            progress.pending.pop();
        }
        progress.later.is_empty().then(|| progress.hashes.clone())
    }
}

impl TenantScan {
    /// The index and the view must have the same commands.
    pub(crate) fn of(tenant: &Arc<Tenant>, view: Arc<StoreView>) -> TenantScan {
        TenantScan {
            id: tenant.id,
            tenant: tenant.clone(),
            quarantine_changes: tenant.quarantine.changes(),
            view,
            index: tenant.index.read().loaded().map(Mvcc::snapshot),
            next: None,
            hash: 0,
        }
    }

    fn was_quarantined(&self) -> bool {
        self.tenant
            .quarantine
            .check_since(self.quarantine_changes)
            .is_err()
    }

    /// Handles a failed scan, and returns its reason. The store detects damaged files itself, but
    /// not invalid contents.
    fn fail(&self, error: &RestoreError) -> String {
        if !matches!(error, RestoreError::Read(_)) {
            self.tenant
                .quarantine
                .begin(QuarantineCause::Damaged, &error.redacted());
        }
        error.redacted()
    }

    /// Hashes the state records, and builds the index if necessary. Returns where the rows begin.
    fn begin(&mut self, view: &StoreView, budget: &mut u64) -> Result<Revision, RestoreError> {
        let records = TenantRecords::read(view, self.id)?;
        let compacted = records.compacted.unwrap_or(-1);
        let add =
            |hash, numbers: [i64; 2]| crc32c(hash, numbers.map(i64::to_le_bytes).as_flattened());
        self.hash = add(hash_of_auth(&records.auth), [records.revision, compacted]);
        for (id, lease) in &records.leases {
            let owner = lease.owner.as_ref().map(|owner| owner.as_bytes());
            self.hash = crc32c(
                add(self.hash, [*id, lease.ttl_secs]),
                owner.unwrap_or_default(),
            );
        }
        let cost = TENANT_COST_BYTES + ROW_COST_BYTES * records.leases.len() as u64;
        *budget = budget.saturating_sub(cost);
        if self.index.is_none() {
            let headers = view.row_headers(self.id);
            let (mvcc, _) = build_index(self.id, records.revision, compacted, headers)?;
            self.index = Some(mvcc.snapshot());
        } else {
            // Read the row headers only to detect damage. They are in files of their own, which the
            // next start needs.
            view.row_headers(self.id)
                .try_for_each(|header| header.map(drop))?;
        }
        Ok(Revision::first(0))
    }

    /// Returns the hash, or `None` if the budget ends before the rows.
    fn advance(&mut self, view: &StoreView, budget: &mut u64) -> Result<Option<u32>, RestoreError> {
        let from = match self.next {
            Some(next) => next,
            None => self.begin(view, budget)?,
        };
        let mut encoded = Vec::new();
        for row in view.scan(self.id, from, i64::MAX) {
            let row = row?;
            if *budget == 0 {
                self.next = Some(row.revision);
                return Ok(None);
            }
            encoded.clear();
            encode_as_etcd(&row, &mut encoded);
            *budget = budget.saturating_sub(ROW_COST_BYTES + encoded.len() as u64);
            // Each member removes compacted rows at its own pace.
            let is_compacted = self.index.as_ref().is_some_and(|index| {
                let kept = || index.get_at(&row.key, index.compacted());
                row.revision.main <= index.compacted()
                    && kept().is_none_or(|version| version.modified != row.revision)
            });
            if !is_compacted {
                self.hash = crc32c(self.hash, &encoded);
            }
        }
        Ok(Some(self.hash))
    }
}
