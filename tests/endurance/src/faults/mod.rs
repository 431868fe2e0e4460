//! The list of faults. Each changes something that no other one does, so they can all overlap.

mod damage;
mod disks;
mod draw;
mod network;
mod processes;

use crate::activity::Kind;

pub(crate) static KINDS: &[Kind] = &[
    Kind::new("kill", |it| Box::pin(processes::kill(it))),
    Kind::new("shutdown", |it| Box::pin(processes::shut_down(it))),
    Kind::new("power-loss", |it| Box::pin(processes::cut_power(it))),
    Kind::new("pause", |it| Box::pin(processes::pause(it))),
    Kind::new("clock-step", |it| Box::pin(processes::step_clock(it))),
    Kind::new("slow-disk", |it| Box::pin(disks::slow_down(it))),
    Kind::new("hung-disk", |it| Box::pin(disks::hang(it))),
    Kind::new("full-disk", |it| Box::pin(disks::fill(it))),
    Kind::new("disk-error", |it| Box::pin(disks::fail(it))),
    Kind::new("damaged-tenant", |it| Box::pin(damage::damage_tenant(it))),
    Kind::new("damaged-catalog", |it| Box::pin(damage::damage_catalog(it))),
    Kind::new("damaged-log", |it| Box::pin(damage::damage_log(it))),
    Kind::new("slow-link", |it| Box::pin(network::slow_down(it))),
    Kind::new("lossy-link", |it| Box::pin(network::lose_packets(it))),
    Kind::new("cut-link", |it| Box::pin(network::cut(it))),
    Kind::new("bucket-outage", |it| Box::pin(network::cut_off_bucket(it))),
    Kind::new("key-service-outage", |it| {
        Box::pin(network::cut_off_key_service(it))
    }),
    Kind::new("issuer-outage", |it| Box::pin(network::cut_off_issuer(it))),
];
