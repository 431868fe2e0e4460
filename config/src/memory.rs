//! The one rule for a member's memory (`docs/operations/sizing.md`).
//!
//! The kernel kills a member that exceeds its limit, whereas these shares only delay or refuse
//! requests. Two fifths of the limit are for the state, and the rest for its peaks and for
//! requests.

use std::io;
use std::num::NonZeroU64;
use std::path::Path;

use crate::cgroup;
use crate::error::ConfigError;
use crate::origin::Origin;
use crate::settings::Settings;
use crate::table::Key;

const MIB: u64 = 1 << 20;

/// A lower setting is a mistake, and one member with it would make the whole cluster refuse writes.
const LIMIT_MIN: u64 = 32 * MIB;

/// Each setting, the divisor of the limit that gives its default, and its lowest default. From
/// 4 GiB on, no default changes.
const SHARES: [(Key, u64, u64); 3] = [
    (Key::MemoryBudgetBytes, 4, 16 * MIB),
    (Key::ValueCacheMaxBytes, 16, 0),
    (Key::LoginMemoryBytes, 8, 20 * MIB),
];

/// One response can have about this part of the budget (docs/reference/limits.md).
const RESPONSE_PERCENT: u64 = 40;

/// The bytes of memory that a member may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit(pub u64);

impl MemoryLimit {
    /// 0 means no limit.
    #[must_use]
    pub fn new(bytes: u64) -> MemoryLimit {
        MemoryLimit(NonZeroU64::new(bytes).map_or(u64::MAX, NonZeroU64::get))
    }

    /// How much state fits: the keys, revisions, leases and users of all tenants.
    #[must_use]
    pub fn state_bytes(self) -> u64 {
        self.0 / 5 * 2
    }

    /// Applied rows that may wait for the store before this member's clients wait. At twice as
    /// much, the member applies no further entries.
    #[must_use]
    pub fn staged_bytes(self) -> usize {
        (self.0 / 32).clamp(8 * MIB, 96 * MIB) as usize
    }

    /// For the changes that wait for the archive, and again for the verification of a backup.
    #[must_use]
    pub fn backup_bytes(self) -> usize {
        usize::try_from(self.0 / 16).unwrap_or(usize::MAX)
    }
}

/// Finds the limit, and lowers the defaults to fit it. Adds a notice if that concerns the budget.
pub(crate) fn lower_defaults(
    settings: &mut Settings,
    read_file: &impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<(), ConfigError> {
    let read = |path: &Path| Some(String::from_utf8_lossy(&read_file(path).ok()?).into_owned());
    let found = [cgroup::memory_limit_bytes(&read), machine_bytes(&read)];
    let key = Key::MemoryLimitBytes;
    let given: u64 = settings.number(key)?;
    if (1..LIMIT_MIN).contains(&given) {
        let reason = format!("it is in bytes, and must be at least {LIMIT_MIN}");
        return Err(settings.invalid(key, reason));
    }
    if let Some(limit) = found.into_iter().flatten().min()
        && !settings.is_given(key)
    {
        settings.set_derived_default(key, limit.to_string(), Origin::MemoryLimit);
    }
    let MemoryLimit(limit) = MemoryLimit::new(settings.number(key)?);
    for (key, divisor, min) in SHARES {
        let share = (limit / divisor).max(min);
        if !settings.is_given(key) && share < settings.number(key)? {
            settings.set_derived_default(key, share.to_string(), Origin::MemoryLimit);
        }
    }
    let budget: u64 = settings.number(Key::MemoryBudgetBytes)?;
    let (limit_mib, budget_mib) = (limit / MIB, budget / MIB);
    if settings.origin(Key::MemoryBudgetBytes) == Origin::MemoryLimit {
        settings.add_notice(format!(
            "memory is limited to {limit_mib} MiB, so --memory-budget-bytes is {budget_mib} MiB, \
             and the largest response about {} MiB",
            budget_mib * RESPONSE_PERCENT / 100
        ));
    } else if budget > limit / 2 {
        settings.add_notice(format!(
            "--memory-budget-bytes is {budget_mib} MiB, but memory is limited to {limit_mib} MiB, \
             so clients can get this member killed: lower or remove the setting"
        ));
    }
    Ok(())
}

/// The memory of the machine: see proc_meminfo(5).
fn machine_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let total = text.lines().find_map(|it| it.strip_prefix("MemTotal:"))?;
    let kibibytes: u64 = total.split_whitespace().next()?.parse().ok()?;
    kibibytes.checked_mul(1_024)
}
