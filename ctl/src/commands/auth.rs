//! auth enable, disable and status.

use holdfast_client::ErrorKind;
use holdfast_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use super::Context;
use crate::{
    Failure,
    cli::AuthCommand,
    output::{self, CommandOutput},
};

/// The user and the role with full access.
const ROOT: &str = "root";

pub(super) async fn run(context: &Context<'_>, command: &AuthCommand) -> Result<(), Failure> {
    match command {
        AuthCommand::Disable => disable(context).await,
        AuthCommand::Enable => enable(context).await,
        AuthCommand::Status => status(context).await,
    }
}

async fn enable(context: &Context<'_>) -> Result<(), Failure> {
    match context.client.auth_enable(&AuthEnableRequest {}).await {
        Err(error) if error.kind() == ErrorKind::RootLacksRole => {
            grant_root_role(context).await?;
            context.client.auth_enable(&AuthEnableRequest {}).await?;
        }
        result => _ = result?,
    }
    output::write_stdout(b"Authentication Enabled\n")
}

/// Grants the role root to the user root. Creates the role first, because etcd needs it to exist
/// for `role get`.
async fn grant_root_role(context: &Context<'_>) -> Result<(), Failure> {
    let request = AuthRoleAddRequest {
        name: ROOT.to_owned(),
    };
    match context.client.role_add(&request).await {
        Err(error) if error.kind() != ErrorKind::RoleExists => return Err(error.into()),
        _ => {}
    }
    let request = AuthUserGrantRoleRequest {
        user: ROOT.to_owned(),
        role: ROOT.to_owned(),
    };
    context.client.user_grant_role(&request).await?;
    Ok(())
}

async fn disable(context: &Context<'_>) -> Result<(), Failure> {
    context.client.auth_disable(&AuthDisableRequest {}).await?;
    output::write_stdout(b"Authentication Disabled\n")
}

async fn status(context: &Context<'_>) -> Result<(), Failure> {
    let response = context.client.auth_status(&AuthStatusRequest {}).await?;
    context.show(CommandOutput::AuthStatus(&response))
}
