//! The long suites. An ignored test that this file does not assign is in tier 2.

use crate::tools::{
    BBOLT, CHROMIUM, DEBIAN_ROOT, ETCD, GO, JAVA, KUBERNETES, KUBERNETES_NODE, MINIO, NPM,
    PACKAGING, PATRONI, PROMETHEUS, PROXIES, PYTHON, SCRIPTING, TIER_2, Tool, VAULT,
};
use Part::{FullSize, Ignored, Packages, Script, Upgrade, UpgradeScript, WithPackages};
use std::fmt::{self, Display, Formatter};

pub(crate) struct Suite {
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) tools: &'static [&'static [Tool]],
    pub(crate) parts: &'static [Part],
}

/// One command of a suite.
pub(crate) enum Part {
    /// Runs ignored tests. This makes them tier 3.
    Ignored(Tests),
    /// Runs tests of all tiers with the server of the previous release.
    Upgrade(Tests),
    /// Runs tests of tiers 1 and 2 again, with `HOLDFAST_FULL=1`.
    FullSize(Tests),
    /// Runs a command, with the programs in `HOLDFAST` and `HOLDFASTCTL`.
    Script(&'static str),
    /// Runs a command as `Script` does, with the programs of the previous release, too.
    UpgradeScript(&'static str),
    /// Builds the packages of this commit.
    Packages,
    /// Runs a command as `UpgradeScript` does, but with those packages.
    WithPackages(&'static str),
}

impl Display for Part {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Ignored(tests) | Upgrade(tests) | FullSize(tests) => {
                write!(f, "{} {}", tests.package, tests.prefixes)
            }
            Script(line) | UpgradeScript(line) | WithPackages(line) => f.write_str(line),
            Packages => f.write_str("deploy/package"),
        }
    }
}

/// The tests of a package whose paths begin with one of the prefixes, which spaces separate.
#[derive(Clone, Copy)]
pub(crate) struct Tests {
    pub(crate) package: &'static str,
    pub(crate) prefixes: &'static str,
}

const fn tests(package: &'static str, prefixes: &'static str) -> Tests {
    Tests { package, prefixes }
}

pub(crate) const fn blackbox(prefixes: &'static str) -> Tests {
    tests("holdfast-tests", prefixes)
}

/// Ignored tests that only print times, or write fixtures or pictures. No tier runs them.
pub(crate) const MANUAL_TESTS: &[Tests] = &[
    tests("holdfast-peer", "tests::cost::"),
    tests("holdfast-storage", "index_scale::measure_one_million_keys"),
    tests("holdfast-storage", "lease::tests::measure_"),
    tests("holdfast-storage", "backend::tests::catalog::measure_"),
    tests("holdfast-state", "install::measure_"),
    blackbox("tenants::leases::how_long_"),
    blackbox("fixtures::generate::"),
    blackbox("console::picture::"),
];

pub(crate) const SUITES: &[Suite] = &[
    Suite {
        name: "slow",
        about: "the ignored tests of the modules that take too long for tier 2",
        tools: &[TIER_2],
        parts: &[
            Ignored(blackbox("cluster::")),
            Ignored(blackbox("damage:: disk_faults::")),
            Ignored(blackbox(
                "encryption::vault:: moves::backups:: moves::faults:: moves::lost_site::",
            )),
            Ignored(blackbox(
                "http2::h2spec:: http2::heads:: security::peers::snapshots::",
            )),
            Ignored(blackbox(
                "overload::expensive_requests:: overload::watch_memory:: tenants::large_requests:: \
                 tenants::resources:: tenants::slow_snapshots::",
            )),
            Ignored(blackbox(
                "console::editing:: console::tenants:: console::tour::",
            )),
            Ignored(blackbox(
                "benchmark::a_busy_ benchmark::all_ benchmark::calls_ benchmark::control_ \
                 benchmark::one_ benchmark::the_",
            )),
            Ignored(tests(
                "holdfast-backup",
                "continuous::tests::model:: continuous::tests::seconds::",
            )),
            Ignored(tests("holdfast-login", "identity::model::")),
        ],
    },
    Suite {
        name: "endurance",
        about: "an hour of overlapping faults and operations, and an hour of steady traffic",
        tools: &[&[PROMETHEUS, VAULT]],
        parts: &[
            UpgradeScript("tests/endurance/run --preset=all"),
            Script("tests/endurance/run --preset=steady"),
            FullSize(blackbox("moves::whole_state::")),
        ],
    },
    Suite {
        name: "faults",
        about: "no write is lost when processes, links, disks and backup stores fail",
        tools: &[&[MINIO, PROMETHEUS, VAULT]],
        parts: &[
            Script("tests/endurance/run --preset=cluster"),
            Script("tests/endurance/run --preset=single-member"),
            Script("tests/endurance/run --preset=damage"),
            Script("tests/endurance/run --preset=small-disks"),
            Ignored(blackbox("cluster::verdicts::memory_ damage::kinds::")),
            FullSize(blackbox(
                "data::point_in_time:: node::crash:: node::mutilation::",
            )),
            Ignored(tests(
                "holdfast-backup",
                "continuous::tests::year::in_a_year_",
            )),
        ],
    },
    Suite {
        name: "memory",
        about: "no operation on a full cluster takes a member beyond its memory limit",
        tools: &[],
        parts: &[Ignored(blackbox("overload::full_memory::peaks::"))],
    },
    Suite {
        name: "planted",
        about: "the simulator and the endurance suite find deliberate defects",
        tools: &[&[PROMETHEUS, VAULT]],
        parts: &[
            // Not `--workspace`: no server may be built with this feature.
            Script("cargo test -p holdfast-simulator --features planted --test planted"),
            Script("tests/endurance/planted"),
        ],
    },
    Suite {
        name: "attacks",
        about: "hostile clients at full size, and searches for expensive or malformed requests",
        tools: &[&[CHROMIUM, ETCD]],
        parts: &[
            FullSize(blackbox("benchmark::a_hostile_")),
            FullSize(blackbox("gateway::")),
            FullSize(tests("holdfast-fuzz", "")),
            Ignored(blackbox("overload::expensive_search::no_single_request_")),
            Ignored(blackbox("disk_faults::log_search::")),
        ],
    },
    Suite {
        name: "full-size",
        about: "models, the simulator, races and limits with more cases and more keys",
        tools: &[&[ETCD]],
        parts: &[
            Script(
                "env HOLDFAST_FULL=1 \
                 cargo test --lib --test integration --test log --test simulator",
            ),
            FullSize(blackbox(
                "api::limits:: auth::races:: auth::revocation:: auth::txn:: tenants::model:: \
                 tenants::scale::",
            )),
            FullSize(blackbox("console::size::")),
        ],
    },
    Suite {
        name: "clients",
        about: "the client libraries and proxies of other projects, and Patroni",
        tools: &[&[SCRIPTING, GO, JAVA, NPM, PATRONI, PROXIES, PYTHON]],
        parts: &[
            Ignored(blackbox("clients::go::")),
            Ignored(blackbox("clients::go_faults::")),
            Ignored(blackbox("clients::passwords::")),
            Script("tests/clients/run etcd3gw tooz etcd3-py"),
            Script("tests/clients/run etcd-client jetcd grpc-java"),
            Script("tests/clients/run grpc-go grpc-go-3.5.0 grpcio grpc-js curl haproxy nginx"),
            Script("tests/drills/patroni"),
            Script("tests/drills/proxies"),
        ],
    },
    Suite {
        name: "kubernetes",
        about: "API servers in tenants, and the operator on three nodes",
        tools: &[KUBERNETES_NODE, &[SCRIPTING, ETCD, GO, KUBERNETES, MINIO]],
        parts: &[
            Ignored(blackbox("clients::kubernetes::")),
            UpgradeScript("tests/operator/run"),
        ],
    },
    Suite {
        name: "upgrade",
        about: "from the previous release to this build, back, and the finalization",
        tools: &[],
        parts: &[Upgrade(blackbox("upgrades::"))],
    },
    Suite {
        name: "packages",
        about: "the packages, the image, the systemd unit, the alert rules and the dashboard",
        tools: &[&[SCRIPTING, DEBIAN_ROOT, PACKAGING, PROMETHEUS]],
        parts: &[
            Script("tests/drills/packages"),
            Script("tests/drills/systemd"),
            Script("tests/drills/prometheus"),
            Script("tests/drills/idle-clients"),
        ],
    },
    Suite {
        name: "handbook",
        about: "all pages of the documentation, and the limits for gaps in writes that they state",
        tools: &[TIER_2, &[BBOLT, KUBERNETES]],
        parts: &[FullSize(blackbox("handbook::"))],
    },
];
