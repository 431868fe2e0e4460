//! The target of a move. Its leader validates and commits each step that the source sends. All
//! progress is replicated state, so the leader can change between any two steps.

use crate::moves::error::{MoveError, refused, unavailable};
use crate::moves::leader::{Event, Leader, commit_step, find, serves};
use crate::moves::level::check_request;
use crate::moves::orders::check_quarantine;
use crate::moves::risks::{is_subset, other_tenants};
use bytes::Bytes;
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{
    BackupState, CopyState, Offer, Protections, TransferRequest, TransferResponse,
};
use holdfast_state::{
    Command, CopyPath, ImportStep, MovePhase, MoveStep, Refusal, ServingState, Tenant,
    TenantRecord, TenantUid, Validator,
};
use std::sync::Arc;

const VALIDATOR: Validator = Validator(CopyPath::Move);

/// Does one step for the source, and reports the copy afterwards. The request is untrusted.
pub fn receive(
    leader: &dyn Leader,
    mut request: TransferRequest,
) -> Result<TransferResponse, MoveError> {
    let number = |bytes: &[u8]| {
        bytes
            .try_into()
            .map(u128::from_be_bytes)
            .map_err(|_| unreadable())
    };
    let mut call = TransferCall {
        leader,
        uid: TenantUid(number(&request.tenant_uid)?),
        id: number(&request.move_id)?,
    };
    call.linearize(request.step.as_ref())?;
    if let Some((CopyState::Open, _)) = call.copy() {
        // The copy already serves clients, so no step is left. Reporting that can only make the
        // source give up the tenant, so even a restored target, with another cluster id, does it.
        request.step = None;
    } else if ![0, leader.cluster_id()].contains(&request.cluster_id) {
        return Err(unavailable(
            "this is not the cluster with which the move began",
        ));
    }
    if let Some(Step::DiscardSeconds(0)) = request.step {
        // A source that aborts before its fence may not have offered its latest copy yet.
        call.id = call.earlier_copy().unwrap_or(call.id);
    }
    let level = leader.tenants().members().level();
    check_request(&request, level)?;
    let mut response = TransferResponse {
        level,
        cluster_id: leader.cluster_id(),
        hash: request.step.map_or(Ok(0), |step| call.run(step))?,
        protections: request.wants_protections.then(|| Protections {
            other_tenants: Some(other_tenants(leader.tenants(), call.uid)),
            ..leader.protections()
        }),
        serves: Some(false),
        ..TransferResponse::default()
    };
    if let Some((state, tenant)) = call.copy() {
        response.set_state(state);
        (response.revision, response.compacted) = (tenant.revision(), tenant.compacted().max(0));
        response.set_backup(leader.backup(tenant.id, call.id));
        let backup_lacks_keys =
            response.backup() == BackupState::Done && tenant.serving.has_unfinished_import();
        if backup_lacks_keys
            || tenant.quarantine.is_active()
            || tenant.serving.is(ServingState::AwaitingRollback)
        {
            // The source's copy may be the last good one.
            response.set_backup(BackupState::Pending);
        }
    }
    if let Some((tenant, record)) = find(leader.tenants(), call.uid) {
        response.serves = Some(serves(&record));
        if response.state() == CopyState::Open && record.is_elsewhere() {
            // The tenant has moved on, and this cluster keeps a later copy than the source's.
            response.set_backup(BackupState::Done);
        }
        if request.has_seen_second_copy && serves(&record) {
            leader.notify(&tenant, Event::SecondCopy);
        }
    }
    Ok(response)
}

fn source_cluster(record: &TenantRecord) -> u64 {
    record
        .last_move
        .as_ref()
        .map_or(0, |last| last.source_cluster)
}

fn unreadable() -> MoveError {
    refused("it cannot read the request; the source may have a newer release")
}

/// One request of the source, for the move `id` of the tenant `uid`.
struct TransferCall<'a> {
    leader: &'a dyn Leader,
    uid: TenantUid,
    id: u128,
}

