//! `holdfast-bench hostile`: what a well-behaved client B notices while A attacks the server.
//!
//! The attacker A is the user `alice`, and the victim B is `bob`. Each attack runs on a new
//! cluster. B is first measured without the attack (the *calm* period). Then A grows its attack to
//! full size (the *build-up*), and B is measured again.

mod administration;
mod attacker;
mod attacks;
mod settings;
mod trial;
mod verdict;
mod victim;
mod weights;

use crate::{
    arguments::{Mode, is_selected},
    report::table,
    servers::{Program, Scratch},
};
use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use settings::{Placement, Settings};

/// The name that selects the measurement of weights.
const WEIGHTS: &str = "weights";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Names from --list [default: all]
    #[arg(value_parser = names(), hide_possible_values = true)]
    attacks: Vec<String>,
    /// List the attacks
    #[arg(long)]
    list: bool,
    /// What A and B are, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "tenants")]
    mode: Vec<Mode>,
    #[command(flatten)]
    settings: Settings,
}

fn names() -> PossibleValuesParser {
    let attacks = attacks::all().map(|attack| attack.name);
    PossibleValuesParser::new(attacks.chain([WEIGHTS]))
}

/// Returns whether all requirements hold.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    if arguments.list {
        for attack in attacks::all() {
            println!("{:<20} {}", attack.name, attack.about);
        }
        println!("{WEIGHTS:<20} no attack: shares of ten users or tenants with different weights");
        return Ok(true);
    }
    let settings = &arguments.settings;
    ensure!(
        settings.placement == Placement::Together || settings.servers.members > 1,
        "--placement apart needs more than one member"
    );
    let program = settings.servers.holdfast()?;
    let _scratch = Scratch::create(&settings.servers.dir)?;
    let mut verdicts = Vec::new();
    for mode in &arguments.mode {
        verdicts.extend(run_attacks(arguments, &program, *mode)?);
        if is_selected(&arguments.attacks, WEIGHTS) {
            verdicts.push(weights::run(settings, &program, *mode)?);
        }
    }
    let passed = verdicts.iter().filter(|passed| **passed).count();
    println!("\n{passed} of {} passed", verdicts.len());
    Ok(passed == verdicts.len())
}

/// Prints the verdicts and the table of one mode, and returns whether each attack was withstood.
fn run_attacks(arguments: &Arguments, program: &Program, mode: Mode) -> Result<Vec<bool>> {
    let settings = &arguments.settings;
    let memory_limit_bytes = settings.memory_limit_bytes()?;
    println!(
        "\nA and B are {}. Members: {}. Scale: {}. RSS limit: {} MiB.\n",
        mode.name(),
        program.members,
        settings.scale.0,
        memory_limit_bytes >> 20,
    );
    let mut table = table(verdict::COLUMNS);
    let mut verdicts = Vec::new();
    for attack in attacks::all() {
        let name = attack.name;
        if !is_selected(&arguments.attacks, name) {
            continue;
        }
        if !attack.applies_to(mode) {
            println!("{name}: skipped, only between tenants");
            continue;
        }
        match trial::run(settings, program, mode, attack) {
            Ok(row) => {
                verdicts.push(row.print_verdict(name, memory_limit_bytes));
                table.add_row(row.cells(name));
            }
            Err(error) => {
                println!("{name}: FAIL, not measured: {error:#}");
                verdicts.push(false);
            }
        }
    }
    if !table.is_empty() {
        println!("\nTimes are in ms, and pairs are p50/p99.\n\n{table}");
    }
    Ok(verdicts)
}
