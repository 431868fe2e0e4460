//! The long suites. An ignored test that this file does not assign is in tier 2.

use crate::tools::{
    BBOLT, CHROMIUM, DEBIAN_ROOT, ETCD, GO, JAVA, KUBERNETES, KUBERNETES_NODE, MINIO, NPM,
    PACKAGING, PATRONI, PROMETHEUS, PROXIES, PYTHON, SCRIPTING, TIER_2, Tool, VAULT,
};
use Action::{Ignored, Repeat, Script, Upgrade, UpgradeScript};

pub(crate) struct Suite {
    /// `group/part`, or only the name of a group that has one part.
    pub(crate) name: &'static str,
    pub(crate) about: &'static str,
    pub(crate) tools: &'static [&'static [Tool]],
    pub(crate) action: Action,
    pub(crate) variable: Variable,
}

impl Suite {
    pub(crate) fn is_selected_by(&self, name: &str) -> bool {
        name == "all" || name == self.name || self.name.split('/').next() == Some(name)
    }
}

pub(crate) enum Action {
    /// Runs ignored tests. This makes them tier 3.
    Ignored(Tests),
    /// Runs tests of all tiers with the server of the previous release.
    Upgrade(Tests),
    /// Runs tests of tiers 1 and 2 again, with the suite's variable.
    Repeat(Tests),
    /// Runs a command, with the programs in `HOLDFAST` and `HOLDFASTCTL`.
    Script(&'static str),
    /// Runs a command as `Script` does, with the programs of the previous release, too.
    UpgradeScript(&'static str),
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

const fn blackbox(prefixes: &'static str) -> Tests {
    tests("holdfast-tests", prefixes)
}

/// An environment variable for the tests, and its value unless the user has set one.
type Variable = Option<(&'static str, &'static str)>;

const FULL_SIZE: Variable = Some(("HOLDFAST_FULL", "1"));

const fn fault_seconds(seconds: &'static str) -> Variable {
    Some(("HOLDFAST_FAULT_SECONDS", seconds))
}

/// Ignored tests that only print times or write fixtures. No tier runs them.
pub(crate) const MANUAL_TESTS: &[Tests] = &[
    tests("holdfast-peer", "tests::cost::"),
    tests("holdfast-storage", "index_scale::measure_one_million_keys"),
    tests("holdfast-storage", "lease::tests::measure_"),
    tests("holdfast-storage", "backend::tests::catalog::measure_"),
    tests("holdfast-state", "install::how_long_"),
    blackbox("tenants::leases::how_long_"),
    blackbox("fixtures::generate::"),
];

pub(crate) const SUITES: &[Suite] = &[
    Suite {
        name: "endurance/faults",
        about: "an hour of overlapping faults and operations, with an upgrade",
        tools: &[&[PROMETHEUS, VAULT]],
        action: UpgradeScript("tests/endurance/run"),
        variable: None,
    },
    Suite {
        name: "endurance/steady",
        about: "an hour without faults, in which memory and disk must stay flat",
        tools: &[&[PROMETHEUS, VAULT]],
        action: Script("tests/endurance/run --no-faults"),
        variable: None,
    },
    Suite {
        name: "endurance/planted",
        about: "each check of the endurance suite must find a planted defect",
        tools: &[&[PROMETHEUS, VAULT]],
        action: Script("tests/endurance/planted"),
        variable: None,
    },
    Suite {
        name: "faults/cluster",
        about: "members are killed, cut off and replaced under load",
        tools: &[],
        action: Ignored(blackbox(
            "cluster_faults::one_member_ cluster_faults::three_members_",
        )),
        variable: fault_seconds("60"),
    },
    Suite {
        name: "faults/backups",
        about: "a year of continuous backups with injected time",
        tools: &[],
        action: Ignored(tests(
            "holdfast-backup",
            "continuous::tests::year::in_a_year_",
        )),
        variable: None,
    },
    Suite {
        name: "faults/disk",
        about: "one member on a disk that fails, hangs and loses power",
        tools: &[],
        action: Ignored(blackbox("disk_faults::random:: cluster::verdicts::memory_")),
        variable: fault_seconds("240"),
    },
    Suite {
        name: "faults/damage",
        about: "tenants' files are damaged under load, and the cluster repairs them",
        tools: &[],
        action: Ignored(blackbox("damage::faults::")),
        variable: fault_seconds("240"),
    },
    Suite {
        name: "faults/small-disks",
        about: "a cluster on disks that fill up",
        tools: &[],
        action: Ignored(blackbox("disk_faults::small_disks::")),
        variable: fault_seconds("240"),
    },
    Suite {
        name: "faults/log-size",
        about: "a search for requests that make the log too long",
        tools: &[],
        action: Ignored(blackbox("disk_faults::log_search::")),
        variable: fault_seconds("240"),
    },
    Suite {
        name: "faults/restore",
        about: "restores to any second after minutes of load and faults",
        tools: &[&[MINIO]],
        action: Repeat(blackbox("data::point_in_time::")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "faults/planted",
        about: "the simulator must find planted defects",
        tools: &[],
        // Not `--workspace`: no server may be built with this feature.
        action: Script("cargo test -p holdfast-simulator --features planted --test planted"),
        variable: None,
    },
    Suite {
        name: "clients/go",
        about: "etcd's Go client during maintenance of a cluster",
        tools: &[&[GO]],
        action: Ignored(blackbox("clients::go::")),
        variable: fault_seconds("60"),
    },
    Suite {
        name: "clients/go-faults",
        about: "etcd's Go client while one member has a bad disk or bad links",
        tools: &[&[GO]],
        action: Ignored(blackbox("clients::go_faults::")),
        variable: None,
    },
    Suite {
        name: "clients/python",
        about: "the test suites of Python clients",
        tools: &[&[SCRIPTING, PYTHON]],
        action: Script("tests/clients/run etcd3gw tooz etcd3-py"),
        variable: None,
    },
    Suite {
        name: "clients/rust-java",
        about: "the test suites of Rust and Java clients",
        tools: &[&[SCRIPTING, JAVA]],
        action: Script("tests/clients/run etcd-client jetcd grpc-java"),
        variable: None,
    },
    Suite {
        name: "clients/http2",
        about: "HTTP/2 libraries and proxies of others",
        tools: &[&[SCRIPTING, GO, NPM, PROXIES, PYTHON]],
        action: Script("tests/clients/run grpc-go grpc-go-3.5.0 grpcio grpc-js curl haproxy nginx"),
        variable: None,
    },
    Suite {
        name: "clients/patroni",
        about: "a failover of PostgreSQL under Patroni",
        tools: &[&[SCRIPTING, PATRONI]],
        action: Script("tests/drills/patroni"),
        variable: None,
    },
    Suite {
        name: "clients/proxies",
        about: "the configurations for haproxy and nginx",
        tools: &[&[SCRIPTING, PROXIES]],
        action: Script("tests/drills/proxies"),
        variable: None,
    },
    Suite {
        name: "kubernetes/api-server",
        about: "API servers in tenants, their tokens, and their migration from etcd",
        tools: &[&[ETCD, GO, KUBERNETES]],
        action: Ignored(blackbox("clients::kubernetes::")),
        variable: None,
    },
    Suite {
        name: "kubernetes/operator",
        about: "the operator, its chart and moves of tenants, on three nodes",
        tools: &[KUBERNETES_NODE, &[SCRIPTING, GO, KUBERNETES, MINIO]],
        action: UpgradeScript("tests/operator/run"),
        variable: None,
    },
    Suite {
        name: "upgrade",
        about: "from the previous release to this build, back, and the finalization",
        tools: &[],
        action: Upgrade(blackbox("upgrades::")),
        variable: None,
    },
    Suite {
        name: "packages/install",
        about: "the packages and the container image",
        tools: &[&[SCRIPTING, PACKAGING]],
        action: Script("tests/drills/packages"),
        variable: None,
    },
    Suite {
        name: "packages/systemd",
        about: "the unit under a real systemd",
        tools: &[&[SCRIPTING, DEBIAN_ROOT]],
        action: Script("tests/drills/systemd"),
        variable: None,
    },
    Suite {
        name: "packages/alerts",
        about: "the alert rules and the dashboard on a real Prometheus",
        tools: &[&[SCRIPTING, PROMETHEUS]],
        action: Script("tests/drills/prometheus"),
        variable: None,
    },
    Suite {
        name: "attacks/hostile",
        about: "every attack of `holdfast-bench hostile`, at a small scale",
        tools: &[],
        action: Repeat(blackbox("benchmark::a_hostile_")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "attacks/search",
        about: "a search for the request that delays others the most",
        tools: &[],
        action: Ignored(blackbox("overload::expensive_search::no_single_request_")),
        variable: Some(("HOLDFAST_SEARCH_SECONDS", "60")),
    },
    Suite {
        name: "attacks/fuzz",
        about: "the fuzz targets with more mutations",
        tools: &[],
        action: Repeat(tests("holdfast-fuzz", "")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "attacks/gateway",
        about: "the JSON gateway with floods at full size",
        tools: &[&[CHROMIUM, ETCD]],
        action: Repeat(blackbox("gateway::")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "handbook",
        about: "all pages of the documentation, also the long ones",
        tools: &[TIER_2, &[BBOLT, KUBERNETES]],
        action: Repeat(blackbox("handbook::")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "procedures",
        about: "the operating procedures, with limits for their gaps in writes",
        tools: &[TIER_2],
        action: Repeat(blackbox("handbook::procedures::")),
        variable: FULL_SIZE,
    },
    Suite {
        name: "models",
        about: "model tests and the simulator with more random cases",
        tools: &[],
        action: Script("cargo test --lib --test integration --test log --test simulator"),
        variable: FULL_SIZE,
    },
    Suite {
        name: "full-size",
        about: "crashes, damaged files, races and limits with more rounds",
        tools: &[],
        action: Repeat(blackbox(
            "api::limits:: auth::races:: auth::revocation:: auth::txn:: node::crash:: \
             node::mutilation:: tenants::model:: tenants::scale::",
        )),
        variable: FULL_SIZE,
    },
    Suite {
        name: "console",
        about: "the console with a million keys",
        tools: &[&[ETCD]],
        action: Repeat(blackbox("console::size::")),
        variable: FULL_SIZE,
    },
];
