//! `tenant move`: sends the request to the source cluster, and waits for the move's result.

use std::{collections::BTreeSet, time::Duration};

use holdfast_proto::admin::{
    Move, MoveAction, MovePhase, Tenant, TenantListRequest, TenantMoveRequest,
};
use tokio::time::sleep;

use super::{
    Context, bad_arguments, items,
    tenant_lookup::{get_by_name, show},
};
use crate::{
    Exit, Failure,
    cli::TenantMoveArgs,
    connect::Link,
    failover::{Failover, RETRY_DELAY},
    output::{self, move_text},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A leader change and a wrong target both give UNAVAILABLE, so a start is not repeated for ever.
const START_ATTEMPTS: u32 = 3;

/// Starts, finishes or aborts a move, and waits for the phase that this leads to.
pub(super) async fn run(context: &Context<'_>, args: &TenantMoveArgs) -> Result<(), Failure> {
    let name = &args.name;
    let (action, wanted) = match (args.abort, args.finish) {
        (true, _) if args.force => (MoveAction::ForceAbort, MovePhase::Aborted),
        (true, _) => (MoveAction::Abort, MovePhase::Aborted),
        (_, true) => (MoveAction::Finish, MovePhase::Moved),
        _ if items(&args.to).next().is_none() => return bad_arguments("--to needs a URL"),
        _ if args.hold => (MoveAction::Start, MovePhase::Following),
        _ => (MoveAction::Start, MovePhase::Moved),
    };
    let mut source = Failover::connect(&context.client).await?;
    // Unlike a poll, this read fails if the endpoint or the credentials are wrong.
    let last = get_by_name(context, name)
        .await?
        .last_move
        .unwrap_or_default();
    let mut request = TenantMoveRequest {
        name: name.clone(),
        action: action.into(),
        // With the reference, a repeated request cannot affect a later move.
        reference: last.reference.clone(),
        target_urls: items(&args.to).map(str::to_owned).collect(),
        hold: args.hold,
        accept: items(&args.accept).map(str::to_owned).collect(),
    };
    if args.dry_run {
        return dry_run(&mut source, request).await;
    }
    if action != MoveAction::Start || is_started(&last, &request) {
        source.repeat(|link| send(link, request.clone())).await?;
    } else {
        request.reference = format!("holdfastctl-{:016x}", rand::random::<u64>());
        start(&mut source, &request).await?;
    }
    let tenant = wait(&mut source, &request, wanted).await?;
    let message = match wanted {
        MovePhase::Following => format!(
            "The target follows tenant {name}. Next:\n  holdfastctl tenant move {name} --finish\n"
        ),
        MovePhase::Aborted => format!("Move of tenant {name} aborted\n"),
        _ => format!("Tenant {name} moved\n"),
    };
    show(context, Some(tenant), &message)
}

/// Whether an earlier command has started the move that `request` asks for.
fn is_started(last: &Move, request: &TenantMoveRequest) -> bool {
    last.phase() != MovePhase::Aborted
        && BTreeSet::from_iter(&last.target_urls) == BTreeSet::from_iter(&request.target_urls)
}

async fn send(link: Link, request: TenantMoveRequest) -> Result<(), tonic::Status> {
    let response = link.tenants().tenant_move(request).await?.into_inner();
    let risks = response.risks.into_iter().map(|risk| risk.description);
    for warning in risks
        .chain([response.warning])
        .filter(|text| !text.is_empty())
    {
        output::write_stderr(format!("Warning: {}\n", output::printable(&warning)).as_bytes());
    }
    Ok(())
}

/// Lists the risks, and fails if the move would be refused.
async fn dry_run(source: &mut Failover, mut request: TenantMoveRequest) -> Result<(), Failure> {
    request.set_action(MoveAction::DryRun);
    let request = &request;
    let checked =
        source.attempt(|link| async move { link.tenants().tenant_move(request.clone()).await });
    let (mut text, mut missing) = (String::new(), BTreeSet::new());
    for risk in checked.await?.into_inner().risks {
        let name = output::printable(&risk.name);
        text += &format!("{name}: {}\n", output::printable(&risk.description));
        missing.extend(Some(name).filter(|name| !request.accept.contains(name)));
    }
    output::write_stdout(text.as_bytes())?;
    if missing.is_empty() {
        return output::write_stdout(format!("Tenant {} can move\n", request.name).as_bytes());
    }
    missing.extend(request.accept.iter().cloned());
    let missing = Vec::from_iter(missing).join(",");
    Err(Failure::new(
        Exit::Error,
        format!("the move needs --accept={missing}"),
    ))
}

/// Starts a move. After a temporary error, it checks whether the move has begun before it retries.
async fn start(source: &mut Failover, request: &TenantMoveRequest) -> Result<(), Failure> {
    let mut attempts = 0;
    loop {
        attempts += 1;
        match source.attempt(|link| send(link, request.clone())).await {
            Ok(()) => return Ok(()),
            Err(error) if !error.outcome().is_temporary() => return Err(error.into()),
            Err(error) => {
                sleep(RETRY_DELAY).await;
                // The request may have been executed. This read also waits for a leader.
                let last = poll(source, &request.name).await?.last_move;
                if last.is_some_and(|last| last.reference == request.reference) {
                    return Ok(());
                }
                if attempts == START_ATTEMPTS {
                    return Err(error.into());
                }
            }
        }
    }
}

async fn poll(source: &mut Failover, name: &str) -> Result<Tenant, Failure> {
    let listed = source.repeat(|link| {
        let request = TenantListRequest {
            name: name.to_owned(),
            ..TenantListRequest::default()
        };
        async move { link.tenants().tenant_list(request).await }
    });
    Ok(listed.await?.into_inner().tenants.pop().unwrap_or_default())
}

/// Prints each change until the move is in the phase `wanted`, or has ended in another.
async fn wait(
    source: &mut Failover,
    request: &TenantMoveRequest,
    wanted: MovePhase,
) -> Result<Tenant, Failure> {
    let (name, mut printed) = (&request.name, String::new());
    let problem = loop {
        let tenant = poll(source, name).await?;
        let last = tenant.last_move.clone().unwrap_or_default();
        match last.phase() {
            _ if last.reference != request.reference => {
                break format!(
                    "tenant {name} has a later move: see `holdfastctl tenant get {name}`"
                );
            }
            // Without `hold`, the move does not stay in this phase.
            MovePhase::Following if !last.hold => {}
            phase if phase == wanted => return Ok(tenant),
            MovePhase::Aborted => {
                break format!("the move of tenant {name} was aborted: {}", last.message);
            }
            MovePhase::Moved => {
                break format!(
                    "tenant {name} has moved already; if the target is lost, see --abort --force"
                );
            }
            MovePhase::Unspecified | MovePhase::Receiving | MovePhase::Received => {
                break format!("tenant {name} does not move from here: use the source's endpoints");
            }
            MovePhase::Copying | MovePhase::Following | MovePhase::Fenced | MovePhase::Aborting => {
            }
        }
        let line = output::printable(&move_text(&last));
        if line != printed {
            output::write_stderr(format!("{line}\n").as_bytes());
            printed = line;
        }
        sleep(POLL_INTERVAL).await;
    };
    Err(Failure::new(Exit::Error, problem))
}
