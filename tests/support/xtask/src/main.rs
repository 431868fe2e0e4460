//! `cargo xtask` runs the tests of tiers 2 and 3, and installs the programs that they need.
//! CONTRIBUTING.md, "Build and test", describes the tiers.

mod nextest;
mod packages;
mod previous_release;
mod process;
mod release;
mod suites;
mod tools;

use packages::Packages;
use process::{command, output, run, target_dir};
use std::{
    env,
    path::PathBuf,
    process::{Command, ExitCode},
    time::Instant,
};
use suites::{Part, SUITES, Suite};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

const USAGE: &str = "usage: cargo xtask COMMAND

  install            install the programs that .ci/run needs
  advisories         check the dependencies for known vulnerabilities; needs the network
  book               build the documentation in target/book, and check its links
  build              build all programs: also the operator, the benchmark and the endurance suite
  test [ARGUMENT...] `cargo test` for what it does not build by itself, such as all black-box tests
  tier2 [FILTER...]  run the tests of tier 2, or those whose names contain a FILTER
  list               list the long suites with their parts
  suite NAME... [--only TEXT]
                     run long suites, or `all`; with --only, just the parts whose line in
                     `list` contains TEXT
  release [--only TEXT]
                     build the packages of this commit, and run the checks of a release";

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let result = match &words[..] {
        ["install"] => tools::install(
            [
                &tools::DENY,
                &tools::LINTERS,
                &tools::LYCHEE,
                &tools::MDBOOK,
                &tools::NEXTEST,
            ]
            .into_iter()
            .chain(tools::TIER_2),
        ),
        ["advisories"] => check_advisories(),
        ["book"] => build_book(),
        ["build"] => packages::build_programs(),
        ["test", arguments @ ..] => extra_tests().and_then(|mut tests| run(tests.args(arguments))),
        ["tier2", filters @ ..] => run_tier_2(filters),
        ["list"] => {
            SUITES.iter().for_each(print_suite);
            Ok(())
        }
        ["suite", names @ .., "--only", text] if !names.is_empty() => {
            named_suites(names).and_then(|suites| run_suites(&suites, text))
        }
        ["suite", names @ ..] if !names.is_empty() => {
            named_suites(names).and_then(|suites| run_suites(&suites, ""))
        }
        ["release", "--only", text] => run_suites(&[&release::RELEASE], text),
        ["release"] => run_suites(&[&release::RELEASE], ""),
        _ => Err(USAGE.into()),
    };
    if let Err(error) = result {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn check_advisories() -> Result {
    tools::install([&tools::DENY])?;
    run(&mut command("cargo deny check advisories"))
}

fn build_book() -> Result {
    tools::install([&tools::LYCHEE, &tools::MDBOOK])?;
    run(&mut command("mdbook build docs"))?;
    run(&mut command(
        "lychee --offline --include-fragments --no-progress target/book/**/*.html",
    ))
}

/// `cargo test` for the packages that it does not select by itself.
fn extra_tests() -> Result<Command> {
    let mut tests = command(&format!("cargo test {}", Packages::Extra.flags()));
    tests.env("HOLDFAST_BIN", server()?);
    Ok(tests)
}

/// Runs all parts of tier 2, also after one has failed. The ignored tests are first: they mostly
/// wait, and leave the CPU to the lints that `.ci/run` runs beside them.
fn run_tier_2(filters: &[&str]) -> Result {
    tools::install([&tools::NEXTEST].into_iter().chain(tools::TIER_2))?;
    let (server, mut results) = (server()?, Vec::new());
    // A filter may match in only one of the commands below, so each of them accepts no match.
    for filter in filters {
        if !nextest::is_in_tier_2(filter)? {
            return Err(format!("no test of tier 2 has {filter} in its name").into());
        }
    }
    for packages in [Packages::Default, Packages::Extra] {
        let mut ignored = nextest::tier_2(packages);
        if !filters.is_empty() {
            ignored.arg("--no-tests=warn").args(filters);
        }
        results.push(run(ignored.env("HOLDFAST_BIN", &server)));
    }
    // Unlike nextest, `cargo test` runs many tests in one process, so that they can share servers.
    let mut others = extra_tests()?;
    others.args(["--no-fail-fast", "--"]).args(filters);
    if filters.is_empty() {
        others.arg("--exact");
        for name in selection_of_tier_1()? {
            others.args(["--skip", &name]);
        }
    }
    // The error would show the whole command, with hundreds of names.
    results.push(run(&mut others).map_err(|_| "`cargo test` has failed in tier 2".into()));
    results.into_iter().collect()
}

/// The names of the tests that both builds have.
fn selection_of_tier_1() -> Result<Vec<String>> {
    let list = "cargo test --test blackbox --test simulator --test tidy -- --list";
    let listed = String::from_utf8(output(&mut command(list))?)?;
    let names = listed
        .lines()
        .filter_map(|line| line.strip_suffix(": test"));
    Ok(names.map(str::to_owned).collect())
}

fn print_suite(suite: &Suite) {
    println!("{:<12}{}", suite.name, suite.about);
    for part in suite.parts {
        println!("{:14}{part}", "");
    }
}

fn named_suites(names: &[&str]) -> Result<Vec<&'static Suite>> {
    let is_named = |suite: &Suite, name: &str| name == "all" || name == suite.name;
    for name in names {
        if !SUITES.iter().any(|suite| is_named(suite, name)) {
            return Err(format!("no suite is named {name}: see `cargo xtask list`").into());
        }
    }
    let is_selected = |suite: &&Suite| names.iter().any(|name| is_named(suite, name));
    Ok(SUITES.iter().filter(is_selected).collect())
}

