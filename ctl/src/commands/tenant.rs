//! The commands for tenants.

use std::collections::HashMap;

use holdfast_proto::admin::{
    Tenant, TenantAuditRequest, TenantCreateRequest, TenantDeleteRequest, TenantListRequest,
    TenantMode, TenantRenameRequest, TenantResetRequest, TenantSetModeRequest,
    TenantUndeleteRequest, TenantUpdateRequest,
};
use tonic::{Code, Response};

use super::{
    Context, bad_arguments, items, kubernetes_user,
    tenant_cas::{self, GivenCas},
    tenant_files::{CA_KEY, TenantFiles, certificates_pem},
    tenant_lookup::{all, one, own, show},
    tenant_move,
};
use crate::{
    Exit, Failure,
    cli::{
        AuditFilter, TenantCommand, TenantCreateArgs, TenantDeleteArgs, TenantLimits,
        TenantUpdateArgs,
    },
    connect::{Link, Retry, is_refusal},
    go_syntax::quote,
    import,
    output::{self, Answer, utc_text},
    shell,
};

pub(super) async fn run(context: &Context<'_>, command: &TenantCommand) -> Result<(), Failure> {
    match command {
        TenantCommand::Audit {
            filter,
            allow_partial,
        } => audit(context, filter, *allow_partial).await,
        TenantCommand::Create(args) => create(context, args).await,
        TenantCommand::List => context.show(Answer::Tenants(&all(context).await?)),
        TenantCommand::Get { name } => get(context, name.as_deref()).await,
        TenantCommand::Usage { name } => usage(context, name.as_deref()).await,
        TenantCommand::Update(args) => update(context, args).await,
        TenantCommand::Move(args) => Box::pin(tenant_move::run(context, args)).await,
        TenantCommand::Rename { name, new_name } => rename(context, name, new_name).await,
        TenantCommand::Suspend { name, mode } => suspend(context, name, mode).await,
        TenantCommand::Resume { name } => {
            let said = format!("Tenant {name} resumed\n");
            set_mode(context, name, TenantMode::Active, said).await
        }
        TenantCommand::Rollback(args) => {
            Box::pin(import::rollback(context.client.globals(), args)).await
        }
        TenantCommand::Reset {
            name,
            last_revision,
        } => reset(context, name, *last_revision).await,
        TenantCommand::Delete(args) => delete(context, args).await,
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
    };
    GivenCas::new(&args.consent, request.client_ca_pem.clone()).check_keys()?;
    let name = request.name.clone();
    let mut files = args.out.as_deref().map(TenantFiles::begin).transpose()?;
    let link = answering_link(context, &name).await?;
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
                output::write_stderr(holdfast_terminal::wrap(&text, output::width()).as_bytes());
            }
            let cas = GivenCas::new(&args.consent, request.client_ca_pem);
            let tenant = response.tenant.unwrap_or_default();
            finish_creation(context, args, tenant, cas, files).await
        }
        // The files are removed here.
        Err(status) if is_refusal(&status) => Err(Failure::rpc(Exit::Error, &status)),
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
            Err(Failure::rpc(Exit::Error, &status).wrapped(|text| format!("{text}\n{hint}")))
        }
    }
}

/// Registers the CAs of a new tenant if their keys are here, and says how to continue.
async fn finish_creation(
    context: &Context<'_>,
    args: &TenantCreateArgs,
    tenant: Tenant,
    mut cas: GivenCas,
    files: Option<TenantFiles>,
) -> Result<(), Failure> {
    let name = &args.name;
    let mut said = format!("Tenant {name} created\n");
    let globals = context.client.globals();
    let as_root = files.as_ref().map(|files| files.root_globals(globals));
    if let Some(files) = files {
        cas.key_files.push(format!("{}/{CA_KEY}", files.dir()));
        let (files_said, notes) = files.keep();
        said.push_str(&files_said);
        output::write_stderr(notes.as_bytes());
    }
    if cas.key_files.is_empty() {
        if let Some(file) = &args.client_ca {
            said += &cas.next_steps(&tenant, &shell::word(file))?;
        }
        return show(context, Some(tenant), &said);
    }
    let hint = format!(
        "The tenant was created. If `holdfastctl tenant get {name}` shows no client CA, run `holdfastctl tenant register-client-ca`."
    );
    let registered = cas.register(context, &tenant).await;
    let tenant = registered.map_err(|failure| failure.wrapped(|text| format!("{text}\n{hint}")))?;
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
    show(context, tenant, &said)
}

/// A connection on which the server has already answered this client.
///
/// With TLS 1.3, a client learns only from the first response that its certificate is refused. For
/// the request that creates a tenant, this would look like a connection that was lost, with an
/// unknown outcome.
async fn answering_link(context: &Context<'_>, name: &str) -> Result<Link, Failure> {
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
        None => own(context).await?,
        Some(name) => one(context, name).await?,
    };
    context.show(Answer::Tenant {
        tenant: &tenant,
        said: None,
    })
}

async fn usage(context: &Context<'_>, name: Option<&str>) -> Result<(), Failure> {
    let tenants = match name {
        None => match all(context).await {
            // Only the platform's users may list tenants.
            Err(failure) if failure.text() == Some("etcdserver: permission denied") => {
                vec![own(context).await?]
            }
            listed => listed?,
        },
        Some(name) => vec![one(context, name).await?],
    };
    context.show(Answer::TenantUsage(&tenants))
}

