//! Tests of the fault injection itself: a child process with the preload library runs scripted file
//! operations.

use holdfast_harness::fault_disk::{Fault, FaultDisk};
use rustix::io::Errno;
use std::{
    env,
    fs::{self, File, OpenOptions},
    io,
    os::unix::fs::FileExt,
    path::Path,
    process::Command,
    thread,
    time::Duration,
};

/// Environment variable with the steps for [`runs_a_script`], one per line.
const SCRIPT: &str = "FAULT_DISK_SCRIPT";
const SEEDS: u64 = 40;

/// Runs the steps on `disk` in a child process. Returns the errors of the failed steps.
fn run(disk: &FaultDisk, steps: &[&str]) -> Vec<String> {
    let output = Command::new(env::current_exe().unwrap())
        .args([
            "--exact",
            "disk_faults::library::runs_a_script",
            "--nocapture",
        ])
        .env(SCRIPT, steps.join("\n"))
        .envs(disk.environment())
        .current_dir(disk.data().parent().unwrap())
        .output()
        .unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert!(
        output.status.success(),
        "{text}{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let errors = text
        .lines()
        .filter_map(|line| line.strip_prefix("failed: "));
    errors.map(str::to_owned).collect()
}

/// Not a test by itself: [`run`] starts it in a child process.
#[test]
fn runs_a_script() {
    let Ok(script) = env::var(SCRIPT) else {
        return;
    };
    // Descriptors that stay open until the process exits.
    let mut held = Vec::new();
    for line in script.lines() {
        let step: Vec<_> = line.split(' ').collect();
        if let Err(error) = take(&step, &mut held) {
            println!("failed: {line}: {}", error.raw_os_error().unwrap());
        }
    }
}

/// Executes one step of a script, such as `write FILE OFFSET LENGTH BYTE`. The step `hold` keeps a
/// file open in `held`.
fn take(step: &[&str], held: &mut Vec<File>) -> io::Result<()> {
    let open = |name: &str| {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false).open(name)
    };
    match *step {
        ["write", name, from, length, byte] => {
            let bytes = vec![byte.as_bytes()[0]; length.parse().unwrap()];
            open(name)?.write_all_at(&bytes, from.parse().unwrap())
        }
        ["zeros", name, length] => open(name)?.write_all_at(&vec![0; length.parse().unwrap()], 0),
        ["truncate", name, length] => open(name)?.set_len(length.parse().unwrap()),
        ["sync", name] => File::open(name)?.sync_data(),
        ["hold", name] => {
            held.push(open(name)?);
            Ok(())
        }
        ["release"] => {
            held.clear();
            Ok(())
        }
        ["rename", from, to] => fs::rename(from, to),
        ["link", from, to] => fs::hard_link(from, to),
        ["remove", name] => fs::remove_file(name),
        ["mkdir", name] => fs::create_dir(name),
        ["clear", name] => fs::remove_dir_all(name),
        ["copy", from, to] => fs::copy(from, to).map(drop),
        ["temporary", folder] => {
            let work = || {
                for _ in 0..100 {
                    let file = tempfile::tempfile_in(folder).unwrap();
                    (0..200).for_each(|at| file.write_all_at(b"a", at).unwrap());
                }
            };
            thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(work))));
            Ok(())
        }
        _ => panic!("not a step: {step:?}"),
    }
}

fn contents(disk: &FaultDisk, name: &str) -> Option<Vec<u8>> {
    fs::read(disk.data().parent().unwrap().join(name)).ok()
}

#[test]
#[ignore = "slow: starts processes for 40 seeds"]
fn a_power_cut_keeps_synced_data_and_may_keep_unsynced_data() {
    let mut lengths = Vec::new();
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        let errors = run(
            &disk,
            &[
                "write a 0 10000 a",
                "sync a",
                "sync .",
                "write a 10000 10000 b",
            ],
        );
        assert_eq!(errors, [""; 0]);
        disk.power_cut(seed);
        let left = contents(&disk, "a").unwrap();
        assert_eq!(left[..10_000], [b'a'; 10_000]);
        assert!(left[10_000..].iter().all(|byte| [0, b'b'].contains(byte)));
        lengths.push(left.len());
    }
    assert!(lengths.contains(&10_000), "{lengths:?}");
    assert!(lengths.contains(&20_000), "{lengths:?}");
}

