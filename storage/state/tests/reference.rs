//! The page docs/reference/tenant-contents.md is made from the code. `UPDATE_GOLDEN=1` rewrites it.

use holdfast_state::{Content, CopyRule};
use std::{env, fs, path::Path};

const HEAD: &str = "# What a copy of a tenant contains

<!-- Made from the code. To update it: UPDATE_GOLDEN=1 cargo test reference -->

Seven paths copy a tenant. The *etcd file* is a tenant's own snapshot, the *platform file* is that of `default` with a backup key, and
the *archive* is the continuous backup. Audit records and the platform's settings stay with their cluster.

| part | raft snapshot | etcd file | platform file | archive | `migrate` | `rollback` | `move` | remark |
| --- | --- | --- | --- | --- | --- | --- | --- | --- |
";

#[test]
fn the_page_shows_the_table_of_contents() {
    let mut page = HEAD.to_owned();
    for (name, rules, remark) in Content::all().map(Content::row) {
        let cells = rules.map(|rule| match rule {
            CopyRule::Copied | CopyRule::Converted => "yes",
            CopyRule::LeftOut => "no",
        });
        page += &format!("| {name} | {} | {remark} |\n", cells.join(" | "));
    }
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/tenant-contents.md");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "the page is stale: run UPDATE_GOLDEN=1 cargo test reference"
    );
}
