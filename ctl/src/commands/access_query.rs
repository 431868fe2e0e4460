//! whoami, can-i and who-can.

use holdfast_proto::admin::{CanIRequest, WhoAmIRequest, WhoCanRequest};
use serde_json::{Value, json};

use super::{Context, role};
use crate::{
    Exit, Failure,
    access_file::write::{self, list, scalar},
    cli::{CanIArgs, PermissionArgs},
    connect::{Link, Retry},
    output::{self, Format},
};

pub(super) async fn whoami(context: &Context<'_>) -> Result<(), Failure> {
    let call = |link: Link| async move { link.access().who_am_i(WhoAmIRequest {}).await };
    let caller = context.client.call(Retry::Safe, call).await?;
    let mut lines = vec![
        format!("Tenant: {}", caller.tenant),
        format!("User: {}", scalar(&caller.user)),
        format!("Roles: {}", list(&caller.roles)),
        format!("Method: {}", caller.method),
    ];
    if !caller.issuer.is_empty() {
        lines.push(format!("Issuer: {}", caller.issuer));
        lines.push(format!("Groups: {}", list(&caller.groups)));
    }
    if let Ok(seconds @ 1..) = i64::try_from(caller.expires_at_unix) {
        lines.push(format!("Expires: {}", output::utc_text(seconds)));
    }
    let json = json!({
        "tenant": caller.tenant,
        "user": caller.user,
        "roles": caller.roles,
        "method": caller.method,
        "issuer": caller.issuer,
        "groups": caller.groups,
        "expires_at_unix": caller.expires_at_unix,
    });
    show(context, lines, json, caller.auth_enabled)
}

pub(super) async fn can_i(context: &Context<'_>, args: &CanIArgs) -> Result<(), Failure> {
    let request = &CanIRequest {
        permission: Some(role::permission(&args.permission)?),
        user: args.as_user.clone().unwrap_or_default(),
    };
    let call = |link: Link| async move { link.access().can_i(request.clone()).await };
    let answer = context.client.call(Retry::Safe, call).await?;
    let (verdict, granted) = match answer.allowed {
        true => ("yes", "Granted"),
        false => ("no", "Partly granted"),
    };
    let mut lines = vec![verdict.to_owned()];
    if !answer.roles.is_empty() {
        lines.push(format!("{granted} by: {}", list(&answer.roles)));
    }
    let mut uncovered = Vec::new();
    for part in answer.uncovered.iter().map(write::permission) {
        lines.push(format!("Missing: {part}"));
        uncovered.push(write::to_json(&part)?);
    }
    if answer.more {
        lines.push("Further parts are missing".to_owned());
    }
    let json = json!({
        "allowed": answer.allowed,
        "roles": answer.roles,
        "uncovered": uncovered,
        "more": answer.more,
    });
    show(context, lines, json, answer.auth_enabled)?;
    match answer.allowed {
        true => Ok(()),
        false => Err(Failure::reported(Exit::NotAllowed)),
    }
}

pub(super) async fn who_can(context: &Context<'_>, args: &PermissionArgs) -> Result<(), Failure> {
    let request = &WhoCanRequest {
        permission: Some(role::permission(args)?),
    };
    let call = |link: Link| async move { link.access().who_can(request.clone()).await };
    let answer = context.client.call(Retry::Safe, call).await?;
    let (mut lines, mut grantees) = (Vec::new(), Vec::new());
    for grantee in &answer.grantees {
        let (kind, name, roles) = (&grantee.kind, &grantee.name, &grantee.roles);
        lines.push(format!(
            "{kind} {}, granted by {}",
            scalar(name),
            list(roles)
        ));
        grantees.push(json!({"kind": kind, "name": name, "roles": roles}));
    }
    show(
        context,
        lines,
        json!({"grantees": grantees}),
        answer.auth_enabled,
    )
}

fn show(
    context: &Context<'_>,
    mut lines: Vec<String>,
    mut json: Value,
    auth_enabled: bool,
) -> Result<(), Failure> {
    if context.style.format == Format::Json {
        json["auth_enabled"] = Value::Bool(auth_enabled);
        lines = vec![json.to_string()];
    } else if !auth_enabled {
        lines.push("Authentication is disabled: every client may do everything".to_owned());
    }
    output::write_stdout((lines.join("\n") + "\n").as_bytes())
}