#[test]
#[ignore = "slow: starts processes for 40 seeds"]
fn a_power_cut_keeps_a_prefix_of_the_directory_changes() {
    let mut found = Vec::new();
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        let errors = run(
            &disk,
            &[
                "mkdir d",
                "write d/a 0 3 a",
                "sync d/a",
                "write b 0 3 b",
                "sync b",
                "sync .",
                "rename b d/a",
                "rename d e",
                "write f 0 3 f",
                "clear e",
            ],
        );
        assert_eq!(errors, [""; 0]);
        assert_eq!(disk.unseen_changes(), [""; 0]);
        disk.power_cut(seed);
        let left = ["d/a", "b", "e/a", "f"].map(|name| contents(&disk, name));
        let text = left.map(|bytes| bytes.map(|bytes| String::from_utf8(bytes).unwrap()));
        let text = text.each_ref().map(Option::as_deref);
        // The possible results: no rename, the first rename, both renames, or also the removal of
        // `e`. The file `f` was never synced, so it may be empty or have zeros.
        match text {
            [Some("aaa"), Some("bbb"), None, None]
            | [Some("bbb"), None, None, None]
            | [None, None, Some("bbb"), None | Some("" | "fff" | "\0\0\0")]
            | [None, None, None, Some("" | "fff" | "\0\0\0")] => {}
            other => panic!("{other:?} by seed {seed}"),
        }
        found.push(text.iter().flatten().count());
        // The remaining data is durable, and the disk is usable again.
        let again = run(&disk, &["write g 0 3 g", "sync g", "sync ."]);
        assert_eq!(again, [""; 0]);
        disk.power_cut(seed);
        assert_eq!(contents(&disk, "g").unwrap(), b"ggg");
    }
    assert!(found.contains(&1) && found.contains(&2), "{found:?}");
}

#[test]
#[ignore = "slow: waits for checkpoints"]
fn data_lost_by_a_failed_sync_stays_readable_until_a_power_cut() {
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        run(&disk, &["write a 0 8192 a", "sync a", "sync ."]);
        let fault = disk.inject(&Fault::failed_sync("/a").times(1));
        let errors = run(&disk, &["write a 0 12288 b", "sync a", "sync a"]);
        assert_eq!(errors, [format!("sync a: {}", Errno::IO.raw_os_error())]);
        assert_eq!(disk.hits(fault), 1);
        // After a restart, the lost data is still readable, and a later sync succeeds.
        assert_eq!(run(&disk, &["write a 4096 1 c", "sync a"]), [""; 0]);
        assert_eq!(contents(&disk, "a").unwrap()[..2], *b"bb");
        disk.power_cut(seed);
        let left = contents(&disk, "a").unwrap();
        assert_eq!(left[..4096], [b'a'; 4096]);
        assert_eq!(left[4096..4098], *b"cb", "a page is written whole");
        assert_eq!(left[8192..], [0; 4096]);
    }
}

#[test]
#[ignore = "slow: starts processes for 40 seeds"]
fn a_new_block_whose_first_sync_failed_also_loses_later_writes() {
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        disk.inject(&Fault::failed_sync("/").times(2));
        let written = ["write a 0 4096 a", "sync a", "write b 0 4096 a", "sync b"];
        assert_eq!(run(&disk, &written).len(), 2);
        // Both files are written again, but only one gets new blocks.
        run(&disk, &["write a 0 4096 b", "sync a", "truncate b 0"]);
        run(&disk, &["write b 0 4096 b", "sync b", "sync ."]);
        disk.power_cut(seed);
        assert_eq!(contents(&disk, "a").unwrap(), [0; 4096]);
        assert_eq!(contents(&disk, "b").unwrap(), [b'b'; 4096]);
    }
}

