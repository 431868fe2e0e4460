//! The commands for tenants.

use std::collections::HashMap;

use holdfast_client::status::UsageGaps;
use holdfast_client::{ErrorKind, Outcome};
use holdfast_proto::admin::{
    Tenant, TenantCreateRequest, TenantDeleteRequest, TenantListRequest, TenantMode,
    TenantRenameRequest, TenantResetRequest, TenantSetModeRequest, TenantUndeleteRequest,
    TenantUpdateRequest,
};
use tonic::{Code, Response};

use super::{
    Context, bad_arguments, items, kubernetes_user, tenant_audit,
    tenant_cas::{self, ClientCas},
    tenant_certificates,
    tenant_files::{CA_KEY, TenantFiles, certificates_pem},
    tenant_lookup::{UsageScope, all, get_by_name, get_by_name_with, get_own, get_own_with, show},
    tenant_move,
};
use crate::{
    Exit, Failure,
    cli::{
        Certificates, TenantCommand, TenantCreateArgs, TenantDeleteArgs, TenantLimits,
        TenantUpdateArgs,
    },
    connect::{Link, Retry},
    go_syntax::quote,
    output::{self, CommandOutput, utc_text},
    shell,
};

const NO_CREDENTIALS_HINT: &str = "\
No credentials were written. Its clients need certificates of the platform's CA
that name the tenant: see docs/operations/certificates.md. To get a directory with
credentials instead, delete it with --grace 0s, and create it with --out DIR.
";

pub(super) async fn run(context: &Context<'_>, command: &TenantCommand) -> Result<(), Failure> {
    match command {
        TenantCommand::Audit(args) => tenant_audit::run(context, args).await,
        TenantCommand::Create(args) => create(context, args).await,
        TenantCommand::List => context.show(CommandOutput::Tenants(
            &all(context, UsageScope::OneMember).await?,
        )),
        TenantCommand::Get { name } => get(context, name.as_deref()).await,
        TenantCommand::Usage { name } => usage(context, name.as_deref()).await,
        TenantCommand::Update(args) => update(context, args).await,
        TenantCommand::Move(args) => Box::pin(tenant_move::run(context, args)).await,
        TenantCommand::Rename { name, new_name } => rename(context, name, new_name).await,
        TenantCommand::Suspend { name, mode } => suspend(context, name, mode).await,
        TenantCommand::Resume { name } => {
            let message = format!("Tenant {name} resumed\n");
            set_mode(context, name, TenantMode::Active, message).await
        }
        TenantCommand::Reset {
            name,
            last_revision,
            force,
        } => reset(context, name, *last_revision, *force).await,
        TenantCommand::Delete(args) => delete(context, args).await,
        TenantCommand::SetCertificates { certificates } => {
            tenant_certificates::set(context, *certificates).await
        }
        TenantCommand::SetClientCa { cas, force } => tenant_cas::set(context, cas, *force).await,
        TenantCommand::RegisterClientCa { name, cas } => {
            tenant_cas::register(context, name, cas).await
        }
        TenantCommand::Consent {
            challenge,
            pem_file,
            consent,
            uid,
        } => tenant_cas::consent(challenge, pem_file, consent, uid.as_deref()),
        TenantCommand::Undelete { name } => undelete(context, name).await,
    }
}

