//! Restores the replicated state from the store, and handles `--force-new-cluster`.

use super::disk::LockedDirectory;
use super::errors::BootError;
use holdfast_config::{Config, InitialMember, ListenUrl, Profile};
use holdfast_consensus::CoreError;
use holdfast_node::bootstrap::Identity;
use holdfast_node::bootstrap::{FOUNDING_INDEX, RESTORED_POSITION};
use holdfast_node::state::clock::Clock;
use holdfast_state::{Machine, MachineOptions, Member};
use holdfast_storage::backend::{Opened, Store};
use holdfast_storage::datadir;
use holdfast_storage::disk::RealDisk;
use holdfast_storage::lease::Millis;
use holdfast_storage::log::RaftLog;
use std::sync::Arc;

/// How often the remaining TTL of short leases is checkpointed, in milliseconds.
const LEASE_CHECKPOINT_INTERVAL: Millis = Millis(10_000);

/// The identity and initial membership that the state is restored with.
#[derive(Clone)]
pub(super) struct InitialMembership<'a> {
    pub(super) identity: &'a Identity,
    pub(super) founding: Vec<Member>,
    /// The identity file of a first start. It is written once the store contains the initial
    /// members.
    pub(super) to_write: Option<datadir::Identity>,
}

impl LockedDirectory {
    /// Builds the state machine from the store. On a first start, also writes the identity.
    pub(super) fn restore(
        &self,
        config: &Config,
        initial: InitialMembership<'_>,
        log: &RaftLog<RealDisk>,
        (store, opened): (Store, &Opened),
        clock: Clock,
    ) -> Result<Machine, BootError> {
        let InitialMembership {
            identity,
            founding,
            to_write,
        } = initial;
        let options = MachineOptions {
            quota_bytes: config.quota_backend_bytes,
            index_bytes_max: crate::background::idle_tenants::index_bytes_max(config),
            lease_checkpoint_interval: LEASE_CHECKPOINT_INTERVAL,
            lease_ownership: identity.profile == Profile::Strict,
            founding,
        };
        holdfast_state::check_stored_level(&store)?;
        if self.stored_identity.is_none() {
            // An earlier first start may have ended before it wrote the identity. Its settings may
            // have named other initial members, which the store still has.
            holdfast_state::reset_to_new_cluster(&store, opened.applied, &options.founding)?;
            store.persist()?;
            store.checkpoint()?;
        }
        let mut machine = Machine::restore(Arc::new(store), opened.applied, options, clock.now())?;
        machine.quarantine_by_name(config.quarantine_tenants.clone());
        self.check_store_fits_log(config, log, &machine, opened)?;
        if opened.applied == RESTORED_POSITION && log.last_index() == 0 {
            self.check_first_start_after_restore(config, &machine)?;
        }
        if machine.tenants().members().len() != 1 {
            // Checked at each start: without TLS, any client of the peer port can impersonate a
            // member.
            config.check_peer_security(identity.profile, [])?;
        }
        let is_forced = self.force_new_cluster(config, identity, log, &mut machine)?;
        if to_write.is_some() && !is_forced {
            // Sync before writing the identity, which marks the state as complete.
            sync(&machine)?;
        }
        // Remember that `--force-new-cluster` was applied, until a start without the flag.
        if is_forced || !config.force_new_cluster {
            self.data_dir.set_forced(is_forced)?;
        }
        if let Some(identity) = to_write {
            self.data_dir.write_identity(&identity)?;
        }
        Ok(machine)
    }

    /// Checks that the settings match the name and the members that the restore was given. Profile
    /// `etcd` skips this, as etcd does.
    fn check_first_start_after_restore(
        &self,
        config: &Config,
        machine: &Machine,
    ) -> Result<(), BootError> {
        let (Some(stored_identity), Profile::Strict) = (&self.stored_identity, self.profile) else {
            return Ok(());
        };
        let initial = |member: &Member| InitialMember {
            name: member.name.clone(),
            peer_urls: member
                .peer_urls
                .iter()
                .flat_map(|url| ListenUrl::parse_peer(url))
                .collect(),
        };
        let members: Vec<_> = machine.tenants().members().iter().map(initial).collect();
        Ok(config.check_restored(&stored_identity.name, &members)?)
    }

    /// Accepts an empty store beside a used log only during a repair. Otherwise its disk may just
    /// not be mounted.
    fn check_store_fits_log(
        &self,
        config: &Config,
        log: &RaftLog<RealDisk>,
        machine: &Machine,
        opened: &Opened,
    ) -> Result<(), BootError> {
        // The log was cut at `mark`, so it cannot bring an older store up to date.
        let (applied, mark) = (opened.applied.index, log.mark().index);
        // A member gets no entries before it knows its cluster's members. So with entries but no
        // members, the store was lost.
        if machine.tenants().members().is_empty() && log.last_index() > 0 {
            let lost = BootError::StoreLost {
                path: self.data_dir.store_dir(),
            };
            if applied > 0
                || self.data_dir.damaged_stores()?.is_empty()
                || self.repair_peers(config, log).is_err()
            {
                return Err(lost);
            }
        } else if applied < mark && mark > FOUNDING_INDEX {
            return Err(CoreError::Gap { applied, mark }.into());
        }
        Ok(())
    }

    /// Makes this member the only one of its cluster (`--force-new-cluster`), unless an earlier
    /// start already did. Returns whether it changed the membership.
    fn force_new_cluster(
        &self,
        config: &Config,
        identity: &Identity,
        log: &RaftLog<RealDisk>,
        machine: &mut Machine,
    ) -> Result<bool, BootError> {
        if !config.force_new_cluster {
            return Ok(false);
        }
        // Without an identity, the earlier start broke off, and its change does not count.
        if self.stored_identity.is_some() && self.data_dir.was_forced() {
            tracing::error!(
                "ignoring --force-new-cluster, which was already applied at an earlier start: it would remove the members that were added since. Remove the \
                 flag; after a start without it, it can be used again"
            );
            return Ok(false);
        }
        let members = machine.tenants().members();
        let removed: Vec<String> = members
            .iter()
            .filter(|member| member.id != identity.member)
            .map(|member| format!("{} ({:x})", member.name, member.id))
            .collect();
        machine
            .force_sole_member(identity.member, log.hard_state().term)
            .map_err(BootError::Force)?;
        sync(machine)?;
        // Log it now, since the change is durable even if a later step fails.
        tracing::warn!(
            last_index = log.last_index(),
            given_up = removed.join(", "),
            "--force-new-cluster: this member is now the only one of its cluster; entries after last_index that only the other members had are lost"
        );
        Ok(true)
    }
}

fn sync(machine: &Machine) -> Result<(), BootError> {
    let store = machine.tenants().store();
    store.persist()?;
    store.checkpoint()?;
    Ok(())
}
