//! Enforces the rules with Landlock (landlock(7)).

use super::rules::{Right, Rules};
use landlock::{
    ABI, Access, AccessFs, BitFlags, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset,
    RulesetAttr, RulesetCreatedAttr, RulesetError, make_bitflags,
};

/// The version whose rights are denied without a rule. Version 9 would add connections to Unix
/// sockets, for which there are no rules.
const HANDLED: ABI = ABI::V5;

/// `None` without Landlock, and with version 1, which refuses every rename between directories.
pub(super) fn ruleset() -> Option<Ruleset> {
    let required = Ruleset::default().set_compatibility(CompatLevel::HardRequirement);
    let ruleset = required.handle_access(AccessFs::from_all(ABI::V2)).ok()?;
    Some(ruleset.set_compatibility(CompatLevel::BestEffort))
}

/// Returns the kernel's version of Landlock.
pub(super) fn restrict(ruleset: Ruleset, rules: &Rules) -> Result<ABI, RulesetError> {
    let mut ruleset = ruleset
        .handle_access(AccessFs::from_all(HANDLED))?
        .create()?;
    for (path, right) in &rules.granted {
        // The code that uses an unreachable path reports it.
        if let Ok(opened) = PathFd::new(path) {
            tracing::debug!(path = %path.display(), ?right, "sandbox rule");
            ruleset = ruleset.add_rule(PathBeneath::new(opened, access(*right)))?;
        }
    }
    let status = ruleset.restrict_self()?;
    Ok(status.landlock.into())
}

/// No right includes `Execute`. For a file, the library drops what only directories have.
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
