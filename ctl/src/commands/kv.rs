//! get, put, del and compaction. Their requests are built here, also for the lines of a
//! transaction.

use std::{io, os::unix::ffi::OsStrExt, time::Duration};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse,
    range_request::{SortOrder, SortTarget},
};
use tonic::{Response, Status, Streaming};

use super::{Context, bad_arguments, is_serializable};
use crate::{
    Exit, Failure,
    cli::{DelArgs, GetArgs, KeyRange, PutArgs},
    connect::Retry,
    go_syntax::{parse_int, quote},
    key_range::{FIRST_KEY, OPEN_END, prefix_range},
    output::{self, CommandOutput, Format, Style},
};

/// How long `del` waits before it deletes a range, so that the user can interrupt it.
const RANGE_DELETE_PAUSE: Duration = Duration::from_secs(2);

pub(super) async fn get(context: &Context<'_>, args: &GetArgs) -> Result<(), Failure> {
    let request = range_request(args)?;
    if request.count_only && context.style.format != Format::Fields {
        return bad_arguments("--count-only is only for `--write-out=fields`");
    }
    let value_only = args.print_value_only;
    if value_only && context.style.format != Format::Simple {
        return bad_arguments("print-value-only is only for `--write-out=simple`");
    }
    let streamed = args.stream;
    let response = context
        .client
        .call(Retry::Safe, |link| {
            let request = request.clone();
            async move {
                if streamed {
                    let chunks = link.kv().range_stream(request).await?;
                    collect(chunks.into_inner()).await.map(Response::new)
                } else {
                    link.kv().range(request).await
                }
            }
        })
        .await?;
    let style = Style {
        value_only,
        ..context.style
    };
    output::show(style, CommandOutput::Get(&response))
}

/// Merges the chunks of a streamed range: all pairs, and the last header and count.
async fn collect(
    mut chunks: Streaming<holdfast_proto::etcdserverpb::RangeStreamResponse>,
) -> Result<RangeResponse, Status> {
    let mut whole = RangeResponse::default();
    while let Some(chunk) = chunks.message().await? {
        let Some(part) = chunk.range_response else {
            continue;
        };
        whole.header = part.header.or(whole.header);
        whole.kvs.extend(part.kvs);
        whole.more |= part.more;
        if part.count != 0 {
            whole.count = part.count;
        }
    }
    Ok(whole)
}

pub(super) async fn put(context: &Context<'_>, args: &PutArgs) -> Result<(), Failure> {
    let request = put_request(args, io::stdin())?;
    let response = context.client.put(&request).await?;
    context.show(CommandOutput::Put(&response))
}

pub(super) async fn delete(context: &Context<'_>, args: &DelArgs) -> Result<(), Failure> {
    let request = delete_request(args)?;
    let response = context.client.delete_range(&request).await?;
    context.show(CommandOutput::Delete(&response))
}

pub(super) async fn compaction(
    context: &Context<'_>,
    revision: &str,
    physical: bool,
) -> Result<(), Failure> {
    let revision = parse_int(revision, 10).map_err(|reason| Failure::new(Exit::Error, reason))?;
    let request = CompactionRequest { revision, physical };
    context.client.compact(&request).await?;
    output::write_stdout(format!("compacted revision {revision}\n").as_bytes())
}