async fn create(context: &Context<'_>, args: &TenantCreateArgs) -> Result<(), Failure> {
    if args.out.is_some() && args.client_ca.is_some() {
        return bad_arguments("--out creates a new client CA, so --client-ca cannot be given, too");
    }
    if !args.consent.ca_key.is_empty() && args.client_ca.is_none() {
        return bad_arguments("--ca-key needs --client-ca");
    }
    let mut request = TenantCreateRequest {
        limits: limits(&args.limits)?,
        client_ca_pem: match &args.client_ca {
            Some(file) => certificates_pem(file)?,
            None => String::new(),
        },
        name: args.name.clone(),
        owner: None,
        certificates_optional: args.certificates == Certificates::Optional,
    };
    ClientCas::new(&args.consent, request.client_ca_pem.clone()).check_keys()?;
    let name = request.name.clone();
    let mut files = args.out.as_deref().map(TenantFiles::begin).transpose()?;
    let link = verified_link(context, &name).await?;
    if let Some(files) = &mut files {
        request.client_ca_pem = files.write(&name, context.client.globals())?;
    }
    let sent = context.client.send(link, |link| {
        let request = request.clone();
        async move { link.tenants().tenant_create(request).await }
    });
    match sent.await {
        Ok(response) => {
            if !response.warning.is_empty() {
                let text = format!("Warning: {}\n", response.warning.escape_debug());
                output::write_stderr(
                    holdfast_runtime::terminal::wrap(&text, output::width()).as_bytes(),
                );
            }
            let cas = ClientCas::new(&args.consent, request.client_ca_pem);
            let tenant = response.tenant.unwrap_or_default();
            let adopted = tenant_certificates::check_adopted(&tenant, Some(args.certificates));
            finish_creation(context, args, tenant, cas, files)
                .await
                .and(adopted)
        }
        // The tenant was not created, so dropping `files` removes them.
        Err(status) if !Outcome::of(&status).may_have_executed() => {
            Err(Failure::rpc(Exit::Error, &status))
        }
        Err(status) => {
            let mut hint = format!(
                "It is not known whether the tenant was created: `holdfastctl tenant get {name}` tells."
            );
            if let Some(files) = files {
                hint.push_str(&format!(
                    "\nIts files are in {}. Remove them if there is no such tenant; otherwise run `holdfastctl tenant register-client-ca`.",
                    files.dir()
                ));
                files.keep();
            }
            Err(Failure::rpc(Exit::Error, &status).map_text(|text| format!("{text}\n{hint}")))
        }
    }
}

/// Registers the CAs of a new tenant if their keys are here, and says how to continue.
async fn finish_creation(
    context: &Context<'_>,
    args: &TenantCreateArgs,
    tenant: Tenant,
    mut cas: ClientCas,
    files: Option<TenantFiles>,
) -> Result<(), Failure> {
    let name = &args.name;
    let mut message = format!("Tenant {name} created\n");
    if tenant.certificates_optional_by_platform {
        message += &tenant_certificates::describe(&tenant);
    }
    let globals = context.client.globals();
    let as_root = files.as_ref().map(|files| files.root_globals(globals));
    if let Some(files) = files {
        cas.key_files.push(format!("{}/{CA_KEY}", files.dir()));
        let (files_said, notes) = files.keep();
        message.push_str(&files_said);
        output::write_stderr(notes.as_bytes());
    }
    if cas.key_files.is_empty() {
        if let Some(file) = &args.client_ca {
            message += &cas.next_steps(&tenant, &shell::word(file))?;
        } else {
            message += NO_CREDENTIALS_HINT;
        }
        return show(context, Some(tenant), &message);
    }
    let hint = format!(
        "The tenant was created. If `holdfastctl tenant get {name}` shows no client CA, run `holdfastctl tenant register-client-ca`."
    );
    let registered = cas.register(context, &tenant).await;
    let tenant =
        registered.map_err(|failure| failure.map_text(|text| format!("{text}\n{hint}")))?;
    // All other clients can use the tenant without this user.
    if let Some(as_root) = &as_root
        && let Err(failure) = Box::pin(kubernetes_user::create(as_root, name)).await
    {
        let text = format!(
            "warning: cannot create the user {}: {failure}. If you need it, see docs/operations/control-planes.md\n",
            kubernetes_user::NAME
        );
        output::write_stderr(text.as_bytes());
    }
    show(context, tenant, &message)
}

/// A connection on which the server has already responded to this client.
///
/// With TLS 1.3, a client learns only from the first response that its certificate is refused. For
/// the request that creates a tenant, this would look like a connection that was lost, with an
/// unknown outcome.
async fn verified_link(context: &Context<'_>, name: &str) -> Result<Link, Failure> {
    context
        .client
        .call(Retry::Safe, |link| {
            let request = TenantListRequest {
                name: name.to_owned(),
                ..TenantListRequest::default()
            };
            async move {
                match link.tenants().tenant_list(request).await {
                    Err(status) if status.code() != Code::NotFound => Err(status),
                    _ => Ok(Response::new(link)),
                }
            }
        })
        .await
}

