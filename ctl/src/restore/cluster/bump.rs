//! etcdutl's flags `--bump-revision` and `--mark-compacted`.

use holdfast_state::{CopyPath, Validator};

/// The highest revision after a bump. It is above any that a tenant can import, and leaves room for
/// the writes before later backups.
const REVISION_MAX: i64 = Validator(CopyPath::EtcdFile).counter_max() / 4 * 3;

/// Checks the flags, for a backup at `revision`. Without the compaction, a watch from a lost
/// revision would silently miss its changes.
pub(super) fn check_bump(amount: i64, marks_compacted: bool, revision: i64) -> Result<(), String> {
    let max_amount = (REVISION_MAX - revision).max(0);
    match (amount, marks_compacted) {
        (0, false) => Ok(()),
        (0, true) => Err("--mark-compacted needs --bump-revision".to_owned()),
        (1.., true) if amount <= max_amount => Ok(()),
        _ => Err(format!(
            "--bump-revision needs a number from 1 to {max_amount}, and it needs --mark-compacted"
        )),
    }
}
