//! Implements the traits `Leader` and `Link` that `holdfast_replica::moves` needs, with injected
//! faults.

use super::cluster::Cluster;
use super::world::World;
use holdfast_auth::Caller;
use holdfast_proto::fleet::{BackupState, Offer, Protections, TransferRequest, TransferResponse};
use holdfast_replica::moves::{Event, Leader, Link, MoveError, PendingResponse};
use holdfast_state::{Command, Tenant, TenantRecord, TenantUid, Tenants};
use holdfast_storage::TenantId;
use std::any::Any;
use std::cell::Cell;
use std::time::Duration;

/// A task is cancelled after this many pauses, so that the calls around it continue.
const PAUSES_MAX: u32 = 4;

/// Gives a request to a target that has no faults.
pub fn receive(cluster: &Cluster, request: TransferRequest) -> Result<TransferResponse, MoveError> {
    holdfast_replica::moves::receive(
        &Member {
            cluster,
            simulation: None,
            pauses: Cell::new(0),
        },
        request,
    )
}

/// One task of a leader.
pub(super) struct Member<'a> {
    cluster: &'a Cluster,
    /// The world and this cluster's index in it. `None` for a target without faults.
    simulation: Option<(&'a World, usize)>,
    pauses: Cell<u32>,
}

fn lost<T>(what: &str) -> Result<T, MoveError> {
    Err(MoveError::Unavailable(format!("{what} is lost")))
}

impl<'a> Member<'a> {
    pub(super) fn new(world: &'a World, side: usize, cluster: &'a Cluster) -> Member<'a> {
        Member {
            cluster,
            simulation: Some((world, side)),
            pauses: Cell::new(0),
        }
    }

    /// Lets other events happen, and fails unless this member still leads.
    fn wait(&self) -> Result<(), MoveError> {
        let Some((world, side)) = self.simulation else {
            return Ok(());
        };
        world.interleave();
        match world.cluster(side) {
            Some(leader) if std::ptr::eq(&*leader, self.cluster) => Ok(()),
            _ => lost("the leadership"),
        }
    }
}

impl Leader for Member<'_> {
    fn tenants(&self) -> &Tenants {
        &self.cluster.tenants
    }

    fn cluster_id(&self) -> u64 {
        self.cluster.id
    }

    fn unix_now(&self) -> u64 {
        self.simulation.map_or(1, |(world, _)| world.now.get())
    }

    fn elapsed(&self) -> Duration {
        Duration::from_secs(self.unix_now())
    }

    fn protections(&self) -> Protections {
        Protections::default()
    }

    fn backup(&self, tenant: TenantId, move_id: u128) -> BackupState {
        self.simulation.map_or(BackupState::Off, |(world, side)| {
            world
                .side(side)
                .backup_state(self.cluster.id, tenant, move_id)
        })
    }

    fn pause(&self, time: Duration) -> Result<(), MoveError> {
        self.pauses
            .set(self.pauses.get() + u32::from(!time.is_zero()));
        if self.pauses.get() > PAUSES_MAX {
            return lost("the task");
        }
        self.wait()
    }

    fn linearize(&self, _: TenantUid) -> Result<(), MoveError> {
        self.wait()
    }

    fn commit(&self, tenant: TenantId, command: Command) -> Result<(), MoveError> {
        self.wait()?;
        let Some((world, side)) = self.simulation else {
            return Ok(self
                .cluster
                .apply(tenant, &Caller::Server, &command)
                .map(drop)?);
        };
        if world.is_faulty(4) {
            // It is committed before the next command, unless the leader changes first.
            world.side(side).uncommitted.push((tenant, command));
            return lost("the result");
        }
        world.apply(side, tenant, &Caller::Server, &command)?;
        self.wait()
    }

    fn verify(&self, _: TenantId) -> Result<(), MoveError> {
        self.wait()
    }

    fn acquire_copy_permit(&self) -> Result<Box<dyn Any>, MoveError> {
        Ok(Box::new(()))
    }

    fn admit(&self, _: &Offer, _: &TenantRecord, _: Option<&Tenant>) -> Result<(), MoveError> {
        match self.simulation.is_some_and(|(world, _)| world.is_faulty(2)) {
            true => Err(MoveError::Refused("its disks are full".to_owned())),
            false => Ok(()),
        }
    }

    fn make_room(&self, _: &Tenant, _: u64) -> Result<(), MoveError> {
        Ok(())
    }

    fn notify(&self, _: &Tenant, event: Event<'_>) {
        if let (Some((world, side)), Event::SecondCopy) = (self.simulation, event) {
            world.side(side).knows_of_second_copy = true;
        }
    }
}

impl Link for Member<'_> {
    fn send(&self, request: TransferRequest) -> PendingResponse {
        let response = self.simulation.map_or(lost("the link"), |(world, side)| {
            world.call(1 - side, request)
        });
        Box::new(|| response)
    }
}

impl World {
    /// Sends a request over the network, which can lose or delay it, or lose its response.
    pub(super) fn call(
        &self,
        to: usize,
        request: TransferRequest,
    ) -> Result<TransferResponse, MoveError> {
        if self.is_cut.get() {
            return lost("the link");
        }
        if self.is_faulty(4) {
            self.side(to).delayed.push(request);
            return lost("the request");
        }
        let Some(target) = self.cluster(to) else {
            return lost("the target");
        };
        let response = holdfast_replica::moves::receive(&Member::new(self, to, &target), request);
        self.interleave();
        if self.is_faulty(4) {
            lost("the response")
        } else {
            response
        }
    }
}
