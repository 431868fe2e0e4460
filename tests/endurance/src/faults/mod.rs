//! The list of faults. Each changes something that no other one does, so they can all overlap.

mod damage;
mod disks;
mod draw;
mod network;
mod processes;

use crate::activity::{Activity, Kind, Outcome};
use anyhow::Result;
use futures::future::BoxFuture;

pub(crate) static KINDS: &[Kind] = &[
    fault("kill", |it| Box::pin(processes::kill(it))),
    fault("power-loss", |it| Box::pin(processes::cut_power(it))),
    fault("pause", |it| Box::pin(processes::pause(it))),
    fault("clock-step", |it| Box::pin(processes::step_clock(it))),
    fault("slow-disk", |it| Box::pin(disks::slow_down(it))),
    fault("hung-disk", |it| Box::pin(disks::hang(it))),
    fault("full-disk", |it| Box::pin(disks::fill(it))),
    fault("disk-error", |it| Box::pin(disks::fail(it))),
    fault("damaged-tenant", |it| Box::pin(damage::damage_tenant(it))),
    fault("damaged-catalog", |it| Box::pin(damage::damage_catalog(it))),
    fault("damaged-log", |it| Box::pin(damage::damage_log(it))),
    fault("slow-link", |it| Box::pin(network::slow_down(it))),
    fault("lossy-link", |it| Box::pin(network::lose_packets(it))),
    fault("cut-link", |it| Box::pin(network::cut(it))),
    fault("bucket-outage", |it| Box::pin(network::cut_off_bucket(it))),
    fault("key-service-outage", |it| {
        Box::pin(network::cut_off_key_service(it))
    }),
    fault("issuer-outage", |it| Box::pin(network::cut_off_issuer(it))),
];

const fn fault(
    name: &'static str,
    run: fn(&mut Activity) -> BoxFuture<'_, Result<Outcome>>,
) -> Kind {
    Kind {
        name,
        needs_new_level: false,
        run,
    }
}
