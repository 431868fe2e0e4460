//! Paths and permissions of audit files.

use crate::{LONG_TIMEOUT, TestLog};
use holdfast_audit::{Auditor, FileConfig, NodeKey, Notice, PublicKey, SinkConfig};
use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn audit_files_and_directories_are_accessible_only_to_their_owner() {
    let mut log = TestLog::new();
    log.path = log.folder.path().join("deep/er/audit.log");
    log.run_node(1);
    assert_eq!(mode(&log.path), 0o600);
    assert_eq!(mode(log.path.parent().unwrap()), 0o700);

    fs::set_permissions(&log.path, Permissions::from_mode(0o644)).unwrap();
    let (auditor, notices) = Auditor::start(log.config()).unwrap();
    let [Notice::PermissionsRepaired { found: 0o644, .. }] = notices.as_slice() else {
        panic!("{notices:?}");
    };
    assert_eq!(mode(&log.path), 0o600);
    auditor.stop(LONG_TIMEOUT);
}

#[test]
fn links_and_non_regular_files_are_refused() {
    let log = TestLog::new();
    log.run_node(1);
    let at = |name: &str| log.folder.path().join(name);
    symlink(&log.path, at("link")).unwrap();
    fs::hard_link(&log.path, at("second")).unwrap();
    rustix::fs::mknodat(
        rustix::fs::CWD,
        at("pipe"),
        rustix::fs::FileType::Fifo,
        rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR,
        0,
    )
    .unwrap();
    fs::create_dir(at("folder")).unwrap();
    for (name, why) in [
        ("link", "symbolic link"),
        ("second", "hard link"),
        ("pipe", ""),
        ("folder", ""),
    ] {
        let mut config = log.config();
        config.sinks = vec![SinkConfig::File(FileConfig::new(at(name)))];
        let error = Auditor::start(config).unwrap_err().to_string();
        assert!(error.contains(why) && error.contains(name), "{error}");
    }
}

#[test]
fn only_the_public_half_of_the_key_is_shown() {
    let key = NodeKey::from_seed([1; 32]).unwrap();
    let public = key.public();
    assert_eq!(format!("{key:?}"), format!("NodeKey({})", public.kid()));
    assert_eq!(public.to_string().parse::<PublicKey>().unwrap(), public);
}
