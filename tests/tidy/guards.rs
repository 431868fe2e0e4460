//! Forbids building a guard in an eagerly evaluated argument, as in `then_some(Guard { .. })`. If
//! the method discards the guard, its `Drop` releases a resource that another holder has acquired.

use super::{none, root, tracked_files};
use std::fs;

/// Methods whose argument is built even if they do not use it.
const EAGER: [&str; 5] = [
    ".then_some(",
    ".unwrap_or(",
    ".map_or(",
    ".or_insert(",
    ".get_or_insert(",
];

/// The identifiers that follow `start` in a text.
fn names_after<'a>(text: &'a str, start: &'a str) -> impl Iterator<Item = &'a str> {
    let rests = text.split(start).skip(1);
    rests.filter_map(|rest| {
        rest.trim_start()
            .split(|c: char| !c.is_alphanumeric())
            .next()
    })
}

#[test]
fn no_guard_is_built_before_it_is_acquired() {
    let mut wrong = Vec::new();
    for file in tracked_files() {
        if file.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }
        let text = fs::read_to_string(root().join(&file)).unwrap();
        for guard in names_after(&text, " Drop for ").filter(|name| !name.is_empty()) {
            let mut built = EAGER.iter().flat_map(|method| names_after(&text, method));
            if built.any(|name| name == guard || name == "Self") {
                wrong.push(format!("{}: {guard}", file.display()));
            }
        }
    }
    none("guards that must be built in a closure", &wrong);
}
