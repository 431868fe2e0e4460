//! whoami, can-i and who-can.

use holdfast_proto::admin::{CanIRequest, WhoAmIRequest, WhoCanRequest};
use serde_json::{Value, json};

use super::{Context, role};
use crate::{
    Exit, Failure,
    access_file::write::{self, list, scalar},
    cli::{CanIArgs, PermissionArgs},
    output::{self, Format},
};

pub(super) async fn whoami(context: &Context<'_>) -> Result<(), Failure> {
    let caller = context.client.who_am_i(&WhoAmIRequest {}).await?;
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
    let response = context.client.can_i(request).await?;
    let (verdict, granted) = match response.allowed {
        true => ("yes", "Granted"),
        false => ("no", "Partly granted"),
    };
    let mut lines = vec![verdict.to_owned()];
    if !response.roles.is_empty() {
        lines.push(format!("{granted} by: {}", list(&response.roles)));
    }
    let mut uncovered = Vec::new();
    for part in response.uncovered.iter().map(write::permission) {
        lines.push(format!("Missing: {part}"));
        uncovered.push(write::to_json(&part)?);
    }
    if response.more {
        lines.push("Further parts are missing".to_owned());
    }
    let json = json!({
        "allowed": response.allowed,
        "roles": response.roles,
        "uncovered": uncovered,
        "more": response.more,
    });
    show(context, lines, json, response.auth_enabled)?;
    match response.allowed {
        true => Ok(()),
        false => Err(Failure::reported(Exit::NotAllowed)),
    }
}

pub(super) async fn who_can(context: &Context<'_>, args: &PermissionArgs) -> Result<(), Failure> {
    let request = &WhoCanRequest {
        permission: Some(role::permission(args)?),
    };
    let response = context.client.who_can(request).await?;
    let (mut lines, mut grantees) = (Vec::new(), Vec::new());
    for grantee in &response.grantees {
        let (kind, name, roles) = (&grantee.kind, &grantee.name, &grantee.roles);
        let partly = if grantee.partial { "partly " } else { "" };
        lines.push(format!(
            "{kind} {}, {partly}granted by {}",
            scalar(name),
            list(roles)
        ));
        grantees
            .push(json!({"kind": kind, "name": name, "roles": roles, "partial": grantee.partial}));
    }
    show(
        context,
        lines,
        json!({"grantees": grantees}),
        response.auth_enabled,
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