async fn update(context: &Context<'_>, args: &TenantUpdateArgs) -> Result<(), Failure> {
    let request = TenantUpdateRequest {
        limits: limits(&args.limits)?,
        client_url: args.client_url.clone(),
        reset_limits: items(&args.reset_limit).map(str::to_owned).collect(),
        name: args.name.clone(),
    };
    if request.limits.is_empty() && request.reset_limits.is_empty() && request.client_url.is_none()
    {
        return bad_arguments("tenant update needs --limit, --reset-limit or --client-url");
    }
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_update(request).await }
        })
        .await?;
    let said = format!("Tenant {} updated\n", request.name);
    show(context, response.tenant, &said)
}

async fn audit(
    context: &Context<'_>,
    filter: &AuditFilter,
    allow_partial: bool,
) -> Result<(), Failure> {
    // An empty name is also a condition: it matches unauthenticated requests.
    let request = TenantAuditRequest {
        since: filter.since.clone().unwrap_or_default(),
        until: filter.until.clone().unwrap_or_default(),
        principal: filter.principal.clone(),
        rpc: filter.rpc.clone(),
        outcome: filter.outcome.clone().unwrap_or_default(),
        allow_partial,
    };
    let mut pages = context
        .client
        .call(Retry::Safe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_audit(request).await }
        })
        .await?;
    let failed = |status| Failure::rpc(Exit::Error, &status);
    while let Some(page) = pages.message().await.map_err(failed)? {
        for record in page.records {
            output::write_stdout(format!("{record}\n").as_bytes())?;
        }
        for member in page.unanswered {
            let warning = output::printable(&format!(
                "audit records are missing from member {:x} \"{}\": {}",
                member.member_id, member.name, member.reason
            ));
            output::write_stderr(format!("Warning: {warning}\n").as_bytes());
        }
    }
    Ok(())
}

async fn rename(context: &Context<'_>, name: &str, new_name: &str) -> Result<(), Failure> {
    let request = TenantRenameRequest {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
    };
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_rename(request).await }
        })
        .await?;
    let said = format!("Tenant {} renamed to {}\n", request.name, request.new_name);
    show(context, response.tenant, &said)
}

async fn suspend(context: &Context<'_>, name: &str, mode: &str) -> Result<(), Failure> {
    let said = format!("Tenant {name} is now {mode}\n");
    let mode = match mode {
        "frozen" => TenantMode::Frozen,
        "read-only" => TenantMode::ReadOnly,
        other => {
            let other = quote(other.as_bytes());
            return bad_arguments(format!("--mode {other}: expected frozen or read-only"));
        }
    };
    set_mode(context, name, mode, said).await
}

async fn set_mode(
    context: &Context<'_>,
    name: &str,
    mode: TenantMode,
    said: String,
) -> Result<(), Failure> {
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = TenantSetModeRequest {
                name: name.to_owned(),
                mode: mode.into(),
            };
            async move { link.tenants().tenant_set_mode(request).await }
        })
        .await?;
    show(context, response.tenant, &said)
}

async fn delete(context: &Context<'_>, args: &TenantDeleteArgs) -> Result<(), Failure> {
    let request = TenantDeleteRequest {
        force: args.force,
        grace_seconds: grace_seconds(args)?,
        name: args.name.clone(),
    };
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_delete(request).await }
        })
        .await?;
    let mut said = format!("Tenant {} deleted\n", request.name);
    let purged_at_unix = response.tenant.as_ref().map_or(0, |it| it.purged_at_unix);
    if purged_at_unix != 0 && request.grace_seconds != Some(0) {
        said.push_str(&format!(
            "Until {}, `holdfastctl tenant undelete {}` restores it\n",
            utc_text(purged_at_unix),
            request.name
        ));
    }
    show(context, response.tenant, &said)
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

async fn reset(context: &Context<'_>, name: &str, revision: Option<u64>) -> Result<(), Failure> {
    let send = |link: Link| {
        let request = TenantResetRequest {
            name: name.to_owned(),
            last_revision: revision.unwrap_or(0),
        };
        async move { link.tenants().tenant_reset(request).await }
    };
    let response = context.client.call(Retry::Safe, send).await?;
    let said = format!(
        "Tenant {name} reset\nIt serves again when its root has run `holdfastctl tenant rollback \
         {name} --with-users` with a backup\n"
    );
    show(context, response.tenant, &said)
}

async fn undelete(context: &Context<'_>, name: &str) -> Result<(), Failure> {
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = TenantUndeleteRequest {
                name: name.to_owned(),
            };
            async move { link.tenants().tenant_undelete(request).await }
        })
        .await?;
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
    use tonic::Status;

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

    #[test]
    fn only_an_answer_of_the_server_is_a_refusal() {
        assert!(is_refusal(&Status::already_exists("")));
        assert!(is_refusal(&Status::permission_denied("")));
        for unknown in [
            Status::unavailable("etcdserver: request timed out"),
            Status::deadline_exceeded(""),
            Status::cancelled(""),
            Status::unknown(""),
            Status::internal(""),
            // The response was larger than --max-recv-bytes.
            Status::out_of_range(""),
        ] {
            assert!(!is_refusal(&unknown), "{unknown}");
        }
        let mut lost = Status::permission_denied("");
        lost.set_source(std::sync::Arc::new(std::io::Error::other("reset")));
        assert!(!is_refusal(&lost));
    }
}
