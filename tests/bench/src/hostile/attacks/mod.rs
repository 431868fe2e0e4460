//! The list of attacks. A is the attacker, and B is the well-behaved client that is measured.
//!
//! Single expensive requests are in the table of [`holdfast_harness::attacks`], which the tests
//! share. This module adds the attacks that need loops, streams or many connections.

mod auth;
mod connections;
mod data;
mod keys;
mod leases;
mod maintenance;
mod watches;

use super::attacker::Attacker;
use crate::{arguments::Mode, client::requests::*};
use data::{BIG_VALUE_BYTES, HOT_KEY};
pub(super) use data::{Data, MANY_USERS};
use holdfast_harness::attacks as table;

#[derive(Clone, Copy)]
pub(super) struct Attack {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    loops: Loops,
    pub(super) data: Data,
    pub(super) privilege: Privilege,
    pub(super) target: Target,
    /// False for long commands and large values, which delay all other requests of a member.
    pub(super) has_latency_target: bool,
}

/// What an attack runs.
#[derive(Clone, Copy)]
enum Loops {
    /// The loops that this function starts.
    Own(fn(&Attacker)),
    /// A flood of one request for 100,000 keys.
    Flood(&'static table::Attack),
}

/// Who attacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Privilege {
    /// A certificate that names no existing user.
    Nobody,
    /// The user alice, with permission for her own prefix.
    User,
    /// [`MANY_USERS`] users with alice's role.
    ManyUsers,
    /// The user alice with the role `root`, for calls that need it.
    Root,
}

/// What an attack exhausts. The quota and the audit log need their own setup and checks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Service,
    Quota,
    AuditLog,
}

pub(super) fn all() -> impl Iterator<Item = Attack> {
    let floods = table::ATTACKS.iter().map(|row| Attack {
        name: row.name,
        about: row.about,
        loops: Loops::Flood(row),
        data: Data::SmallKeys,
        privilege: Privilege::User,
        target: Target::Service,
        has_latency_target: keys::is_plain_read(row),
    });
    WITH_OWN_LOOPS.iter().copied().chain(floods)
}

