//! The presets. Each selects the faults, the operations and the sizes of a run.

use std::time::Duration;

pub(crate) struct Preset {
    /// The value of `--preset`.
    pub(crate) name: &'static str,
    /// The faults and operations that are drawn, separated by spaces. `None` means all.
    pub(crate) kinds: Option<&'static str>,
    pub(crate) duration: Duration,
    /// The number of tenants in both clusters together.
    pub(crate) tenants: usize,
    /// The number of members in each cluster. Faults of links, damage and the replacement of a
    /// member need three.
    pub(crate) members: usize,
    /// Multiplies each tenant's rate of requests.
    pub(crate) speed: f64,
    /// The size of each member's disk. `None` leaves it that of the machine's disk.
    pub(crate) disk_bytes: Option<u64>,
    /// Further flags of all members.
    pub(crate) settings: &'static [&'static str],
    /// Whether the clusters begin on the previous release.
    pub(crate) upgrades: bool,
}

impl Preset {
    pub(crate) fn has_kind(&self, name: &str) -> bool {
        self.kinds
            .is_none_or(|kinds| kinds.split(' ').any(|kind| kind == name))
    }

    /// Whether it has only traffic, so that the members must reach a steady state.
    pub(crate) fn is_steady(&self) -> bool {
        self.kinds == Some("")
    }
}

const ALL: Preset = Preset {
    name: "all",
    kinds: None,
    duration: Duration::from_secs(3600),
    tenants: 100,
    members: 3,
    speed: 1.0,
    disk_bytes: None,
    settings: &[],
    upgrades: true,
};

/// The sizes of the short presets. Few busy tenants have a request in flight at most faults, and
/// with frequent checkpoints, the faults also meet those.
const SHORT: Preset = Preset {
    duration: Duration::from_secs(600),
    tenants: 4,
    speed: 5.0,
    settings: &["--snapshot-count=100"],
    upgrades: false,
    ..ALL
};

pub(crate) static PRESETS: &[Preset] = &[
    ALL,
    Preset {
        name: "steady",
        kinds: Some(""),
        upgrades: false,
        ..ALL
    },
    Preset {
        name: "cluster",
        kinds: Some(
            "kill shutdown pause slow-disk hung-disk full-disk slow-link lossy-link cut-link \
             move-leader replace-member access-apply",
        ),
        ..SHORT
    },
    Preset {
        name: "single-member",
        kinds: Some("kill shutdown power-loss pause slow-disk full-disk disk-error snapshot"),
        members: 1,
        ..SHORT
    },
    Preset {
        name: "damage",
        kinds: Some("damaged-tenant damaged-catalog damaged-log disk-error"),
        ..SHORT
    },
    Preset {
        name: "small-disks",
        kinds: Some("kill full-disk snapshot"),
        duration: Duration::from_secs(300),
        speed: 25.0,
        disk_bytes: Some(1 << 30),
        settings: &[],
        ..SHORT
    },
];
