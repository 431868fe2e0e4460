//! Runs the commands of README.md and of all pages under docs/ with the real programs, and compares
//! the output that the pages show. `docs/internals/writing-pages.md` has the rules for pages.
//!
//! `HANDBOOK_PAGES="README.md docs/operations/backup.md"` runs only these pages, also if they are
//! long.

mod output;
pub(crate) mod page;
#[cfg(feature = "all")]
mod procedures;
pub(crate) mod site;

use holdfast_harness::{full_size, holdfast_only, require_program};
use page::{Block, Page, Runner};
use std::{
    env, fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Mutex,
    thread,
    time::Instant,
};

/// Programs that the machines need, or that every page may use.
const PROGRAMS: [&str; 8] = [
    "curl", "etcd", "etcdctl", "ip", "jq", "nsenter", "openssl", "setpriv",
];
/// Pages mostly wait for their servers.
const PAGES_AT_ONCE: usize = 3;

/// The repository. Cargo runs a test in the folder of its package.
pub(crate) fn root() -> PathBuf {
    fs::canonicalize("..").unwrap()
}

/// Prints a line also if the test passes, which `eprintln!` does not.
fn report(line: &str) {
    let line = format!("handbook: {line}\n");
    io::stderr().write_all(line.as_bytes()).unwrap();
}

fn add_pages_below(folder: &Path, names: &mut Vec<String>) {
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let path = folder.join(entry.unwrap().file_name());
        if root().join(&path).is_dir() {
            add_pages_below(&path, names);
        } else if path.extension().is_some_and(|ending| ending == "md") {
            names.push(path.to_str().unwrap().to_owned());
        }
    }
}

fn chosen_pages() -> Option<Vec<String>> {
    let names = env::var("HANDBOOK_PAGES").ok()?;
    Some(names.split_whitespace().map(str::to_owned).collect())
}

