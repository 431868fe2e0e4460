//! Checks that each promise in `docs/internals/testing.md` names existing tests and suites.

use super::root;
use crate::security_cases::{entries, tests_of};
use std::fs;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// Whether `FILE` or `FILE::FUNCTION` exists, and the suite in parentheses after it, if any.
fn exists(line: &str) -> bool {
    if let Some((test, suite)) = line.split_once(" (") {
        let field = format!("name: {:?},", suite.trim_end_matches(')'));
        return read("tests/support/xtask/src/suites.rs").contains(&field) && exists(test);
    }
    match line.split_once("::") {
        Some((file, name)) => tests_of(&root().join(file)).contains(name),
        None => root().join(line).is_file(),
    }
}

#[test]
fn every_promise_names_tests_that_exist() {
    let page = read("docs/internals/testing.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Promises"));
    let promises = entries(section.unwrap());
    assert!(!promises.is_empty());
    for (promise, tests) in promises {
        assert!(!tests.is_empty(), "{promise:?} has no test");
        for test in tests {
            assert!(exists(&test), "{promise:?}: {test} does not exist");
        }
    }
}

#[test]
fn a_missing_file_test_or_suite_is_noticed() {
    assert!(exists("tests/tidy/promises.rs (upgrade)"));
    assert!(!exists("tests/blackbox/missing.rs (upgrade)"));
    assert!(!exists("tests/tidy/promises.rs::exists"));
    assert!(!exists("tests/tidy/promises.rs (missing)"));
}