/// Runs those parts of the suites that contain `text`, also after one has failed.
fn run_suites(suites: &[&Suite], text: &str) -> Result {
    let (mut summary, mut failed) = (String::new(), String::new());
    for suite in suites {
        for part in suite
            .parts
            .iter()
            .filter(|part| part.to_string().contains(text))
        {
            let (title, started_at) = (format!("{}: {part}", suite.name), Instant::now());
            println!("\n=== {title}");
            if let Err(error) = run_part(suite, part) {
                eprintln!("{error}");
                failed += &format!("\n{title}");
            }
            summary += &format!("{:5} s  {title}\n", started_at.elapsed().as_secs());
        }
    }
    if summary.is_empty() {
        return Err(format!("no part of these suites has {text}: see `cargo xtask list`").into());
    }
    println!("\n{summary}");
    if !failed.is_empty() {
        return Err(format!("=== FAILED:{failed}").into());
    }
    println!("=== all of these parts passed");
    Ok(())
}

fn run_part(suite: &Suite, part: &Part) -> Result {
    tools::install(suite.tools.iter().copied().flatten())?;
    let server = server()?;
    let mut tests = match *part {
        Part::Ignored(tests) => nextest::ignored(tests)?,
        Part::FullSize(tests) => nextest::repeated(tests)?,
        Part::Upgrade(tests) => nextest::of_all_tiers(tests)?,
        Part::Script(line) | Part::UpgradeScript(line) => command(line),
        Part::Packages => return release::build_packages(),
        Part::WithPackages(line) => release::with_packages(line)?,
    };
    if let Part::Script(_) | Part::UpgradeScript(_) | Part::WithPackages(_) = part {
        let ctl = server.with_file_name("holdfastctl");
        tests.env("HOLDFAST", &server).env("HOLDFASTCTL", ctl);
    }
    if let Part::Upgrade(_) | Part::UpgradeScript(_) | Part::WithPackages(_) = part {
        tests.envs([previous_release::variable()?]);
    }
    if matches!(part, Part::FullSize(_)) {
        tests.env("HOLDFAST_FULL", "1");
    }
    if !matches!(part, Part::WithPackages(_)) {
        tests.env("HOLDFAST_BIN", server);
    }
    run(&mut tests)
}

/// The server under test: `HOLDFAST_BIN`, else a current build. Tests get it in that variable, so
/// that their processes do not each call cargo.
fn server() -> Result<PathBuf> {
    if let Some(path) = env::var_os("HOLDFAST_BIN") {
        return Ok(path.into());
    }
    packages::build_programs()?;
    Ok(target_dir().join("debug/holdfast"))
}
