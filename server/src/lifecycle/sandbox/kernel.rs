//! Enforces the rules with Landlock (landlock(7)).

use super::rules::{Right, Rules};
use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreatedAttr, RulesetError, make_bitflags,
};

/// The version whose rights are denied without a rule. Version 9 would add connections to Unix
/// sockets, for which there are no rules.
const HANDLED_ABI: ABI = ABI::V5;

/// An empty set of rules. `None` without Landlock, and with version 1, which refuses every rename
/// between directories.
pub(super) fn ruleset() -> Option<Ruleset> {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let ruleset = required.handle_access(AccessFs::from_all(ABI::V2)).ok()?;
    Some(ruleset.set_compatibility(CompatLevel::BestEffort))
}

/// Restricts this thread to `rules`, and returns the kernel's version of Landlock.
pub(super) fn restrict(ruleset: Ruleset, rules: &Rules) -> Result<ABI, RulesetError> {
    let mut ruleset = ruleset
        .handle_access(AccessFs::from_all(HANDLED_ABI))?
        .create()?;
    for (path, right) in &rules.granted {
        // Skip a path that cannot be opened. The code that uses it reports the error.
        if let Ok(opened) = PathFd::new(path) {
            tracing::debug!(path = %path.display(), ?right, "sandbox rule");
            ruleset = ruleset.add_rule(PathBeneath::new(opened, access(*right)))?;
        }
    }
    let status = ruleset.restrict_self()?;
    Ok(status.landlock.into())
}

/// Landlock's flags for a right. None includes `Execute`. For a file, the library drops the flags
/// that only directories have.
fn access(right: Right) -> BitFlags<AccessFs> {
    match right {
        Right::Read => AccessFs::ReadFile | AccessFs::ReadDir,
        Right::Link => AccessFs::MakeSym.into(),
        Right::Remove => AccessFs::RemoveFile.into(),
        Right::Write => make_bitflags!(AccessFs::{
            ReadFile | ReadDir | WriteFile | Truncate | Refer | RemoveFile | RemoveDir
                | MakeReg | MakeDir | MakeSock
        }),
    }
}
