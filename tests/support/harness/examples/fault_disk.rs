//! Runs a program on a disk with injected faults, for manual tests.
//!
//! `cargo run -p holdfast-harness --example fault_disk -- <folder> <command>`, where the command is
//! one of
//!
//! * `run <program> [arguments]`: runs a program whose files below `<folder>/disk` are on the
//!   faulty disk;
//! * `fail-syncs <part of the path> [how many]`: syncs fail from now on; the data that they lost
//!   stays readable until the power cut;
//! * `slow-syncs <part of the path> <milliseconds>`;
//! * `capacity <MiB>`: sets the size of the disk, 0 for unlimited;
//! * `heal`: removes all faults;
//! * `power-cut [seed]`: after the program has exited, keeps only synced data and a random part of
//!   the rest.

#![expect(clippy::panic, reason = "a wrong command line has no result")]

use holdfast_harness::fault_disk::{Fault, FaultDisk};
use std::{env, os::unix::process::CommandExt, path::Path, process::Command, time::Duration};

fn main() {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let words: Vec<_> = arguments.iter().map(String::as_str).collect();
    let [folder, command, rest @ ..] = &words[..] else {
        panic!("a folder and a command are expected");
    };
    let disk = FaultDisk::open(Path::new(folder));
    let number = |text: &str| text.parse::<u64>().expect("a number");
    match (*command, rest) {
        ("run", [program, arguments @ ..]) => {
            let mut command = Command::new(program);
            let error = command.args(arguments).envs(disk.environment()).exec();
            panic!("{program} does not run: {error}");
        }
        ("fail-syncs", [path, times @ ..]) => {
            let times = times.first().map_or(u64::MAX, |text| number(text));
            disk.inject(&Fault::failed_sync(path).times(times));
        }
        ("slow-syncs", [path, delay]) => {
            let delay = Duration::from_millis(number(delay));
            disk.inject(&Fault::slow_sync(path, delay));
        }
        ("capacity", [mib]) => disk.set_capacity(number(mib) << 20),
        ("heal", []) => disk.heal(),
        ("power-cut", seed) => disk.power_cut(seed.first().map_or(0, |text| number(text))),
        _ => panic!("not a command: {command} {rest:?}"),
    }
}
