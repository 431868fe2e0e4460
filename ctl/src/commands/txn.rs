//! `txn`: reads a transaction from standard input, and sends it.

use std::io;

use super::Context;
use crate::{Failure, output, output::CommandOutput, txn::read_transaction};

pub(super) async fn run(context: &Context<'_>, interactive: bool) -> Result<(), Failure> {
    let request = read_transaction(io::stdin().lock(), |text| {
        if interactive {
            output::write_stdout(format!("{text}\n").as_bytes())?;
        }
        Ok(())
    })?;
    let response = context.client.txn(&request).await?;
    context.show(CommandOutput::Txn(&response))
}
