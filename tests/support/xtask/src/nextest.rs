//! Turns the table of suites into commands of cargo-nextest.

use crate::{
    Result,
    packages::Packages,
    process::{command, output},
    suites::{MANUAL_TESTS, Part, SUITES, Tests},
    tools,
};
use std::process::Command;

const LIST: &str = "list --cargo-quiet --message-format=oneline";

/// The ignored tests of `packages`, except those of long suites and the manual ones.
pub(crate) fn tier_2(packages: Packages) -> Command {
    nextest("run", packages, "only", &tier_2_filter(packages))
}

fn tier_2_filter(packages: Packages) -> String {
    match packages {
        // Both builds have black-box tests, and the other one has all of them.
        Packages::Default => format!("not package(=holdfast-tests) & {}", tiers_1_and_2()),
        Packages::Extra => tiers_1_and_2(),
    }
}

/// Whether `cargo xtask tier2` has a test whose name contains `text`.
pub(crate) fn is_in_tier_2(text: &str) -> Result<bool> {
    let ignored = |packages| nextest(LIST, packages, "only", &tier_2_filter(packages));
    for mut list in [
        nextest(LIST, Packages::Extra, "default", "all()"),
        ignored(Packages::Extra),
        ignored(Packages::Default),
    ] {
        if !output(list.arg(text))?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The ignored ones among `tests`.
pub(crate) fn ignored(tests: Tests) -> Result<Command> {
    select(tests, "only", "all()")
}

/// Those among `tests` that belong to tiers 1 and 2.
pub(crate) fn repeated(tests: Tests) -> Result<Command> {
    select(tests, "all", &tiers_1_and_2())
}

/// All of `tests`.
pub(crate) fn of_all_tiers(tests: Tests) -> Result<Command> {
    select(tests, "all", "all()")
}

/// The command that runs those of `tests` that match the filter `within`. `ignored` is the value of
/// `--run-ignored`. Fails if any prefix matches no test, because the tests of a renamed module
/// would otherwise silently drop out of their suite.
fn select(tests: Tests, ignored: &str, within: &str) -> Result<Command> {
    tools::install([&tools::NEXTEST])?;
    let packages = Packages::containing(tests.package);
    for prefixes in tests.prefixes.split(' ') {
        let filter = format!("{} & {within}", filterset(Tests { prefixes, ..tests }));
        let mut list = nextest(LIST, packages, ignored, &filter);
        if output(&mut list)?.is_empty() {
            let package = tests.package;
            return Err(
                format!("{prefixes} selects no test of {package}: update suites.rs").into(),
            );
        }
    }
    let filter = format!("{} & {within}", filterset(tests));
    Ok(nextest(
        "run --no-tests=fail --profile=long",
        packages,
        ignored,
        &filter,
    ))
}

/// The filter for all tests that are neither in tier 3 nor manual.
fn tiers_1_and_2() -> String {
    let parts = SUITES.iter().flat_map(|suite| suite.parts);
    let tier_3 = parts.filter_map(|part| match *part {
        Part::Ignored(tests) | Part::Upgrade(tests) => Some(tests),
        _ => None,
    });
    let others: Vec<_> = tier_3
        .chain(MANUAL_TESTS.iter().copied())
        .map(filterset)
        .collect();
    format!("not ({})", others.join(" | "))
}

fn filterset(tests: Tests) -> String {
    let prefixes = tests.prefixes.replace(' ', "|");
    format!("(package(={}) & test(/^({prefixes})/))", tests.package)
}

fn nextest(action: &str, packages: Packages, ignored: &str, filter: &str) -> Command {
    let mut nextest = command(&format!("cargo nextest {action} {}", packages.flags()));
    nextest.args(["--run-ignored", ignored, "-E", filter]);
    nextest
}
