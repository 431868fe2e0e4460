//! Version numbers.

use holdfast_state::Tenants;

/// The version of Holdfast.
pub const HOLDFAST: &str = env!("CARGO_PKG_VERSION");
/// The etcd release that Holdfast is compatible with.
pub const COMPATIBLE: &str = "3.7.1";
/// The storage version of that release.
pub const STORAGE: &str = "3.7.0";

/// Output of `--version`. The first lines are etcd's: wrappers parse `etcd Version: <semver>`
/// (docs/internals/etcd-behaviour.md §6.1).
pub fn text() -> String {
    format!(
        "etcd Version: {COMPATIBLE}\nGit SHA: Holdfast {HOLDFAST}\nGo Version: none (Rust)\nGo OS/Arch: {}/{}\nHoldfast Version: {HOLDFAST}\n",
        std::env::consts::OS,
        std::env::consts::ARCH
    )
}

/// Parses `major.minor` or `major.minor.patch`, as etcd's downgrade does.
pub fn parse_minor(text: &str) -> Option<(u64, u64)> {
    let mut parts = text.split('.');
    let major = parts.next()?.parse().ok()?;
    let minor = parts.next()?.parse().ok()?;
    if let Some(patch) = parts.next() {
        patch.parse::<u64>().ok()?;
    }
    parts.next().is_none().then_some((major, minor))
}

/// The cluster version of a release; clients get it as `major.minor.0`.
pub fn cluster_version_text((major, minor): (u64, u64)) -> String {
    format!("{major}.{minor}.0")
}

/// The previous minor release, the only valid target of a downgrade.
pub fn previous_minor((major, minor): (u64, u64)) -> Option<(u64, u64)> {
    Some((major, minor.checked_sub(1)?))
}

/// The lowest version of all members, as major and minor. `None` until a member has published its
/// version.
pub fn cluster_version(tenants: &Tenants) -> Option<(u64, u64)> {
    parse_minor(&tenants.members().version()?.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        assert_eq!(parse_minor("3.6"), Some((3, 6)));
        assert_eq!(parse_minor("3.6.0"), Some((3, 6)));
        for bad in ["", "three", "3", "3.", "3.6.x", "3.6.0.1", "v3.6"] {
            assert_eq!(parse_minor(bad), None, "{bad}");
        }
        assert_eq!(previous_minor((3, 7)), Some((3, 6)));
        assert_eq!(previous_minor((4, 0)), None);
        assert_eq!(cluster_version_text((3, 7)), "3.7.0");
    }
}
