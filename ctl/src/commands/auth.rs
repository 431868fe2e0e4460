//! auth enable, disable and status.

use holdfast_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};

use super::Context;
use crate::{
    Failure,
    cli::AuthCommand,
    connect::Retry,
    output::{self, Answer},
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
    match switch_on(context).await {
        Err(failure) if failure.text() == Some("etcdserver: root user does not have root role") => {
            make_root(context).await?;
            switch_on(context).await?;
        }
        result => result?,
    }
    output::write_stdout(b"Authentication Enabled\n")
}

async fn switch_on(context: &Context<'_>) -> Result<(), Failure> {
    context
        .client
        .call(Retry::Unsafe, |link| async move {
            link.auth().auth_enable(AuthEnableRequest {}).await
        })
        .await
        .map(drop)
}

/// Grants the role root to the user root. Creates the role first, because etcd needs it to exist
/// for `role get`.
async fn make_root(context: &Context<'_>) -> Result<(), Failure> {
    let added = context
        .client
        .call(Retry::Unsafe, |link| async move {
            let request = AuthRoleAddRequest {
                name: ROOT.to_owned(),
            };
            link.auth().role_add(request).await
        })
        .await;
    match added {
        Err(failure) if failure.text() != Some("etcdserver: role name already exists") => {
            return Err(failure);
        }
        _ => {}
    }
    context
        .client
        .call(Retry::Unsafe, |link| async move {
            let request = AuthUserGrantRoleRequest {
                user: ROOT.to_owned(),
                role: ROOT.to_owned(),
            };
            link.auth().user_grant_role(request).await
        })
        .await
        .map(drop)
}

async fn disable(context: &Context<'_>) -> Result<(), Failure> {
    context
        .client
        .call(Retry::Unsafe, |link| async move {
            link.auth().auth_disable(AuthDisableRequest {}).await
        })
        .await?;
    output::write_stdout(b"Authentication Disabled\n")
}

async fn status(context: &Context<'_>) -> Result<(), Failure> {
    let response = context
        .client
        .call(Retry::Safe, |link| async move {
            link.auth().auth_status(AuthStatusRequest {}).await
        })
        .await?;
    context.show(Answer::AuthStatus(&response))
}