/// Builds the request of a `get` command line.
pub(crate) fn range_request(args: &GetArgs) -> Result<RangeRequest, Failure> {
    if args.keys_only && args.count_only {
        return bad_arguments(
            "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
        );
    }
    let (key, range_end) = range(&args.range)?;
    let (sort_target, sort_order) = sort(args)?;
    let (min_create_revision, max_create_revision) =
        revisions(args.min_create_rev, args.max_create_rev, "Create")?;
    let (min_mod_revision, max_mod_revision) =
        revisions(args.min_mod_rev, args.max_mod_rev, "Mod")?;
    Ok(RangeRequest {
        key,
        range_end,
        limit: args.limit,
        revision: args.rev.max(0),
        sort_order: sort_order.into(),
        sort_target: sort_target.into(),
        serializable: is_serializable(&args.consistency)?,
        keys_only: args.keys_only,
        count_only: args.count_only,
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Builds the request of a `put` command line. A missing value is read from `stdin`.
pub(crate) fn put_request(args: &PutArgs, mut stdin: impl io::Read) -> Result<PutRequest, Failure> {
    const USAGE: &str = "put command needs 1 argument and input from stdin or 2 arguments";
    let ignore_value = args.ignore_value;
    let value = match &args.value {
        Some(_) if ignore_value => {
            return bad_arguments("put command needs only 1 argument when 'ignore-value' is set");
        }
        Some(value) => value.as_bytes().to_vec(),
        None if ignore_value => Vec::new(),
        None => {
            let mut value = Vec::new();
            if stdin.read_to_end(&mut value).is_err() || value.is_empty() {
                return bad_arguments(USAGE);
            }
            value
        }
    };
    let lease = match parse_int(&args.lease, 16) {
        Ok(lease) => lease,
        Err(reason) => {
            return bad_arguments(format!("bad lease ID ({reason}), expecting ID in Hex"));
        }
    };
    Ok(PutRequest {
        key: Bytes::copy_from_slice(args.key.as_bytes()),
        value: value.into(),
        lease,
        prev_kv: args.prev_kv,
        ignore_value,
        ignore_lease: args.ignore_lease,
    })
}

/// Builds the request of a `del` command line. Two keys without `--range` are often meant as two
/// deletes, so the command warns and waits before it deletes the range.
pub(crate) fn delete_request(args: &DelArgs) -> Result<DeleteRangeRequest, Failure> {
    let (key, range_end) = range(&args.keys)?;
    if let (Some(end), false) = (&args.keys.range_end, args.range) {
        let warning = format!(
            "Warning: Keys between {} and {} will be deleted. Please interrupt the command within next 2 seconds to cancel. \
             You can provide `--range` flag to avoid the delay.\n",
            quote(args.keys.key.as_bytes()),
            quote(end.as_bytes())
        );
        output::write_stderr(warning.as_bytes());
        std::thread::sleep(RANGE_DELETE_PAUSE);
    }
    Ok(DeleteRangeRequest {
        key,
        range_end,
        prev_kv: args.prev_kv,
    })
}

fn range(args: &KeyRange) -> Result<(Bytes, Bytes), Failure> {
    let (key, end) = (args.key.as_bytes(), args.range_end.as_deref());
    let (prefix, from_key) = (args.prefix, args.from_key);
    if prefix && from_key {
        return bad_arguments(
            "`--prefix` and `--from-key` cannot be set at the same time, choose one",
        );
    }
    if end.is_some() && (prefix || from_key) {
        return bad_arguments(
            "too many arguments, only accept one argument when `--prefix` or `--from-key` is set",
        );
    }
    Ok(if prefix {
        prefix_range(key)
    } else if from_key {
        let first = if key.is_empty() {
            FIRST_KEY
        } else {
            Bytes::copy_from_slice(key)
        };
        (first, OPEN_END)
    } else {
        let end = end.unwrap_or_default().as_bytes().to_vec();
        (Bytes::copy_from_slice(key), end.into())
    })
}

fn sort(args: &GetArgs) -> Result<(SortTarget, SortOrder), Failure> {
    let unknown = |what: &str, value: &str| {
        Err(Failure::new(
            Exit::BadFeature,
            format!("bad sort {what} {value}"),
        ))
    };
    let order = match args.order.to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return unknown("order", &args.order),
    };
    let target = match args.sort_by.to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return unknown("target", &args.sort_by),
    };
    // Keys are returned in ascending order anyway; an explicit order makes the server sort them
    // again.
    if target == SortTarget::Key && order == SortOrder::Ascend {
        return Ok((target, SortOrder::None));
    }
    Ok((target, order))
}

/// A pair of revision bounds; values of 0 or less mean no bound.
fn revisions(min: i64, max: i64, what: &str) -> Result<(i64, i64), Failure> {
    if max > 0 && min > max {
        return Err(Failure::new(
            Exit::BadFeature,
            format!("getMin{what}Rev(={min}) > getMax{what}Rev(={max})"),
        ));
    }
    Ok((min.max(0), max.max(0)))
}