fn pages() -> Vec<Page> {
    let mut names = chosen_pages().unwrap_or_else(|| {
        let mut names = vec!["README.md".to_owned()];
        add_pages_below(Path::new("docs"), &mut names);
        names
    });
    names.sort();
    let (mut pages, mut wrong) = (Vec::new(), Vec::new());
    for name in names {
        match Page::read(&name, &fs::read_to_string(root().join(&name)).unwrap()) {
            Ok(page) => pages.push(page),
            Err(error) => wrong.push(error),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    pages
}

/// Whether the source of a test or drill reads the page, or has all commands of the block.
fn is_run_by(source: &str, page: &str, block: &Block) -> bool {
    let is_code = |line: &&str| !line.starts_with(['#']) && !line.starts_with("//");
    let code: Vec<_> = source.lines().map(str::trim).filter(is_code).collect();
    let has = |text: &str| code.iter().any(|line| line.contains(text));
    let commands = block.commands.iter().map(|line| line.trim());
    has(page.rsplit('/').next().unwrap()) || commands.filter(is_code).all(has)
}

/// Fails the test unless these programs are there, and all that the machines need.
pub(crate) fn require(programs: &[String]) {
    for program in programs.iter().map(String::as_str).chain(PROGRAMS) {
        require_program(program);
    }
    assert!(
        site::is_possible(),
        "this test needs root, with the permission to create namespaces"
    );
}

#[test]
fn every_block_of_commands_is_run_or_says_why_not() {
    let (mut always, mut long, mut elsewhere, mut never) = (0, 0, 0, 0);
    let mut wrong = Vec::new();
    for page in pages() {
        for block in &page.blocks {
            let location = format!("{}:{}", page.name, block.line);
            match &block.runner {
                Runner::Handbook if page.is_long || block.is_long => long += 1,
                Runner::Handbook => always += 1,
                Runner::Other(path) => {
                    elsewhere += 1;
                    let source = fs::read_to_string(root().join(path)).unwrap_or_default();
                    if !is_run_by(&source, &page.name, block) {
                        wrong.push(format!(
                            "{location}: {path} has neither the page nor the commands"
                        ));
                    }
                }
                Runner::Nobody(reason) => {
                    never += 1;
                    report(&format!("{location} is not run: {reason}"));
                }
            }
        }
    }
    report(&format!(
        "blocks of commands: {always} in every run, {long} with HOLDFAST_FULL=1, \
         {elsewhere} run by other tests, {never} not run"
    ));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
#[ignore = "needs root, etcd and the programs of the pages"]
fn the_commands_of_every_page_do_what_it_shows() {
    holdfast_only!();
    let runs_long = full_size() || chosen_pages().is_some();
    let mut pages = pages();
    for page in &mut pages {
        if runs_long {
            require(&page.long_needs);
        }
        page.steps.retain(|step| runs_long || !step.is_long);
    }
    pages.retain(|page| !page.steps.is_empty() && (runs_long || !page.is_long));
    for page in &pages {
        require(&page.needs);
    }
    let (queue, failures) = (Mutex::new(pages.iter()), Mutex::new(Vec::new()));
    let next = || queue.lock().unwrap().next();
    thread::scope(|scope| {
        for _ in 0..PAGES_AT_ONCE {
            scope.spawn(|| {
                while let Some(page) = next() {
                    let started_at = Instant::now();
                    let result = site::run(page);
                    let outcome = if result.is_ok() { "ok" } else { "FAILED" };
                    report(&format!(
                        "{}: {outcome}, {:.1?}",
                        page.name,
                        started_at.elapsed()
                    ));
                    failures.lock().unwrap().extend(result.err());
                }
            });
        }
    });
    let failures = failures.into_inner().unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn a_command_cannot_escape_the_test() {
    for (text, error) in [
        ("```\nls\n```", "name the block's language"),
        ("```bash\nls\n```", "name the block's language"),
        ("```text\nholdfastctl put a b\n```", "a command in a text"),
        ("```console\nls\n```", "must begin with"),
        ("Text:\n\n    etcdctl get a", "fence the block"),
        ("```sh\nls", "ends the block"),
        ("<!-- test: skip -->\n```sh\nls\n```", "unknown directive"),
        (
            "<!-- test: not run: -->\n```sh\nls\n```",
            "unknown directive",
        ),
        ("<!-- test: retry -->\nText.", "directly before a block"),
    ] {
        let found = Page::read("page", text).unwrap_err();
        assert!(found.contains(error), "{text}: {found}");
    }
    let page = Page::read("docs/page", "```sh\nls\ndate\n```").unwrap();
    for (source, expected) in [
        ("read(\"docs/page\")", true),
        ("  ls\n  date", true),
        ("# See docs/page.\nls", false),
    ] {
        assert_eq!(is_run_by(source, &page.name, &page.blocks[0]), expected);
    }
}

#[test]
#[ignore = "needs root, etcd and the programs of the pages"]
fn a_wrong_page_fails_and_no_page_changes_this_machine() {
    holdfast_only!();
    require(&[]);
    let run = |text: &str| site::run(&Page::read("page", text).unwrap());
    for (text, error) in [
        ("```sh\nfalse && true\ntrue\n```", "failed on admin"),
        ("```console\nn1$ hostname\nn2\n```", "but n1 printed"),
        ("```console\n$ echo Error\nError\n```", "succeeded on admin"),
    ] {
        let found = run(text).unwrap_err();
        assert!(found.contains(error), "{text}: {found}");
    }
    let folder = tempfile::tempdir().unwrap();
    let (folder, name) = (folder.path(), "written-by-a-page");
    run(&format!(
        "```console\n$ folder={}\n$ mkdir -p $folder; touch $folder/{name} $REPOSITORY/{name}\n\
         $ ls $folder\n{name}\n$ ssh n1 test ! -e $folder/{name}\n```",
        folder.display()
    ))
    .unwrap();
    assert!(!folder.join(name).exists() && !root().join(name).exists());
}
