//! `holdfast-bench breadth`: every kind of call, one at a time, on a store with history.

mod kinds;
mod steps;
mod store;

use crate::{
    arguments::seconds,
    client::operations::current_revision,
    process::Usage,
    report::{Outcome, Run, Series, number, table},
    scenarios::comparison::{Comparison, ComparisonArguments},
    servers::{Deployment, Identity, Program},
};
use anyhow::{Context, Result, ensure};
use kinds::{Kind, Turn};
use std::time::{Duration, Instant};
use steps::Caller;

/// The suffixes of a kind's two figures.
const TIME: &str = " ms";
const CPU: &str = " CPU ms";

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Only the kinds whose names contain one of these texts [default: all]
    only: Vec<String>,
    #[command(flatten)]
    comparison: ComparisonArguments,
    /// How long each kind is repeated
    #[arg(long, default_value = "1", value_parser = seconds(0.1))]
    seconds: Duration,
    /// Further tenants with a thousand keys each; in etcd, further prefixes
    #[arg(long, default_value = "20")]
    tenants: usize,
    /// Before each kind, restart a member with a cold page cache, and time one call to it
    #[arg(long)]
    cold: bool,
}

/// Returns whether all calls succeeded.
pub(crate) fn run(arguments: &Arguments) -> Result<bool> {
    let is_selected = |kind: &Kind| {
        let mut only = arguments.only.iter();
        arguments.only.is_empty() || only.any(|text| kind.name.contains(text))
    };
    let kinds = Vec::from_iter(kinds::all().into_iter().filter(is_selected));
    for text in &arguments.only {
        let is_known = kinds.iter().any(|kind| kind.name.contains(text));
        ensure!(is_known, "no kind of call has {text:?} in its name");
    }
    let comparison = Comparison::new(&arguments.comparison)?;
    let outcome =
        comparison.collect("breadth", |program, _| run_once(arguments, program, &kinds))?;
    print(&outcome, &kinds);
    outcome.print_errors();
    Ok(outcome.passed())
}

fn run_once(arguments: &Arguments, program: &Program, kinds: &[Kind]) -> Result<Run> {
    let mut deployment = Deployment::start(program, &[])?;
    let tenant = deployment.create_tenant("bench")?;
    let user = deployment.add_user(&tenant, "bench", Some(kinds::PASSWORD))?;
    store::fill(&deployment, &user, arguments.tenants)?;
    let mut run = Run {
        figures: Vec::new(),
        errors: Vec::new(),
    };
    for kind in kinds {
        if arguments.cold {
            deployment.restart_last_member()?;
        }
        if kind.is_gateway() {
            deployment.open_gateway(&tenant.root)?;
        }
        let identity = if kind.needs_root { &tenant.root } else { &user };
        match measure(arguments, &deployment, identity, kind) {
            Ok(figures) => {
                let names = [TIME, CPU].map(|it| &*format!("{}{it}", kind.name).leak());
                run.figures.extend(names.into_iter().zip(figures));
            }
            Err(error) => run.errors.push(format!("{}: {error:#}", kind.name)),
        }
    }
    Ok(run)
}

/// The median time of a call, and the mean CPU time of all members, in milliseconds.
fn measure(
    arguments: &Arguments,
    deployment: &Deployment,
    identity: &Identity,
    kind: &Kind,
) -> Result<[f64; 2]> {
    let member = match arguments.cold {
        true => deployment.position_of_last_member(),
        false => 0,
    };
    let (runtime, pids) = (&deployment.runtime, deployment.pids());
    let mut caller = runtime.block_on(Caller::connect(deployment, identity, member))?;
    let (mut times, mut cpu, mut warm_ups) =
        (Vec::new(), Duration::ZERO, u8::from(!arguments.cold));
    let mut started_at = Instant::now();
    runtime.block_on(async {
        let mut revision = current_revision(&mut caller.connection, kinds::PREFIX).await?;
        // Reading the members' CPU time takes longer than a small call.
        let mut before = Usage::cpu_of(&pids);
        for number in 0.. {
            if let Some(prepare) = kind.prepare {
                let steps = prepare(Turn { number, revision });
                caller.run(steps).await.context("in the preparation")?;
                revision = current_revision(&mut caller.connection, kinds::PREFIX).await?;
                before = Usage::cpu_of(&pids);
            }
            let steps = (kind.steps)(Turn { number, revision });
            let began_at = Instant::now();
            caller.run(steps).await?;
            if let Some(left) = warm_ups.checked_sub(1) {
                (warm_ups, started_at, before) = (left, Instant::now(), Usage::cpu_of(&pids));
                continue;
            }
            times.push(began_at.elapsed());
            let is_last =
                arguments.cold || (times.len() >= 3 && started_at.elapsed() >= arguments.seconds);
            if is_last || kind.prepare.is_some() {
                cpu += Usage::cpu_of(&pids) - before;
            }
            if is_last {
                break;
            }
        }
        anyhow::Ok(())
    })?;
    times.sort_unstable();
    Ok([times[times.len() / 2], cpu / times.len() as u32].map(|it| it.as_secs_f64() * 1e3))
}

/// Prints a row for each kind, the weakest first.
fn print(outcome: &Outcome, kinds: &[Kind]) {
    let (own, others) = (&outcome.series[0], &outcome.series[1..]);
    let figures = |kind: &Kind| [TIME, CPU].map(|suffix| format!("{}{suffix}", kind.name));
    let ratios = |other: &Series, kind: &Kind| figures(kind).map(|it| other.ratio_to(own, &it));
    let mut kinds = Vec::from_iter(kinds);
    if let Some(last) = others.last() {
        kinds.sort_by(|a, b| ratios(last, a)[0].total_cmp(&ratios(last, b)[0]));
    }
    let mut header = ["call", "ms", "members' CPU ms"]
        .map(str::to_owned)
        .to_vec();
    for other in others {
        header.extend(["time", "CPU"].map(|it| format!("{it}: {} ÷ ours", other.server)));
    }
    let mut table = table(header);
    for kind in kinds {
        let own = figures(kind).map(|figure| own.median(&figure));
        let values = own
            .into_iter()
            .chain(others.iter().flat_map(|it| ratios(it, kind)));
        table.add_row([kind.name.to_owned()].into_iter().chain(values.map(number)));
    }
    println!("\n{table}");
}
