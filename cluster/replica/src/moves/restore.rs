//! Sends a tenant from the backup of a lost cluster, in the place of that cluster's leader.
//!
//! The target sees a move with a single round. The sender keeps no state: after an interruption it
//! begins a copy with a later id, which replaces the unopened one.

use crate::moves::error::{MoveError, refused};
use crate::moves::level::{check_levels, target_protections};
use crate::moves::orders::inquiry;
use crate::moves::risks::{Assessment, Risk, origin_of};
use bytes::Bytes;
use holdfast_auth::Caller;
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{CopyState, Offer, Protections, TransferRequest, TransferResponse};
use holdfast_state::{
    Command, ImportStep, Move, RowHash, RowSteps, TenantRecord, TenantRecords, TenantUid,
    final_steps,
};
use holdfast_storage::{Row, TenantId};

const NO_PLATFORM_CA: &str = "the tenant's certificates from the lost platform's CA would not \
                              work. To keep them, give that CA as --source-ca-file, and use a \
                              target whose --trusted-ca-file has exactly the CAs of that file";

/// Passes rows to its argument, in the order of their revisions.
type ReadRows<'a> =
    &'a dyn Fn(&mut dyn FnMut(Row) -> Result<(), MoveError>) -> Result<(), MoveError>;

/// A tenant in a backup.
pub struct ArchivedTenant<'a> {
    /// Its record in the registry.
    pub record: &'a TenantRecord,
    /// Its decoded state records. On the target, the tenant has their revision and is compacted
    /// there.
    pub records: &'a TenantRecords,
    /// The state records for which `records` has no place, numbered as those of `default`.
    pub other_records: Vec<(Bytes, Bytes)>,
    /// The rows that this compaction keeps.
    pub read_rows: ReadRows<'a>,
    /// Their size for its quota.
    pub bytes: u64,
    /// The format level of the backup.
    pub level: u32,
    /// The time of its state, in milliseconds since the epoch.
    pub time_ms: u64,
}

/// Restores tenants of one lost cluster into one running cluster.
pub struct SiteRestore<'a> {
    /// Sends a request to the target's leader, and repeats it after passing failures.
    pub call: &'a dyn Fn(&TransferRequest) -> Result<TransferResponse, MoveError>,
    /// The target's response to [`SiteRestore::first_request`].
    pub target: &'a TransferResponse,
    /// See [`Move::id`].
    pub move_id: u128,
    /// The id of the lost cluster.
    pub source_cluster: u64,
    /// See [`Protections::platform_ca_keys`]. Empty if they are unknown.
    pub source_ca_keys: &'a [Bytes],
    /// Whether the backup is encrypted.
    pub is_encrypted: bool,
    /// The bits of the risks that the administrator accepts.
    pub accepted_risks: u32,
}

impl SiteRestore<'_> {
    /// Asks for the target's id and settings.
    pub fn first_request() -> TransferRequest {
        TransferRequest {
            wants_protections: true,
            ..inquiry(TenantUid::default(), &Move::default())
        }
    }

    /// Whether the target has the tenant already.
    pub fn is_present(&self, uid: TenantUid) -> Result<bool, MoveError> {
        Ok((self.call)(&self.request(uid))?.serves())
    }

    /// Copies a tenant, and opens it on the target.
    pub fn send(&self, tenant: &ArchivedTenant<'_>) -> Result<(), MoveError> {
        check_levels(tenant.level, self.target.level)?;
        let result = self.transfer(tenant, self.offer(tenant)?);
        if let Err(MoveError::Refused(_)) = result {
            // If this fails, the next attempt replaces the copy.
            let _ = (self.call)(&TransferRequest {
                step: Some(Step::DiscardSeconds(0)),
                ..self.request(tenant.record.uid)
            });
        }
        result
    }

    fn as_move(&self) -> Move {
        Move {
            id: self.move_id,
            source_cluster: self.source_cluster,
            ..Move::default()
        }
    }

    fn request(&self, uid: TenantUid) -> TransferRequest {
        TransferRequest {
            cluster_id: self.target.cluster_id,
            ..inquiry(uid, &self.as_move())
        }
    }

    /// Builds the offer that describes the tenant to the target, and refuses risks that were not
    /// accepted. A backup lacks the lost cluster's settings, so they are taken to equal the
    /// target's, except for what the backup's contents show.
    fn offer(&self, tenant: &ArchivedTenant<'_>) -> Result<Offer, MoveError> {
        let target = target_protections(self.target)?;
        let auth = &tenant.records.auth;
        let source = Protections {
            backs_up: true,
            encrypts_backups: self.is_encrypted,
            encrypts_disk: self.is_encrypted,
            oidc_origins: auth
                .issuers()
                .map(|(_, issuer)| origin_of(&issuer.url))
                .collect(),
            platform_ca_keys: self.source_ca_keys.to_vec(),
            ..target.clone()
        };
        let record = TenantRecord {
            last_move: Some(Box::new(self.as_move())),
            ..tenant.record.clone()
        };
        let mut found = Assessment::without_size(auth, &record, &source, target);
        for (risk, text) in &mut found.risks {
            // The advice for a move needs a running source.
            if matches!(risk, Risk::LockOut | Risk::PlatformCa) {
                NO_PLATFORM_CA.clone_into(text);
            }
        }
        if let Some(needed) = found.needed(self.accepted_risks) {
            return Err(refused(format!("it needs {needed}")));
        }
        Ok(Offer {
            bytes: tenant.bytes,
            leases: tenant.records.leases.len() as u64,
            backup_time_ms: Some(tenant.time_ms),
            ..found.offer
        })
    }

    fn transfer(&self, tenant: &ArchivedTenant<'_>, offer: Offer) -> Result<(), MoveError> {
        let run = |step| {
            let copy = (self.call)(&TransferRequest {
                level: tenant.level,
                step: Some(step),
                ..self.request(tenant.record.uid)
            })?;
            match copy.state() {
                CopyState::Missing | CopyState::Discarded => Err(refused(
                    "its copy on the target was deleted, or replaced by another restore",
                )),
                _ => Ok(copy),
            }
        };
        let import = |step| {
            let mut encoded = Vec::new();
            Command::Import(step).encode(TenantId::DEFAULT, &Caller::Server, &mut encoded);
            run(Step::Import(encoded.into())).map(drop)
        };

        // Create the copy on the target, send all rows, and compare their checksum.
        let (first, revision) = (
            run(Step::Offer(offer.clone()))?.revision,
            tenant.records.revision,
        );
        let (mut steps, mut hash) = (RowSteps::after(first), RowHash::default());
        (tenant.read_rows)(&mut |row| {
            hash.add(&row);
            steps.push(row).map_or(Ok(()), import)
        })?;
        steps.finish(revision).map_or(Ok(()), import)?;
        if run(Step::HashRowsAfter(first))?.hash != hash.value {
            return Err(refused("the copy differs from the backup"));
        }
        import(ImportStep::Follow {
            compacted: revision,
        })?;

        // Send the users, leases and other state records, and let the target begin to serve.
        let mut records = tenant.other_records.clone();
        records.extend(tenant.records.encode(TenantId::DEFAULT));
        records.sort_unstable();
        final_steps(&records, revision)
            .into_iter()
            .try_for_each(import)?;
        match run(Step::Open(offer))?.state() {
            CopyState::Open => Ok(()),
            _ => Err(refused("the target has not opened the copy")),
        }
    }
}
