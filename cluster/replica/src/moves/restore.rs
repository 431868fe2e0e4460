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
    Command, ImportStep, Move, RowHash, RowSteps, TenantImage, TenantRecord, TenantUid, final_steps,
};
use holdfast_storage::TenantId;

const NO_PLATFORM_CA: &str = "the tenant's certificates from the lost platform's CA would not \
                              work. To keep them, give that CA as --source-ca-file, and use a \
                              target whose --trusted-ca-file has exactly the CAs of that file";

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

    /// Copies a tenant that is compacted at its revision, and opens it on the target.
    pub fn send(&self, tenant: &TenantImage) -> Result<(), MoveError> {
        check_levels(tenant.origin.level, self.target.level)?;
        let result = self.transfer(tenant, self.offer(tenant)?);
        if let Err(MoveError::Refused(_)) = result {
            // If this fails, the next attempt replaces the copy.
            let _ = (self.call)(&TransferRequest {
                step: Some(Step::DiscardSeconds(0)),
                ..self.request(tenant.settings.uid)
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
    fn offer(&self, tenant: &TenantImage) -> Result<Offer, MoveError> {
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
            ..tenant.settings.clone()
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
            bytes: tenant.counts.bytes,
            leases: tenant.records.leases.len() as u64,
            backup_time_ms: Some(tenant.origin.time_ms),
            ..found.offer
        })
    }

    fn transfer(&self, tenant: &TenantImage, offer: Offer) -> Result<(), MoveError> {
        let run = |step| {
            let copy = (self.call)(&TransferRequest {
                level: tenant.origin.level,
                step: Some(step),
                ..self.request(tenant.settings.uid)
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
        tenant.rows().try_each(|row| {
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
        final_steps(&tenant.stored_records(TenantId::DEFAULT), revision)
            .into_iter()
            .try_for_each(import)?;
        match run(Step::Open(offer))?.state() {
            CopyState::Open => Ok(()),
            _ => Err(refused("the target has not opened the copy")),
        }
    }
}
