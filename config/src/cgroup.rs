//! Finds the memory limit of the process's cgroup, such as a container's. cgroups(7) and
//! proc_pid_mountinfo(5) describe the files.

use std::path::{Path, PathBuf};

/// The lowest limit of this process's cgroup and of its visible ancestors, in either version of
/// cgroups. Without a limit, version 2 has the text `max`, and version 1 a huge number.
pub(crate) fn memory_limit_bytes(read: &impl Fn(&Path) -> Option<String>) -> Option<u64> {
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
