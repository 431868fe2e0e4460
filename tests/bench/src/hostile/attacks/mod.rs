//! The table of attacks, and the data that they need.

mod auth;
mod connections;
mod keys;
mod leases;
mod maintenance;
mod watches;

use super::{Scale, attacker::Attacker};
use crate::{
    deployment::{Deployment, Identity, Mode},
    error::Result,
    grpc::frame,
    requests::*,
};
use std::iter::repeat_n;

/// Prefix of the keys that A stores before an attack.
const STORED: &str = "/alice/stored/";

/// Prefix of the keys that A writes during an attack.
const WRITTEN: &str = "/alice/written/";

/// With a longer prefix, 96,000 ranges would exceed `--max-request-bytes`.
pub(super) const SHORT_PREFIX: &str = "a";

const HOT_KEY: &str = "/alice/hot";

const SMALL_KEYS: usize = 100_000;

pub(super) const MANY_USERS: usize = 200;

/// A little less than the default of `--max-request-bytes`.
const BIG_VALUE_BYTES: usize = 1_400_000;

/// The TTL of leases that outlast an attack.
const LONG_TTL_SECONDS: i64 = 86_400;

pub(super) struct Attack {
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// Starts the attack's loops.
    pub(super) start: fn(&Attacker),
    pub(super) data: Data,
    pub(super) privilege: Privilege,
    pub(super) target: Target,
    /// False for long commands and large values, which delay all other requests of a member.
    pub(super) has_latency_target: bool,
}

/// What A stores before the measurement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Data {
    None,
    SmallKeys,
    /// Small keys below [`SHORT_PREFIX`].
    ShortKeys,
    /// Small keys, and big values next to each other in their midst.
    MixedSizes,
    /// Many revisions of a few keys.
    History,
    BigValue,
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

pub(super) const ALL: &[Attack] = &[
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
    attack("long-reads", "2,000 reads over 100,000 keys", |a| {
        a.flood(8, 2_000, RANGE, &list(STORED))
    })
    .after(Data::SmallKeys),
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
        "huge-txns",
        "transactions that write 4,000 keys, or write one and read 19,000",
        keys::huge_txns,
    )
    .after(Data::SmallKeys)
    .without_latency_target(),
    attack(
        "nested-ranges",
        "a put with 96,000 nested counts of 100,000 keys, halved until it is accepted",
        keys::nested_ranges,
    )
    .after(Data::ShortKeys)
    .without_latency_target(),
    attack(
        "mass-deletes",
        "deletes and revocations of 24,000 keys each",
        keys::mass_deletes,
    )
    .after(Data::SmallKeys)
    .without_latency_target(),
    attack(
        "mass-expiry",
        "leases of 24,000 keys each that end together",
        leases::expire_large,
    )
    .without_latency_target(),
    attack(
        "sorted-reads",
        "reads that sort 100,000 keys by value and return one",
        keys::sorted_reads,
    )
    .after(Data::SmallKeys),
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
        start,
        data: Data::None,
        privilege: Privilege::User,
        target: Target::Service,
        has_latency_target: true,
    }
}

impl Attack {
    /// Among hundreds of users of its own tenant, B would only be due the share of one.
    pub(super) fn applies_to(&self, mode: Mode) -> bool {
        self.privilege != Privilege::ManyUsers || mode == Mode::Tenants
    }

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

impl Data {
    pub(super) fn store(self, deployment: &Deployment, alice: &Identity, scale: Scale) -> Result {
        match self {
            Self::None => Ok(()),
            Self::SmallKeys => deployment.store_keys(alice, STORED, scale.of(SMALL_KEYS)),
            Self::ShortKeys => deployment.store_keys(alice, SHORT_PREFIX, scale.of(SMALL_KEYS)),
            Self::MixedSizes => {
                let (prefix, value) = (big_values_prefix(scale), random_value(BIG_VALUE_BYTES));
                let request = |number| (PUT, frame(&put(&numbered(&prefix, number), &value)));
                deployment.send(alice, 4, (0..scale.of(300)).map(request))?;
                Self::SmallKeys.store(deployment, alice, scale)
            }
            Self::History => {
                let request = frame(&put_all(STORED, 0..20, &random_value(100), 0));
                deployment.send(alice, 64, repeat_n((TXN, request), scale.of(10_000)))
            }
            Self::BigValue => {
                let request = frame(&put(HOT_KEY, &random_value(BIG_VALUE_BYTES)));
                deployment.send(alice, 1, [(PUT, request)])
            }
        }
    }
}

fn big_values_prefix(scale: Scale) -> String {
    numbered(STORED, scale.of(SMALL_KEYS) / 2) + "/"
}