impl TransferCall<'_> {
    /// Waits until all committed commands are applied. A tenant in quarantine applies nothing, so
    /// only the registry is awaited then. That suffices for a fenced source to abort or complete
    /// its move, and other steps fail.
    fn linearize(&self, step: Option<&Step>) -> Result<(), MoveError> {
        let found = find(self.leader.tenants(), self.uid);
        let Some(Err(error)) = found.map(|(tenant, _)| check_quarantine(&tenant)) else {
            return self.leader.linearize(self.uid);
        };
        self.leader.linearize(TenantUid::default())?;
        match (self.copy(), step) {
            (None | Some((CopyState::Open | CopyState::Discarded, _)), _)
            | (_, Some(Step::DiscardSeconds(_))) => Ok(()),
            _ => Err(error),
        }
    }

    /// The copy of this move. No step reaches any other tenant.
    fn copy(&self) -> Option<(CopyState, Arc<Tenant>)> {
        let (tenant, record) = find(self.leader.tenants(), self.uid)?;
        let (last, transfers) = (record.last_move.as_deref()?, tenant.serving.transfers());
        let state = match self.id {
            0 => return None,
            id if id == last.arrived_by => CopyState::Open,
            id if id != last.id || !record.is_receiving() => return None,
            _ if record.is_deleted() => CopyState::Discarded,
            _ if transfers.serving_state() != ServingState::Elsewhere => CopyState::Complete,
            _ if !transfers.lacks_history() => CopyState::Following,
            _ if tenant.revision() > 1 || transfers.held.bytes > 0 => CopyState::Copying,
            _ => CopyState::Empty,
        };
        Some((state, tenant))
    }

    /// The id of an unopened copy that an offer of this move would replace.
    fn earlier_copy(&self) -> Option<u128> {
        let (_, record) = find(self.leader.tenants(), self.uid)?;
        let id = record.last_move.as_ref()?.id;
        (record.is_receiving() && id < self.id).then_some(id)
    }

    /// Returns the checksum, if the step asks for one. A step that does not fit the copy is
    /// skipped.
    fn run(&self, step: Step) -> Result<u32, MoveError> {
        use CopyState::{Complete, Copying, Empty, Following};
        let tenants = self.leader.tenants();
        match (step, self.copy()) {
            (Step::Check(offer), _) => {
                let record = self.accept(&offer)?;
                tenants
                    .registry()
                    .check_receivable(&record)
                    .map_err(Refusal::from)?;
            }
            (Step::Offer(offer), None) if self.id != 0 => {
                let record = self.accept(&offer)?;
                let source = source_cluster(&record);
                self.commit(MoveStep::Receive(record))?;
                if let Some((_, tenant)) = self.copy() {
                    self.leader.notify(&tenant, Event::Receiving(source));
                }
                // Check again: the tenant's share of the cluster's leases is known only once its
                // copy exists.
                self.accept(&offer)?;
            }
            (Step::Offer(offer), Some((Empty | Copying | Following, _))) => {
                drop(self.accept(&offer)?)
            }
            (Step::Import(command), Some((Empty | Copying | Following, tenant))) => {
                self.import(&tenant, command)?
            }
            (Step::HashRowsAfter(after), Some((Empty | Copying | Following, tenant))) => {
                return Ok(tenants.export(&tenant)?.hash_rows(after)?);
            }
            (Step::HashState(_), Some((Complete, tenant))) => {
                return Ok(tenants.export(&tenant)?.hash_state()?);
            }
            (Step::Open(offer), Some((Complete, tenant))) => self.open(&offer, &tenant)?,
            (Step::DiscardSeconds(seconds), Some((state, tenant))) => {
                self.commit(MoveStep::Discard(
                    self.leader.unix_now() + u64::from(seconds),
                ))?;
                // The source repeats this step to shorten the time for which the copy is kept.
                if state != CopyState::Discarded {
                    self.leader.notify(&tenant, Event::Discarded);
                }
            }
            _ => {}
        }
        Ok(0)
    }

    fn open(&self, offer: &Offer, tenant: &Arc<Tenant>) -> Result<(), MoveError> {
        // The step that has completed the copy may not be in the store yet.
        self.leader.linearize(self.uid)?;
        self.leader.tenants().export(tenant)?.validate()?;

        let record = self.accept(offer)?;
        let source = source_cluster(&record);
        self.commit(MoveStep::Open(record))?;
        if let Some((CopyState::Open, _)) = self.copy() {
            let event = match offer.backup_time_ms {
                Some(time_ms) => Event::Restored(source, time_ms),
                None => Event::Arrived(source),
            };
            self.leader.notify(tenant, event);
        }
        Ok(())
    }

    fn commit(&self, step: MoveStep) -> Result<(), MoveError> {
        commit_step(self.leader, self.uid, self.id, step)
    }

    fn import(&self, tenant: &Tenant, mut encoded: Bytes) -> Result<(), MoveError> {
        use ImportStep::{AdoptAll, Follow, Rows};
        self.leader.make_room(tenant, encoded.len() as u64)?;
        let Ok(Some((_, _, Command::Import(step @ (Rows { .. } | Follow { .. } | AdoptAll))))) =
            Command::decode_next(&mut encoded)
        else {
            return Err(unreadable());
        };
        VALIDATOR.step(&step)?;
        self.leader.commit(tenant.id, Command::Import(step))
    }

    /// Unlike a running source, a backup does not prove that no third cluster has the tenant.
    fn check_not_moved_on(&self, sent: &TenantRecord) -> Result<(), MoveError> {
        let source = sent.last_move.as_ref().map(|last| last.source_cluster);
        match find(self.leader.tenants(), self.uid).and_then(|(_, own)| own.last_move.clone()) {
            Some(last) if last.phase == MovePhase::Moved && Some(last.target_cluster) != source => {
                Err(refused(format!(
                    "the tenant has moved from here to cluster {:x}, which has not written this \
                     backup: if that is lost, too, first open or delete the moved copy",
                    last.target_cluster
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks what the registry cannot, and returns the record for this cluster.
    fn accept(&self, offer: &Offer) -> Result<Box<TenantRecord>, MoveError> {
        let mut record = TenantRecord::from_bytes(offer.record.clone()).ok_or_else(unreadable)?;
        (record.uid, record.created_at) = (self.uid, self.leader.unix_now());
        record.last_move.get_or_insert_default().id = self.id;
        VALIDATOR.settings(&record)?;
        if offer.backup_time_ms.is_some() {
            self.check_not_moved_on(&record)?;
        }
        let own = self.leader.protections();
        if offer.is_strict != own.is_strict {
            return Err(refused("it has another profile than the source"));
        }
        if record.accepts_platform_ca && !is_subset(&own.platform_ca_keys, &offer.platform_ca_keys)
        {
            return Err(refused(
                "the tenant accepts the platform's CA, and the source has not shown that it is \
                 the same as here: let the tenant accept only CAs of its own",
            ));
        }
        let copy = self.copy().map(|(_, tenant)| tenant);
        self.leader.admit(offer, &record, copy.as_deref())?;
        Ok(Box::new(record))
    }
}
