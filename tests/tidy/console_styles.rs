//! In the console's templates, a CSS class looks like a Rust identifier, so a rename can change it
//! without an error from the compiler.

use super::{none, root, tracked_files};
use std::fs;

#[test]
fn each_class_of_the_style_sheet_is_used() {
    let mut sources = String::new();
    for path in tracked_files() {
        if path.starts_with("ctl/src/console") || path.ends_with("console.js") {
            sources += &fs::read_to_string(root().join(path)).unwrap();
        }
    }
    let sheet = fs::read_to_string(root().join("ctl/src/console/assets/console.css")).unwrap();
    let unused: Vec<String> = sheet
        .split('.')
        .skip(1)
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_lowercase()).next())
        .filter(|class| {
            let forms = ['.', '"', '\''].map(|mark| format!("{mark}{class}"));
            !forms.iter().any(|form| sources.contains(form))
        })
        .map(str::to_owned)
        .collect();
    none("unused classes", &unused);
}
