//! The defaults for memory follow the limit of the cgroup.

use std::io;

use holdfast_config::{Config, Outcome, load};

const MIB: u64 = 1 << 20;
const V2: &str = "30 25 0:26 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

/// Loads the flags in a process with these cgroups, mounts, and files below `/sys/fs/cgroup`.
fn load_in(flags: &[&str], cgroups: &str, mounts: &str, files: &[(&str, &str)]) -> Config {
    let flags = flags.iter().map(ToString::to_string).collect();
    let loaded = load("holdfast".as_ref(), flags, [], |path| {
        let text = match &*path.to_string_lossy() {
            "/proc/self/cgroup" => Some(cgroups),
            "/proc/self/mountinfo" => Some(mounts),
            "/proc/meminfo" => Some("MemTotal:       16777216 kB\nMemFree:  1 kB\n"),
            path => (files.iter())
                .find(|(name, _)| path.strip_prefix("/sys/fs/cgroup/") == Some(name))
                .map(|(_, text)| *text),
        };
        text.map(Vec::from).ok_or(io::ErrorKind::NotFound.into())
    });
    match loaded {
        Ok(Outcome::Serve(config)) => *config,
        other => panic!("{other:?}"),
    }
}

fn budget_mib(cgroups: &str, mounts: &str, files: &[(&str, &str)]) -> u64 {
    load_in(&[], cgroups, mounts, files).memory_budget_bytes / MIB
}

#[test]
fn a_limit_of_512_mib_lowers_the_defaults_and_a_notice_names_the_largest_response() {
    let config = load_in(&[], "0::/\n", V2, &[("memory.max", "536870912\n")]);
    assert_eq!(config.memory_budget_bytes, 128 * MIB);
    assert_eq!(config.value_cache_max_bytes, 32 * MIB);
    assert_eq!(
        config.notices,
        [
            "memory is limited to 512 MiB, so --memory-budget-bytes is 128 MiB, and the largest response about 51 MiB"
        ]
    );
    assert!(config.print().contains("# default for the memory limit"));
}

#[test]
fn the_lowest_limit_of_nested_cgroups_applies() {
    let files = [
        ("pods/memory.max", "2147483648\n"),
        ("pods/pod/memory.max", "1073741824\n"),
        ("pods/pod/container/memory.max", "max\n"),
        ("pods/other/memory.max", "1\n"),
    ];
    assert_eq!(budget_mib("0::/pods/pod/container\n", V2, &files), 256);
}

#[test]
fn version_1_is_read_also_if_only_a_part_of_its_hierarchy_is_mounted() {
    let cgroups = "5:cpu,cpuacct:/\n4:memory:/docker/1f/service\n0::/\n";
    let mounts = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                  40 36 0:36 /docker/1f /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
                  46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
    let files = [
        ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ("memory/service/memory.limit_in_bytes", "268435456\n"),
    ];
    assert_eq!(budget_mib(cgroups, mounts, &files), 64);
    assert_eq!(budget_mib(cgroups, mounts, &files[..1]), 1024);
}

#[test]
fn a_high_limit_changes_nothing_and_a_tiny_one_leaves_the_minimum() {
    for (limit, budget) in [("max", 1024), ("8589934592", 1024), ("1", 16)] {
        assert_eq!(budget_mib("0::/", V2, &[("memory.max", limit)]), budget);
    }
}

#[test]
fn a_given_budget_stays_and_gets_a_notice_if_it_exceeds_the_limit() {
    let flags = ["--memory-budget-bytes=1073741824"];
    let config = load_in(&flags, "0::/", V2, &[("memory.max", "536870912")]);
    assert_eq!(config.memory_budget_bytes, 1024 * MIB);
    assert!(config.notices[0].contains("clients can get this member killed"));
}

#[test]
fn the_limit_is_the_given_one_or_else_the_lower_of_cgroup_and_machine() {
    for (flags, of_cgroup, mib) in [
        (&[][..], "max", 16_384),
        (&[], "99999999999", 16_384),
        (&[], "536870912", 512),
        (&["--memory-limit-bytes=1073741824"], "536870912", 1_024),
    ] {
        let config = load_in(flags, "0::/", V2, &[("memory.max", of_cgroup)]);
        assert_eq!(config.memory_limit.0, mib * MIB);
        assert_eq!(config.memory_budget_bytes, (mib / 4).min(1_024) * MIB);
    }
}

#[test]
fn a_limit_that_was_meant_in_mebibytes_is_refused() {
    let flags = vec!["--memory-limit-bytes=512".to_owned()];
    let loaded = load("holdfast".as_ref(), flags, [], |_| {
        Err(io::ErrorKind::NotFound.into())
    });
    let error = loaded.unwrap_err().to_string();
    assert!(error.contains("it is in bytes"), "{error}");
}
