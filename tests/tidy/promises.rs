//! Checks that each promise in `docs/internals/testing.md`, and each action in
//! `docs/reference/automatic-actions.md`, names existing tests and suites.

use super::root;
use crate::security_cases::{entries, tests_of};
use std::{fs, path::Path};

/// The mark of a black-box test that `cargo test` runs.
const QUICK: &str = " (cargo test)";

/// How the promises begin that cannot be shown without root or other programs.
const NEED_OTHER_PROGRAMS: [&str; 3] = ["The operator", "Alerts", "The packages"];

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Whether `FILE` or `FILE::FUNCTION` exists, and the suite in parentheses after it, if any.
fn exists(line: &str) -> bool {
    if let Some(test) = line.strip_suffix(QUICK) {
        return exists(test) && is_quick(test);
    }
    if let Some((test, suite)) = line.split_once(" (") {
        let field = format!("name: {:?},", suite.trim_end_matches(')'));
        return read("tests/support/xtask/src/suites.rs").contains(&field) && exists(test);
    }
    match line.split_once("::") {
        Some((file, name)) => tests_of(&root().join(file)).contains(name),
        None => root().join(line).is_file(),
    }
}

/// Whether `FILE::FUNCTION` is a black-box test that is not ignored, in a module of the selection.
fn is_quick(test: &str) -> bool {
    let (file, name) = test.split_once("::").unwrap();
    // What stands between the previous item and the item with this text.
    let attributes = |file: &str, item: String| {
        let source = read(file);
        let (before, _) = source.split_once(&item).unwrap();
        before.rsplit([';', '}']).next().unwrap().to_owned()
    };
    let Some(module) = file.strip_prefix("tests/blackbox/") else {
        return false;
    };
    let module = Path::new(module.trim_end_matches("/mod.rs").trim_end_matches(".rs"));
    let is_left_out = module.ancestors().any(|module| {
        let (Some(parent), Some(name)) = (module.parent(), module.file_name()) else {
            return false;
        };
        let file = if parent == Path::new("") {
            "main.rs"
        } else {
            "mod.rs"
        };
        let file = format!("tests/blackbox/{}", parent.join(file).display());
        attributes(&file, format!("mod {};", name.display())).contains("#[cfg(feature")
    });
    !is_left_out && !attributes(file, format!("fn {name}(")).contains("#[ignore")
}

#[test]
fn every_promise_names_tests_that_exist() {
    let page = read("docs/internals/testing.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Promises"));
    let promises = entries(section.unwrap());
    assert!(!promises.is_empty());
    for (promise, tests) in promises {
        assert!(!tests.is_empty(), "{promise:?} has no test");
        let is_exempt = NEED_OTHER_PROGRAMS.iter().any(|it| promise.starts_with(it));
        let has_quick_test = tests.iter().any(|test| test.ends_with(QUICK));
        assert!(
            has_quick_test || is_exempt,
            "{promise:?} has no test in `cargo test`"
        );
        for test in tests {
            assert!(
                exists(&test),
                "{promise:?}: {test} does not exist, or does not run there"
            );
        }
    }
}

#[test]
fn every_automatic_action_is_described_and_names_tests_that_exist() {
    let page = read("docs/reference/automatic-actions.md");
    let actions = Vec::from_iter(page.split("\n### ").skip(1));
    assert!(!actions.is_empty());
    for action in actions {
        let name = action.lines().next().unwrap();
        let (fields, tests): (Vec<_>, Vec<_>) = entries(action).into_iter().unzip();
        let expected = ["Trigger", "Helps if", "Checked by", "Turn off", "Test"];
        assert_eq!(fields, expected, "{name}");
        let tests = tests.concat();
        assert!(!tests.is_empty(), "{name:?} has no test");
        for test in tests {
            assert!(exists(&test), "{name:?}: {test} does not exist");
        }
    }
}

#[test]
fn a_missing_file_test_or_suite_is_noticed() {
    assert!(exists("tests/tidy/promises.rs (upgrade)"));
    assert!(!exists("tests/blackbox/missing.rs (upgrade)"));
    assert!(!exists("tests/tidy/promises.rs::exists"));
    assert!(!exists("tests/tidy/promises.rs (missing)"));
    for test in [
        // Ignored.
        "cluster/reads.rs::progress_on_a_follower_never_overtakes_its_events",
        // In a module that is left out.
        "cluster/members.rs::the_only_member_cannot_be_removed",
    ] {
        assert!(exists(&format!("tests/blackbox/{test}")));
        assert!(!exists(&format!("tests/blackbox/{test}{QUICK}")));
    }
}
