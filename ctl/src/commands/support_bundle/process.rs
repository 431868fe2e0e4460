//! Finds the servers of this machine. Root may run this, and any user can start a process that is
//! named like a server, with flags and variables of that user's choice.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::{ffi::OsStrExt, fs::MetadataExt, process::CommandExt},
    path::Path,
};

use rustix::process::{geteuid, setsid};
use tokio::process::Command;

use crate::{Exit, Failure};

/// The first argument that makes this program call [`run_as`].
pub(crate) const RUN_AS: &[u8] = b"__run-as";
const MAX_PROCESSES: usize = 16;
const SET_ID_BITS: u32 = 0o6000;

/// The real user and group of a process.
#[derive(Clone, Copy)]
pub(super) struct ProcessOwner {
    uid: u32,
    gid: u32,
}

impl ProcessOwner {
    pub(super) fn of(pid: i64) -> Result<ProcessOwner, String> {
        let read = || {
            let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
            // Such a program may belong to root, and still have the variables of any user.
            if fs::metadata(format!("/proc/{pid}/exe"))?.mode() & SET_ID_BITS != 0 {
                return Err(io::Error::other("its program is setuid or setgid"));
            }
            let id = |name| {
                let ids = status.lines().find_map(|line| line.strip_prefix(name))?;
                ids.split_whitespace().next()?.parse().ok()
            };
            let owner = id("Uid:").zip(id("Gid:"));
            let (uid, gid) = owner.ok_or_else(|| io::Error::other("it has no owner"))?;
            Ok(ProcessOwner { uid, gid })
        };
        read().map_err(|error| format!("cannot examine the process {pid}: {error}"))
    }

    fn is_caller(self) -> bool {
        self.uid == geteuid().as_raw()
    }
}

/// The processes that are named like a server; those that are not trusted come with the reason.
pub(super) fn servers(program: &Path, unit: &str) -> Vec<(i64, Result<(), String>)> {
    let has_name = |pid: &i64| {
        // The name of the process is `etcd` if it was started through a link.
        let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        name == "holdfast\n" || program.ends_with("holdfast")
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let checked = pids
        .filter(has_name)
        .map(|pid| (pid, check(pid, program, unit)));
    let mut servers: Vec<_> = checked.collect();
    // Other users' processes must not displace the real servers.
    servers.sort_by_key(|(_, trusted)| trusted.is_err());
    servers.truncate(MAX_PROCESSES);
    servers
}

/// A process is trusted if it is in the systemd unit, or if it runs `program` as root or the
/// caller.
fn check(pid: i64, program: &Path, unit: &str) -> Result<(), String> {
    let owner = ProcessOwner::of(pid)?;
    // The unit's process is trusted even if an upgrade has replaced its program.
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    if is_in_unit(&cgroups, unit) {
        return Ok(());
    }
    let identity = |path: &Path| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let running = identity(Path::new(&format!("/proc/{pid}/exe")));
    let reason = if owner.uid != 0 && !owner.is_caller() {
        format!("belongs to the user {}", owner.uid)
    } else if running.is_none() || running != identity(program) {
        "runs another program than that of --holdfast".to_owned()
    } else {
        return Ok(());
    };
    Err(format!(
        "the process {reason}; if it is your server, give --pid {pid}"
    ))
}

/// Whether `/proc/<pid>/cgroup` places a process in the system's `unit`. Only slices may lie above
/// the unit: users and containers name the cgroups below their own.
fn is_in_unit(cgroups: &str, unit: &str) -> bool {
    let service = format!("{}.service", unit.trim_end_matches(".service"));
    let mut paths = cgroups
        .lines()
        .filter_map(|line| line.splitn(3, ':').nth(2));
    paths.any(|path| {
        path.split('/')
            .skip(1)
            .find(|name| !name.ends_with(".slice"))
            == Some(&service)
    })
}

/// A command that runs `program` under `name`, with no more rights than `owner` has.
pub(super) fn command_as(
    owner: Option<ProcessOwner>,
    program: &Path,
    name: &str,
) -> Result<Command, String> {
    let Some(ProcessOwner { uid, gid }) = owner.filter(|owner| !owner.is_caller()) else {
        let mut command = Command::new(program);
        command.arg0(name);
        return Ok(command);
    };
    let own = std::env::current_exe();
    let mut command =
        Command::new(own.map_err(|error| format!("cannot find this program: {error}"))?);
    command.arg(OsStr::from_bytes(RUN_AS));
    command.args([uid.to_string(), gid.to_string()]);
    command.arg(program).arg(name);
    Ok(command)
}

/// Replaces this process with the program of [`command_as`]. Returns only on failure.
pub(crate) fn run_as(arguments: &[Vec<u8>]) -> Failure {
    let usage_error = || {
        Failure::new(
            Exit::BadArguments,
            "this command is only for support-bundle itself",
        )
    };
    let id = |word: &[u8]| str::from_utf8(word).ok()?.parse::<u32>().ok();
    let [uid, gid, program, name, flags @ ..] = arguments else {
        return usage_error();
    };
    let (Some(uid), Some(gid)) = (id(uid), id(gid)) else {
        return usage_error();
    };
    let program = OsStr::from_bytes(program);
    // The user can attach a debugger to the program, so it must not keep the caller's terminal.
    let error = match setsid() {
        Err(error) => error.into(),
        Ok(_) => std::process::Command::new(program)
            .arg0(OsStr::from_bytes(name))
            .args(flags.iter().map(|word| OsStr::from_bytes(word)))
            .uid(uid)
            .gid(gid)
            .exec(),
    };
    let text = format!(
        "cannot run {} as the user {uid}: {error}",
        program.display()
    );
    Failure::new(Exit::Error, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cgroup_of_a_system_unit_is_trusted() {
        for (path, expected) in [
            ("/system.slice/holdfast.service", true),
            ("/user.slice/user@7.service/holdfast.service", false),
            ("/system.slice/docker-1.scope/holdfast.service", false),
            ("/", false),
        ] {
            assert_eq!(is_in_unit(&format!("0::{path}\n"), "holdfast"), expected);
        }
    }
}