#[test]
#[ignore = "slow: starts processes for 40 seeds"]
fn truncated_data_does_not_return_after_a_power_cut() {
    for seed in 0..SEEDS {
        let disk = FaultDisk::new();
        let steps = ["write a 0 20000 a", "sync a", "sync .", "truncate a 5000"];
        run(&disk, &steps);
        run(&disk, &["truncate a 20000", "sync a"]);
        disk.power_cut(seed);
        let left = contents(&disk, "a").unwrap();
        assert_eq!(left.len(), 20_000);
        assert_eq!(left[..5_000], [b'a'; 5_000]);
        assert!(left[5_000..].iter().all(|byte| *byte == 0));
    }
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn writes_beyond_the_configured_capacity_fail() {
    let disk = FaultDisk::new();
    disk.set_capacity(1 << 20);
    let errors = run(
        &disk,
        &[
            "write a 0 900000 a",
            "write b 0 900000 b",
            // Blocks that are already allocated can be overwritten.
            "write a 0 900000 c",
            // A removed file uses space until it is closed.
            "hold a",
            "remove a",
            "write c 0 900000 c",
            "release",
            "remove b",
            "write c 0 900000 c",
            "copy c d",
        ],
    );
    let full = ["write b 0 900000 b", "write c 0 900000 c", "copy c d"];
    let refused = |step| format!("{step}: {}", Errno::NOSPC.raw_os_error());
    assert_eq!(errors, full.map(refused));
    disk.set_foreign(1 << 20);
    assert_eq!(run(&disk, &["write e 0 1 e"]), [refused("write e 0 1 e")]);
    disk.set_capacity(0);
    assert_eq!(run(&disk, &["write e 0 1 e"]), [""; 0]);
    assert_eq!(disk.unseen_changes(), [""; 0]);
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn preallocated_zeros_still_use_space_after_a_power_cut() {
    let disk = FaultDisk::new();
    let steps = ["zeros a 2000000", "sync a", "sync ."];
    assert_eq!(run(&disk, &steps), [""; 0]);
    disk.power_cut(0);
    disk.set_capacity(2_100_000);
    let errors = run(&disk, &["write a 500000 1000000 a", "write b 0 1000000 b"]);
    let full = Errno::NOSPC.raw_os_error();
    assert_eq!(errors, [format!("write b 0 1000000 b: {full}")]);
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn a_change_that_bypasses_the_library_is_detected() {
    let disk = FaultDisk::new();
    run(&disk, &["write a 0 9000 a", "sync a", "write b 0 9000 b"]);
    assert_eq!(disk.unseen_changes(), [""; 0]);
    let root = disk.data().parent().unwrap().to_owned();
    write_at(&root.join("a"), 5_000);
    fs::remove_file(root.join("b")).unwrap();
    fs::write(root.join("c"), "c").unwrap();
    let unseen = ["b has gone", "c is new", "a changed in page 1"];
    assert_eq!(disk.unseen_changes(), unseen);
}

#[test]
#[cfg_attr(
    not(all(target_os = "linux", target_env = "gnu")),
    ignore = "needs Linux with glibc"
)]
fn a_hung_call_succeeds_when_the_disk_is_healed() {
    for fault in [Fault::hung_write(""), Fault::hung_sync("")] {
        let disk = FaultDisk::new();
        let injected = disk.inject(&fault);
        thread::scope(|scope| {
            let script = scope.spawn(|| run(&disk, &["write a 0 10 a", "sync a"]));
            while disk.hits(injected) == 0 && !script.is_finished() {
                thread::sleep(Duration::from_millis(10));
            }
            thread::sleep(Duration::from_millis(200));
            assert!(!script.is_finished(), "{fault:?}");
            disk.heal();
            assert_eq!(script.join().unwrap(), [""; 0]);
        });
    }
}

fn write_at(path: &Path, offset: u64) {
    let file = OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(b"x", offset).unwrap();
}

/// Such files reuse each other's inodes. Many descriptors make the search for an open one slow.
#[test]
fn temporary_files_of_several_threads_are_all_tracked() {
    let disk = FaultDisk::new();
    let steps = [vec!["hold a"; 400], vec!["mkdir t", "temporary t"]].concat();
    assert!(run(&disk, &steps).is_empty());
    assert_eq!(disk.writes(), 4 * 100 * 200);
}

#[test]
fn hard_links_stay_one_file_through_power_cuts() {
    let disk = FaultDisk::new();
    for steps in [
        &["write a 0 1 x", "sync a", "link a b", "sync ."][..],
        &["write b 1 1 y", "sync b"],
    ] {
        assert_eq!(run(&disk, steps), [""; 0]);
        disk.power_cut(0);
    }
    for name in ["a", "b"] {
        assert_eq!(contents(&disk, name).unwrap(), b"xy");
    }
}
