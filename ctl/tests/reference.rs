//! docs/reference/commands.md is made from clap's definitions. `UPDATE_GOLDEN=1` rewrites it.

use std::{env, fs};

#[test]
fn the_page_of_commands_is_current() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../",
        "docs/reference/commands.md"
    );
    let page = holdfast_ctl::cli::reference_page();
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "{path} is stale: run UPDATE_GOLDEN=1 cargo test reference"
    );
}
