//! The two builds of the workspace.
//!
//! Cargo chooses the features of a library from all packages of one command. The operator and some
//! tests enable features that the programs do not have. So they are built by a command of their
//! own, and the programs under test are always those of `cargo build`.

use crate::{
    Result,
    process::{command, run},
};

/// The members that are not default members, and the black-box tests that `cargo test` leaves out.
const EXTRA_PACKAGES: &[&str] = &[
    "holdfast-bench",
    "holdfast-doubles",
    "holdfast-endurance",
    "holdfast-fuzz",
    "holdfast-harness",
    "holdfast-model",
    "holdfast-operator",
    "holdfast-simulator",
    "holdfast-tests",
];

/// The packages that one cargo command selects.
#[derive(Clone, Copy)]
pub(crate) enum Packages {
    /// Those of `cargo test`.
    Default,
    Extra,
}

impl Packages {
    /// The selection that has all tests of `package`.
    pub(crate) fn containing(package: &str) -> Packages {
        if EXTRA_PACKAGES.contains(&package) {
            Packages::Extra
        } else {
            Packages::Default
        }
    }

    /// Cargo's flags for this selection, separated by spaces.
    pub(crate) fn flags(self) -> String {
        match self {
            Packages::Default => String::new(),
            Packages::Extra => format!(
                "--features holdfast-tests/all --package {}",
                EXTRA_PACKAGES.join(" --package ")
            ),
        }
    }
}

/// Builds all programs of the workspace.
pub(crate) fn build_programs() -> Result {
    run(&mut command("cargo build"))?;
    // Without `--tests`, the libraries would be compiled once more, with fewer features.
    let extra = Packages::Extra.flags();
    run(&mut command(&format!("cargo build --bins --tests {extra}")))
}