const WITH_OWN_LOOPS: &[Attack] = &[
    attack(
        "none",
        "no attack: shows the noise of the machine",
        Attacker::count_ok,
    ),
    attack(
        "watches",
        "1.1 million watches on one connection",
        watches::hoard,
    ),
    attack(
        "watch-fan-out",
        "400,000 watches of one key, 20 puts a second",
        watches::fan_out,
    ),
    attack(
        "leases",
        "578,000 leases and more, and LeaseLeases calls",
        leases::hoard,
    ),
    attack(
        "lease-expiry",
        "100,000 leases that end together",
        leases::expire_together,
    ),
    attack(
        "huge-reads",
        "4 reads of 300 values of 1.4 MB among 100,000 small ones",
        keys::huge_reads,
    )
    .after(Data::MixedSizes)
    .without_latency_target(),
    attack(
        "fill-quota",
        "puts until a quota of 200 MB is used up",
        keys::fill_quota,
    )
    .against(Target::Quota)
    .without_latency_target(),
    attack(
        "audit-flood",
        "cheap requests with a certificate that names nobody",
        |a| a.flood(8, 1_000, RANGE, &get(HOT_KEY)),
    )
    .by(Privilege::Nobody)
    .against(Target::AuditLog),
    attack(
        "audit-denials",
        "denied administration, each request with another name",
        auth::add_roles,
    )
    .against(Target::AuditLog),
    attack(
        "puts",
        "5,000 small puts in flight on one connection",
        |a| keys::puts(a, 1, 5_000, 256),
    ),
    attack(
        "puts-1000",
        "5,000 small puts in flight on 1,000 connections",
        |a| keys::puts(a, 1_000, 5_000, 256),
    ),
    attack("gets", "5,000 gets in flight on one connection", |a| {
        a.flood(1, 5_000, RANGE, &get(HOT_KEY))
    }),
    attack(
        "gets-1000",
        "5,000 gets in flight on 1,000 connections",
        |a| a.flood(1_000, 5_000, RANGE, &get(HOT_KEY)),
    ),
    attack(
        "many-users",
        "200 users of A's tenant, each with one put or get in flight; only between tenants",
        keys::many_users,
    )
    .by(Privilege::ManyUsers),
    attack(
        "many-busy-users",
        "200 users of A's tenant, each with 25 puts in flight; only between tenants",
        keys::many_busy_users,
    )
    .by(Privilege::ManyUsers),
    attack("big-values", "200 puts of 1.4 MB in flight", |a| {
        keys::puts(a, 8, 200, BIG_VALUE_BYTES)
    })
    .without_latency_target(),
    attack(
        "mass-deletes",
        "deletes and revocations of 24,000 new keys each",
        keys::mass_deletes,
    )
    .without_latency_target(),
    attack(
        "mass-expiry",
        "leases of up to 100,000 keys each that end together",
        leases::expire_large,
    )
    .without_latency_target(),
    attack(
        "deep-history",
        "watches and reads from the start of a history of 200,000 changes",
        watches::replay_history,
    )
    .after(Data::History),
    attack(
        "slow-readers",
        "4,000 unread responses of 1.4 MB on 1,000 connections",
        connections::slow_readers,
    )
    .after(Data::BigValue),
    attack(
        "open-range-streams",
        "2,000 RangeStreams over 100,000 keys, left open",
        connections::open_range_streams,
    )
    .after(Data::SmallKeys),
    attack(
        "slow-watchers",
        "2,000 unread watch streams of a key that gets large values",
        watches::leave_unread,
    )
    .without_latency_target(),
    attack(
        "watch-churn",
        "watches that are created and canceled in a loop",
        watches::churn,
    ),
    attack(
        "keep-alives",
        "lease renewals without pause on 200 streams",
        leases::keep_alives,
    ),
    attack(
        "half-sent",
        "2,000 puts of 1.4 MB without their last byte on one connection",
        |a| connections::half_sent(a, 1),
    ),
    attack("half-sent-1000", "the same on 1,000 connections", |a| {
        connections::half_sent(a, 1_000)
    }),
    attack(
        "canceled-reads",
        "long reads whose streams are reset at once",
        connections::canceled_reads,
    )
    .after(Data::SmallKeys),
    attack("pings", "HTTP/2 pings without pause", connections::pings),
    attack(
        "connection-storm",
        "500 loops that connect, read a key and disconnect",
        connections::storm,
    ),
    attack(
        "idle-connections",
        "10,500 authenticated connections",
        connections::idle,
    ),
    attack(
        "silent-connections",
        "3,000 connections that never begin their TLS handshake",
        connections::silent,
    ),
    attack(
        "logins",
        "logins with the right password, and guesses for root and others",
        auth::logins,
    )
    .by(Privilege::Nobody),
    attack(
        "guesses",
        "wrong passwords for root and others",
        auth::guesses,
    )
    .by(Privilege::Nobody),
    attack(
        "role-changes",
        "10,000 new roles in flight, with the role root",
        auth::add_roles,
    )
    .by(Privilege::Root),
    attack(
        "snapshots",
        "snapshots in a loop, read and unread, with the role root",
        maintenance::snapshots,
    )
    .after(Data::SmallKeys)
    .by(Privilege::Root),
    attack(
        "hashes",
        "HashKV in a loop, with the role root",
        maintenance::hashes,
    )
    .after(Data::SmallKeys)
    .by(Privilege::Root),
    attack(
        "compactions",
        "writes, compactions and defragmentations, with the role root",
        maintenance::compactions,
    )
    .after(Data::SmallKeys)
    .by(Privilege::Root),
];

const fn attack(name: &'static str, about: &'static str, start: fn(&Attacker)) -> Attack {
    Attack {
        name,
        about,
        loops: Loops::Own(start),
        data: Data::None,
        privilege: Privilege::User,
        target: Target::Service,
        has_latency_target: true,
    }
}

impl Attack {
    pub(super) fn start(&self, attacker: &Attacker) {
        match self.loops {
            Loops::Own(start) => start(attacker),
            Loops::Flood(row) => keys::flood(attacker, row),
        }
    }

    /// Whether the attack is meaningful in this mode. Attacks by many users run only between
    /// tenants: in the same tenant, B's fair share would be that of one user among hundreds.
    pub(super) fn applies_to(&self, mode: Mode) -> bool {
        self.privilege != Privilege::ManyUsers || mode == Mode::Tenants
    }

    /// Sets the data that is stored before the attack.
    const fn after(self, data: Data) -> Self {
        Self { data, ..self }
    }

    const fn without_latency_target(self) -> Self {
        Self {
            has_latency_target: false,
            ..self
        }
    }

    const fn by(self, privilege: Privilege) -> Self {
        Self { privilege, ..self }
    }

    const fn against(self, target: Target) -> Self {
        Self { target, ..self }
    }
}
