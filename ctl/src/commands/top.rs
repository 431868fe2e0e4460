//! `top`: the resource usage on one member, by tenant and by user.

use std::io::{self, IsTerminal};

use holdfast_proto::admin::{TopOrder, TopRequest};

use super::{Context, bad_arguments};
use crate::{
    Failure,
    cli::TopArgs,
    connect::Retry,
    go_syntax::quote,
    output::{self, Format},
};

/// Moves the cursor to the top left corner and clears the screen (ECMA-48).
const CLEAR_SCREEN: &[u8] = b"\x1b[H\x1b[2J";

pub(super) async fn run(context: &Context<'_>, args: &TopArgs) -> Result<(), Failure> {
    let format = context.style.format;
    let sort = &args.sort;
    let Some(order) = TopOrder::from_str_name(&format!("TOP_ORDER_{}", sort.to_uppercase())) else {
        return bad_arguments(format!(
            "--sort {}: expected units, requests, memory, watches or leases",
            quote(sort.as_bytes())
        ));
    };
    let Ok(limit @ 1..=1_000) = u32::try_from(args.rows) else {
        return bad_arguments("--rows must be between 1 and 1000");
    };
    let interval = args.interval;
    if interval.as_secs() == 0 {
        return bad_arguments("--interval must be at least 1s");
    }
    let request = TopRequest {
        order: order.into(),
        limit,
    };
    let refreshes = !args.once && format != Format::Json && io::stdout().is_terminal();
    loop {
        let call = |link: crate::connect::Link| async move { link.admin().top(request).await };
        let top = context.client.call(Retry::Safe, call).await?;
        if refreshes {
            output::write_control(io::stdout(), CLEAR_SCREEN);
        }
        output::write_stdout(&output::top::render(format, &top))?;
        if args.once {
            return Ok(());
        }
        tokio::time::sleep(interval).await;
    }
}