async fn get(context: &Context<'_>, name: Option<&str>) -> Result<(), Failure> {
    let tenant = match name {
        None => get_own(context).await?,
        Some(name) => get_by_name(context, name).await?,
    };
    context.show(CommandOutput::Tenant {
        tenant: &tenant,
        message: None,
    })
}

async fn usage(context: &Context<'_>, name: Option<&str>) -> Result<(), Failure> {
    let tenants = match name {
        None => match all(context, UsageScope::AllMembers).await {
            // Only the platform's users may list tenants.
            Err(failure) if failure.kind == ErrorKind::PermissionDenied => {
                vec![get_own_with(context, UsageScope::AllMembers).await?]
            }
            listed => listed?,
        },
        Some(name) => vec![get_by_name_with(context, name, UsageScope::AllMembers).await?],
    };
    context.show(CommandOutput::TenantUsage(&tenants))?;
    let gaps = UsageGaps::of(&tenants);
    for note in &gaps.notes {
        output::write_stderr(format!("Warning: {}\n", output::printable(note)).as_bytes());
    }
    match gaps.is_incomplete {
        true => Err(Failure::new(Exit::Error, "the usage is incomplete")),
        false => Ok(()),
    }
}

async fn update(context: &Context<'_>, args: &TenantUpdateArgs) -> Result<(), Failure> {
    let request = TenantUpdateRequest {
        limits: limits(&args.limits)?,
        client_url: args.client_url.clone(),
        reset_limits: items(&args.reset_limit).map(str::to_owned).collect(),
        name: args.name.clone(),
        owner: None,
        certificates_optional: args.certificates.map(|it| it == Certificates::Optional),
    };
    if request.limits.is_empty()
        && request.reset_limits.is_empty()
        && request.client_url.is_none()
        && args.certificates.is_none()
    {
        return bad_arguments(
            "tenant update needs --limit, --reset-limit, --client-url or --certificates",
        );
    }
    let response = context.client.tenant_update(&request).await?;
    let tenant = response.tenant.unwrap_or_default();
    tenant_certificates::check_adopted(&tenant, args.certificates)?;
    let mut message = format!("Tenant {} updated\n", request.name);
    if args.certificates.is_some() {
        message += &tenant_certificates::describe(&tenant);
    }
    show(context, Some(tenant), &message)
}

async fn rename(context: &Context<'_>, name: &str, new_name: &str) -> Result<(), Failure> {
    let request = TenantRenameRequest {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
    };
    let response = context.client.tenant_rename(&request).await?;
    let mut message = format!("Tenant {} renamed to {}\n", request.name, request.new_name);
    // The host name with the old name now demands a certificate.
    if let Some(tenant) = &response.tenant
        && tenant.certificates_optional_by_platform
    {
        message += &tenant_certificates::describe(tenant);
    }
    show(context, response.tenant, &message)
}

async fn suspend(context: &Context<'_>, name: &str, mode: &str) -> Result<(), Failure> {
    let message = format!("Tenant {name} is now {mode}\n");
    let mode = match mode {
        "frozen" => TenantMode::Frozen,
        "read-only" => TenantMode::ReadOnly,
        other => {
            let other = quote(other.as_bytes());
            return bad_arguments(format!("--mode {other}: expected frozen or read-only"));
        }
    };
    set_mode(context, name, mode, message).await
}

async fn set_mode(
    context: &Context<'_>,
    name: &str,
    mode: TenantMode,
    message: String,
) -> Result<(), Failure> {
    let request = TenantSetModeRequest {
        name: name.to_owned(),
        mode: mode.into(),
    };
    let response = context.client.tenant_set_mode(&request).await?;
    show(context, response.tenant, &message)
}

