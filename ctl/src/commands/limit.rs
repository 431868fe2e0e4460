//! user limit and role limit.

use std::collections::HashMap;

use holdfast_proto::admin::{GetLimitsRequest, SetLimitsRequest};

use super::{Context, bad_arguments, items};
use crate::{
    Failure,
    cli::LimitArgs,
    connect::Retry,
    go_syntax::{parse_int, parse_size, quote},
    output::CommandOutput,
};

/// Whose limits a command shows or changes.
#[derive(Clone, Copy)]
pub(super) enum Owner {
    User,
    Role,
}

pub(super) async fn run(
    context: &Context<'_>,
    owner: Owner,
    args: &LimitArgs,
) -> Result<(), Failure> {
    let request = SetLimitsRequest {
        name: args.name.clone(),
        limits: parse("limit", args.limits.iter().map(String::as_str))?,
        reset_limits: items(&args.reset).map(str::to_owned).collect(),
    };
    let is_read = request.limits.is_empty() && request.reset_limits.is_empty();
    let retry = if is_read { Retry::Safe } else { Retry::Unsafe };
    let response = context.client.call(retry, |link| {
        let set = request.clone();
        let get = GetLimitsRequest {
            name: set.name.clone(),
        };
        async move {
            match (owner, is_read) {
                (Owner::User, true) => link.admin().get_user_limits(get).await,
                (Owner::User, false) => link.admin().set_user_limits(set).await,
                (Owner::Role, true) => link.admin().get_role_limits(get).await,
                (Owner::Role, false) => link.admin().set_role_limits(set).await,
            }
        }
    });
    context.show(CommandOutput::Limits(&response.await?.limits))
}

/// Parses limits as `name=value`, which errors call `what`. The server checks the names.
pub(super) fn parse<'a>(
    what: &str,
    given: impl Iterator<Item = &'a str>,
) -> Result<HashMap<String, i64>, Failure> {
    let mut limits = HashMap::new();
    for limit in given {
        let (name, value) = limit.split_once('=').unwrap_or((limit, ""));
        let (name, value) = (name.trim(), value.trim());
        let (value, expected) = match name.ends_with("bytes") {
            true => (parse_size(value), "a size such as 4096, 500M or 2Gi"),
            false => (parse_int(value, 10), "an integer"),
        };
        let shown = quote(limit.as_bytes());
        let Some(value) = value.ok().filter(|_| !name.is_empty()) else {
            return bad_arguments(format!(
                "{what} {shown}: expected name=value with {expected}"
            ));
        };
        if limits.insert(name.to_owned(), value).is_some() {
            return bad_arguments(format!("{what} {shown}: this limit is given twice"));
        }
    }
    Ok(limits)
}
