//! Runs the page "Connect an application" with its example programs.
//!
//! The machines of a page have no network, and so cannot build anything. The programs are built
//! outside, and shell functions replace `go run` and `cargo run`.

use crate::{
    clients::kubernetes::BUILD_FLAGS,
    handbook::{
        page::{MACHINES, Page, Step},
        require, root,
        site::Site,
    },
};
use holdfast_harness::{go_build, holdfast_only};
use std::{env, fs, path::Path};

const PAGE: &str = "docs/tutorials/connect-an-application.md";
/// Keeps the test `handbook` from running the page.
const DIRECTIVE: &str = "<!-- test: page run by tests/blackbox/clients/examples.rs -->";
const SETUP: &str = r#"
ln -s "$REPOSITORY/docs" docs
ln -s /run/handbook/python venv
go() { [[ $* == 'run -C docs/examples/go .' ]] && /run/handbook/example; }
cargo() {
    until [[ $1 == --example ]]; do shift || return; done
    "/run/handbook/$2" "${@:4}"
}"#;

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

/// The page has copies, because GitHub does not expand the `#include` of mdBook.
#[test]
fn the_page_shows_each_example_as_it_is_in_its_file() {
    let page = read(PAGE);
    let copies: Vec<_> = page.split("<!-- copy of ").skip(1).collect();
    assert!(copies.len() >= 3);
    for copy in copies {
        let (path, block) = copy.split_once(" -->\n```").unwrap();
        let (_language, block) = block.split_once('\n').unwrap();
        let (code, _) = block.split_once("```").unwrap();
        assert!(code == read(path), "copy {path} into {PAGE}");
    }
}

#[test]
#[ignore = "needs root, Go, and the Python packages of `cargo xtask install`"]
fn the_examples_print_what_the_page_shows_as_a_user_of_a_tenant() {
    holdfast_only!();
    require(&[]);
    let text = read(PAGE);
    let mut page = Page::read(PAGE, &text.replace(DIRECTIVE, "")).unwrap();
    let runs_go = |step: &Step| step.commands.contains("go run -C");
    assert!(page.steps.iter().any(runs_go), "{PAGE} lacks {DIRECTIVE}");

    let folder = tempfile::tempdir().unwrap();
    go_build("../docs/examples/go", &BUILD_FLAGS, folder.path());
    let site = Site::new();
    let copy = |path: &Path| {
        let (succeeded, error) = site.enter(&["cp", "-a", path.to_str().unwrap(), "/run/handbook"]);
        assert!(succeeded, "{error}Use `cargo xtask tier2 examples::`.");
    };
    copy(&folder.path().join("example"));
    copy(&root().join("target/tools/python"));
    // Cargo has built the examples together with this test, which is
    // target/<profile>/build/<package>/<hash>/out/<test>.
    let test = env::current_exe().unwrap();
    let examples = test.ancestors().nth(5).unwrap().join("examples");
    for arguments in text.split("--example ").skip(1) {
        let name = arguments.split([' ', '\n', '`', ')']).next().unwrap();
        copy(&examples.join(name));
    }

    let setup = Step {
        machines: vec![MACHINES[0].to_owned()],
        commands: SETUP.to_owned(),
        ..Step::default()
    };
    page.steps.insert(0, setup);
    if let Err(error) = site.run_page(&page) {
        panic!("{error}");
    }
}