async fn delete(context: &Context<'_>, args: &TenantDeleteArgs) -> Result<(), Failure> {
    let request = TenantDeleteRequest {
        force: args.force,
        grace_seconds: grace_seconds(args)?,
        name: args.name.clone(),
    };
    let response = context.client.tenant_delete(&request).await?;
    let mut message = format!("Tenant {} deleted\n", request.name);
    let purged_at_unix = response.tenant.as_ref().map_or(0, |it| it.purged_at_unix);
    if purged_at_unix != 0 && request.grace_seconds != Some(0) {
        message.push_str(&format!(
            "Until {}, `holdfastctl tenant undelete {}` restores it\n",
            utc_text(purged_at_unix),
            request.name
        ));
    }
    show(context, response.tenant, &message)
}

/// The value of --grace; `None` for the server's default.
fn grace_seconds(args: &TenantDeleteArgs) -> Result<Option<i64>, Failure> {
    let Some(grace) = args.grace else {
        return Ok(None);
    };
    // Negative and very short durations would become 0, which removes the data at once.
    if grace.subsec_nanoseconds() != 0 || grace.is_negative() {
        return bad_arguments("--grace takes whole seconds that are not negative");
    }
    Ok(Some(grace.whole_seconds()))
}

async fn reset(
    context: &Context<'_>,
    name: &str,
    revision: Option<u64>,
    force: bool,
) -> Result<(), Failure> {
    let request = TenantResetRequest {
        name: name.to_owned(),
        last_revision: revision.unwrap_or(0),
        force,
    };
    let response = context.client.tenant_reset(&request).await?;
    let message = format!(
        "Tenant {name} reset\nIt serves again when its root has run `holdfastctl restore tenant \
         {name} --with-users` with a backup\n"
    );
    show(context, response.tenant, &message)
}

async fn undelete(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let request = TenantUndeleteRequest {
        name: name.to_owned(),
    };
    let response = context.client.tenant_undelete(&request).await?;
    show(
        context,
        response.tenant,
        &format!("Tenant {name} restored\n"),
    )
}

/// The values of --limit. The server checks the names.
fn limits(given: &TenantLimits) -> Result<HashMap<String, i64>, Failure> {
    super::limit::parse("--limit", items(&given.limit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args_of;

    #[test]
    fn limits_can_be_repeated_and_joined() {
        let parsed = |flags: &[&str]| {
            let args = args_of(flags).unwrap();
            limits(&args).map_err(|failure| failure.to_string())
        };
        let limits = parsed(&["--limit", "bytes=2Ki", "--limit=keys=-1,leases = 3"]).unwrap();
        let expected = [("bytes", 2048), ("keys", -1), ("leases", 3)];
        assert_eq!(limits, expected.map(|(k, v)| (k.to_owned(), v)).into());
        assert!(parsed(&[]).unwrap().is_empty());
        for (flag, error) in [
            (
                "bytes",
                "\"bytes\": expected name=value with a size such as 4096, 500M or 2Gi",
            ),
            (
                "keys=2G",
                "\"keys=2G\": expected name=value with an integer",
            ),
            ("=2", "\"=2\": expected name=value with an integer"),
            ("a=1,a=2", "\"a=2\": this limit is given twice"),
        ] {
            assert_eq!(
                parsed(&["--limit", flag]).unwrap_err(),
                format!("--limit {error}")
            );
        }
    }

    #[test]
    fn a_grace_period_is_never_rounded_to_zero() {
        let parsed = |flags: &[&str]| {
            let args = args_of(&[&["a"], flags].concat()).unwrap();
            grace_seconds(&args).ok()
        };
        assert_eq!(parsed(&[]), Some(None));
        assert_eq!(parsed(&["--grace", "1h"]), Some(Some(3600)));
        assert_eq!(parsed(&["--grace=0s"]), Some(Some(0)));
        for wrong in ["--grace=-1h", "--grace=1ms", "--grace=1.5s"] {
            assert_eq!(parsed(&[wrong]), None, "{wrong}");
        }
    }
}
