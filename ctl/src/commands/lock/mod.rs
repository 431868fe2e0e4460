//! lock and elect. They use the same keys as etcd's clients, so that they exclude each other: each
//! candidate writes `<name>/<lease id>`, and the oldest key of the prefix wins.

mod child;
mod session;
mod signal_target;
pub(crate) mod watchdog;

use std::{ffi::OsString, os::unix::ffi::OsStrExt};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    RangeRequest, RangeResponse,
    range_request::{SortOrder, SortTarget},
};

pub(crate) use self::child::{START_WHEN_ARMED, start_when_armed};
use self::session::{Session, read, wait_for_change};
use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    cli::{ElectArgs, LockArgs},
    failover::Failover,
    key_range::prefix_range,
    output::CommandOutput,
    signals::Signals,
};

pub(super) async fn lock(context: &Context<'_>, args: &LockArgs) -> Result<(), Failure> {
    let name = args.name.as_bytes();
    campaign(context, args.ttl, name, b"", &args.command, "").await
}

pub(super) async fn elect(context: &Context<'_>, args: &ElectArgs) -> Result<(), Failure> {
    let name = args.name.as_bytes();
    match (&args.proposal, args.listen) {
        (None, true) => {
            let connection = Failover::connect(&context.client).await?;
            let mut signals = Signals::new()?;
            tokio::select! {
                _ = signals.next() => Ok(()),
                outcome = observe(context, connection, name) => outcome,
            }
        }
        (Some(proposal), false) => {
            campaign(context, args.ttl, name, proposal.as_bytes(), &[], "elect: ").await
        }
        (None, false) => bad_arguments("no proposal argument but -l not set"),
        (Some(_), true) => bad_arguments("proposal given but -l is set"),
    }
}

/// Waits until this client's key is the oldest, holds the lock until the command ends or a signal
/// arrives, and releases it.
async fn campaign(
    context: &Context<'_>,
    ttl: i64,
    name: &[u8],
    value: &[u8],
    command: &[OsString],
    error_prefix: &str,
) -> Result<(), Failure> {
    if ttl <= 0 {
        return bad_arguments("--ttl must be at least 1");
    }
    let connection = Failover::connect(&context.client).await?;
    // Signals are caught only after connecting, so that Ctrl-C still ends a password prompt.
    let mut signals = Signals::new()?;
    let session = Session::grant(connection, name, ttl, error_prefix).await?;
    let outcome = hold(context, &session, value, command, &mut signals).await;
    let released = tokio::select! {
        released = session.revoke(context.client.globals().command_timeout) => released,
        _ = signals.next() => Err(canceled()),
    };
    outcome.and(released)
}

/// Acquires the lock, and holds it until the command ends, or without one until a signal arrives.
async fn hold(
    context: &Context<'_>,
    session: &Session<'_>,
    value: &[u8],
    command: &[OsString],
    signals: &mut Signals,
) -> Result<(), Failure> {
    let mut expired = Box::pin(session.keep_alive());
    let own = tokio::select! {
        biased;
        _ = signals.next() => return Err(canceled()),
        failure = &mut expired => return Err(failure),
        own = session.acquire(value) => own?,
    };
    let revision = own.header.unwrap_or_default().revision;
    let lost = async {
        tokio::select! {
            failure = expired => failure,
            failure = session.wait_for_key_deletion() => failure,
        }
    };
    if !command.is_empty() {
        return Box::pin(child::run(command, session, revision, lost, signals)).await;
    }
    context.show(CommandOutput::Get(&own))?;
    tokio::select! {
        _ = signals.next() => Ok(()),
        failure = lost => Err(failure),
    }
}

/// Prints each leader, and each new proposal of a leader.
async fn observe(
    context: &Context<'_>,
    mut connection: Failover,
    name: &[u8],
) -> Result<(), Failure> {
    let (key, range_end) = prefix_range(&[name, b"/"].concat());
    let mut oldest = RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    };
    let mut shown = None;
    loop {
        let response = match read(&mut connection, &oldest).await {
            // The revision may have been compacted since its event.
            Err(_) if oldest.revision != 0 => {
                oldest.revision = 0;
                continue;
            }
            response => response?,
        };
        let read_revision = match oldest.revision {
            0 => response.header.unwrap_or_default().revision,
            revision => revision,
        };
        let leader = response.kvs.first().cloned();
        if leader.is_some() && leader != shown {
            context.show(CommandOutput::Get(&RangeResponse {
                more: false,
                count: 0,
                ..response
            }))?;
        }
        let range = match &leader {
            Some(leader) => (leader.key.clone(), Bytes::new()),
            None => (oldest.key.clone(), oldest.range_end.clone()),
        };
        shown = leader;
        // Reading at the revision of the change also finds a leader that has resigned since.
        let changed = wait_for_change(&mut connection, range, read_revision).await?;
        oldest.revision = changed.unwrap_or(0);
    }
}

/// etcdctl's error for a signal that arrives while it waits.
fn canceled() -> Failure {
    Failure::new(Exit::Error, "context canceled")
}
