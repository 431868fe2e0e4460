//! Lowers the defaults for memory to fit the limit of the process's cgroup, such as a container's.
//!
//! The kernel kills a member that exceeds the limit, whereas the budget only refuses requests.
//! cgroups(7) and proc_pid_mountinfo(5) describe the files.

use std::io;
use std::path::{Path, PathBuf};

use crate::error::ConfigError;
use crate::origin::Origin;
use crate::settings::Settings;
use crate::table::Key;

const MIB: u64 = 1 << 20;

/// Each setting, the divisor of the limit that gives its default, and its lowest default. Together
/// they take 7/16 of the limit. The rest is for indexes, staged writes and connections. With a
/// limit of 512 MiB, they are 128, 32 and 64 MiB. From 4 GiB on, no default changes.
const SHARES: [(Key, u64, u64); 3] = [
    (Key::MemoryBudgetBytes, 4, 16 * MIB),
    (Key::ValueCacheMaxBytes, 16, 0),
    (Key::LoginMemoryBytes, 8, 20 * MIB),
];

/// One response can have about this part of the budget (docs/reference/limits.md).
const RESPONSE_PERCENT: u64 = 40;

/// Lowers the defaults, and adds a notice if the limit concerns the budget.
pub(crate) fn lower_defaults(
    settings: &mut Settings,
    read_file: &impl Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<(), ConfigError> {
    let read = |path: &Path| Some(String::from_utf8_lossy(&read_file(path).ok()?).into_owned());
    let Some(limit) = memory_limit_bytes(&read) else {
        return Ok(());
    };
    for (key, divisor, min) in SHARES {
        let share = (limit / divisor).max(min);
        if !settings.is_given(key) && share < settings.number(key)? {
            settings.set_derived_default(key, share.to_string(), Origin::Cgroup);
        }
    }
    let budget: u64 = settings.number(Key::MemoryBudgetBytes)?;
    let (limit_mib, budget_mib) = (limit / MIB, budget / MIB);
    if settings.origin(Key::MemoryBudgetBytes) == Origin::Cgroup {
        settings.add_notice(format!(
            "the cgroup limits memory to {limit_mib} MiB, so --memory-budget-bytes is \
             {budget_mib} MiB, and the largest response about {} MiB",
            budget_mib * RESPONSE_PERCENT / 100
        ));
    } else if budget >= limit {
        settings.add_notice(format!(
            "--memory-budget-bytes is {budget_mib} MiB, but the cgroup limits memory to \
             {limit_mib} MiB, so clients can get this member killed: lower or remove the setting"
        ));
    }
    Ok(())
}

/// The lowest limit of this process's cgroup and of its visible ancestors, in either version of
/// cgroups. Without a limit, version 2 has the text `max`, and version 1 a huge number.
fn memory_limit_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let cgroups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let files = mounts
        .lines()
        .filter_map(|mount| limit_files(mount, &cgroups));
    files
        .flatten()
        .filter_map(|file| read(&file)?.trim().parse().ok())
        .min()
}

/// The files with limits for this process below one line of `mountinfo`. `None` if the mount has no
/// memory controller, or does not contain the process's cgroup.
fn limit_files(mount: &str, cgroups: &str) -> Option<Vec<PathBuf>> {
    let (location, file_system) = mount.split_once(" - ")?;
    let mut fields = location.split(' ').skip(3);
    let (root, mount_point) = (fields.next()?, Path::new(fields.next()?));
    let has = |list: &str, item: &str| list.split(',').any(|it| it == item);
    // The line of version 2 in /proc/self/cgroup names no controller.
    let (controller, file) = match Vec::from_iter(file_system.split(' '))[..] {
        ["cgroup2", ..] => ("", "memory.max"),
        ["cgroup", _, options] if has(options, "memory") => ("memory", "memory.limit_in_bytes"),
        _ => return None,
    };
    let cgroup = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(Path::new(path))
    })?;
    // A container without a cgroup namespace has only its own part of the hierarchy mounted.
    let ancestors = cgroup.strip_prefix(root).ok()?.ancestors();
    Some(
        ancestors
            .map(|it| mount_point.join(it).join(file))
            .collect(),
    )
}
