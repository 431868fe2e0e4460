//! The commands for tenants.

use std::collections::HashMap;

use holdfast_proto::admin::{
    Tenant, TenantAuditRequest, TenantCreateRequest, TenantDeleteRequest, TenantGetOwnRequest,
    TenantListRequest, TenantMode, TenantRenameRequest, TenantSetModeRequest,
    TenantUndeleteRequest, TenantUpdateRequest,
};
use tonic::{Code, Response, Status};

use super::{
    Context, bad_arguments, no_arguments,
    tenant_cas::{self, GivenCas},
    tenant_files::{CA_KEY, TenantFiles, certificates_pem},
    text,
};
use crate::{
    Exit, Failure,
    cli::{Read, TenantAction},
    connect::{Link, Retry},
    go_syntax::quote,
    output::{self, Answer, utc_text},
    shell,
};

/// Tenants in one response, the maximum of the API.
const PAGE_TENANTS: i64 = 1000;

pub(super) async fn run(context: &Context<'_>, action: TenantAction) -> Result<(), Failure> {
    match action {
        TenantAction::Audit => audit(context).await,
        TenantAction::Create => create(context).await,
        TenantAction::List => list(context).await,
        TenantAction::Get => get(context).await,
        TenantAction::Usage => usage(context).await,
        TenantAction::Update => update(context).await,
        TenantAction::Rename => rename(context).await,
        TenantAction::Suspend => suspend(context).await,
        TenantAction::Resume => {
            let name = only_name(context, "resume")?;
            let said = format!("Tenant {name} resumed\n");
            set_mode(context, name, TenantMode::Active, said).await
        }
        TenantAction::Delete => delete(context).await,
        TenantAction::SetClientCa => tenant_cas::set(context).await,
        TenantAction::RegisterClientCa => tenant_cas::register(context).await,
        TenantAction::Consent => tenant_cas::consent(context.line),
        TenantAction::Undelete => undelete(context).await,
    }
}

async fn create(context: &Context<'_>) -> Result<(), Failure> {
    let line = context.line;
    let name = only_name(context, "create")?;
    if line.is_given("out") && line.is_given("client-ca") {
        return bad_arguments("--out creates a new client CA, so --client-ca cannot be given, too");
    }
    if line.is_given("ca-key") && !line.is_given("client-ca") {
        return bad_arguments("--ca-key needs --client-ca");
    }
    let mut request = TenantCreateRequest {
        limits: limits(line)?,
        client_ca_pem: client_ca(line)?,
        name,
    };
    GivenCas::new(line, request.client_ca_pem.clone()).check_keys()?;
    let name = request.name.clone();
    let mut files = match line.is_given("out") {
        true => Some(TenantFiles::begin(line.text("out"))?),
        false => None,
    };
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
            let cas = GivenCas::new(line, request.client_ca_pem);
            finish_creation(context, response.tenant.unwrap_or_default(), cas, files).await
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
    tenant: Tenant,
    mut cas: GivenCas,
    files: Option<TenantFiles>,
) -> Result<(), Failure> {
    let name = only_name(context, "create")?;
    let mut said = format!("Tenant {name} created\n");
    if let Some(files) = files {
        cas.key_files.push(format!("{}/{CA_KEY}", files.dir()));
        let (files_said, notes) = files.keep();
        said.push_str(&files_said);
        output::write_stderr(notes.as_bytes());
    }
    if cas.key_files.is_empty() {
        if !cas.pem.is_empty() {
            said += &cas.next_steps(&tenant, &shell::word(context.line.text("client-ca")))?;
        }
        return show(context, Some(tenant), &said);
    }
    let hint = format!(
        "The tenant was created. If `holdfastctl tenant get {name}` shows no client CA, run `holdfastctl tenant register-client-ca`."
    );
    match cas.register(context, &tenant).await {
        Ok(tenant) => show(context, tenant, &said),
        Err(failure) => Err(failure.wrapped(|text| format!("{text}\n{hint}"))),
    }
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

/// Whether the server has certainly not executed the request. If not, it may be executed even after
/// the error.
fn is_refusal(status: &Status) -> bool {
    // An error of the connection has a source, whatever its code is.
    let is_answer = std::error::Error::source(status).is_none();
    is_answer
        && matches!(
            status.code(),
            Code::InvalidArgument
                | Code::NotFound
                | Code::AlreadyExists
                | Code::PermissionDenied
                | Code::ResourceExhausted
                | Code::FailedPrecondition
                | Code::Unimplemented
                | Code::Unauthenticated
        )
}

async fn list(context: &Context<'_>) -> Result<(), Failure> {
    no_arguments(context, "tenant list command requires no arguments")?;
    context.show(Answer::Tenants(&all(context).await?))
}

async fn get(context: &Context<'_>) -> Result<(), Failure> {
    let tenant = match context.line.positional() {
        [] => own(context).await?,
        _ => one(context, &only_name(context, "get")?).await?,
    };
    context.show(Answer::Tenant {
        tenant: &tenant,
        said: None,
    })
}

async fn usage(context: &Context<'_>) -> Result<(), Failure> {
    let tenants = match context.line.positional() {
        [] => all(context).await?,
        [name] => vec![one(context, &text(name, "tenant name")?).await?],
        _ => return bad_arguments("tenant usage command takes at most one tenant name"),
    };
    context.show(Answer::TenantUsage(&tenants))
}

pub(super) async fn own(context: &Context<'_>) -> Result<Tenant, Failure> {
    let response = context.client.call(Retry::Safe, |link| async move {
        link.tenants().tenant_get_own(TenantGetOwnRequest {}).await
    });
    Ok(response.await?.tenant.unwrap_or_default())
}

pub(super) async fn one(context: &Context<'_>, name: &str) -> Result<Tenant, Failure> {
    let (tenants, _) = page(context, name, "").await?;
    let found = tenants.into_iter().find(|tenant| tenant.name == name);
    found.ok_or_else(|| {
        let name = quote(name.as_bytes());
        Failure::new(Exit::Error, format!("tenant {name} does not exist"))
    })
}

async fn all(context: &Context<'_>) -> Result<Vec<Tenant>, Failure> {
    let mut tenants: Vec<Tenant> = Vec::new();
    loop {
        let last = tenants.last().map(|tenant| tenant.name.clone());
        let after = last.unwrap_or_default();
        let (next, more) = page(context, "", &after).await?;
        tenants.extend(next);
        if !more {
            return Ok(tenants);
        }
        // Otherwise a faulty server could keep this loop running forever.
        if tenants.last().is_none_or(|last| last.name <= after) {
            let text = format!(
                "the server repeats its list of tenants after {}",
                quote(after.as_bytes())
            );
            return Err(Failure::new(Exit::Error, text));
        }
    }
}

/// One page of the list, and whether there are more.
async fn page(
    context: &Context<'_>,
    name: &str,
    after: &str,
) -> Result<(Vec<Tenant>, bool), Failure> {
    let response = context
        .client
        .call(Retry::Safe, |link| {
            let request = TenantListRequest {
                name: name.to_owned(),
                after: after.to_owned(),
                limit: PAGE_TENANTS,
            };
            async move { link.tenants().tenant_list(request).await }
        })
        .await?;
    Ok((response.tenants, response.more))
}

async fn update(context: &Context<'_>) -> Result<(), Failure> {
    let name = only_name(context, "update")?;
    let line = context.line;
    let names = line.text("reset-limit").split(',');
    let request = TenantUpdateRequest {
        limits: limits(line)?,
        reset_limits: names
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
        name,
    };
    if request.limits.is_empty() && request.reset_limits.is_empty() {
        return bad_arguments("tenant update needs --limit or --reset-limit");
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

async fn audit(context: &Context<'_>) -> Result<(), Failure> {
    let line = context.line;
    no_arguments(context, "tenant audit command requires no arguments")?;
    // An empty name is also a condition: it matches unauthenticated requests.
    let given = |name| line.is_given(name).then(|| line.text(name).to_owned());
    let request = TenantAuditRequest {
        since: line.text("since").to_owned(),
        until: line.text("until").to_owned(),
        principal: given("principal"),
        rpc: given("rpc"),
        outcome: line.text("outcome").to_owned(),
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
    }
    Ok(())
}

async fn rename(context: &Context<'_>) -> Result<(), Failure> {
    let [name, new_name] = context.line.positional() else {
        return bad_arguments("tenant rename command requires the old and the new tenant name");
    };
    let request = TenantRenameRequest {
        name: text(name, "tenant name")?,
        new_name: text(new_name, "tenant name")?,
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

async fn suspend(context: &Context<'_>) -> Result<(), Failure> {
    let name = only_name(context, "suspend")?;
    let mode = match context.line.text("mode") {
        "frozen" => TenantMode::Frozen,
        "read-only" => TenantMode::ReadOnly,
        other => {
            let other = quote(other.as_bytes());
            return bad_arguments(format!("--mode {other}: expected frozen or read-only"));
        }
    };
    let said = format!("Tenant {name} is now {}\n", context.line.text("mode"));
    set_mode(context, name, mode, said).await
}

async fn set_mode(
    context: &Context<'_>,
    name: String,
    mode: TenantMode,
    said: String,
) -> Result<(), Failure> {
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = TenantSetModeRequest {
                name: name.clone(),
                mode: mode.into(),
            };
            async move { link.tenants().tenant_set_mode(request).await }
        })
        .await?;
    show(context, response.tenant, &said)
}

async fn delete(context: &Context<'_>) -> Result<(), Failure> {
    let name = only_name(context, "delete")?;
    let request = TenantDeleteRequest {
        force: context.line.flag("force"),
        grace_seconds: grace_seconds(context.line)?,
        name,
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
fn grace_seconds(line: &Read) -> Result<Option<i64>, Failure> {
    if !line.is_given("grace") {
        return Ok(None);
    }
    let grace = line.duration("grace");
    let seconds = i64::try_from(grace.as_secs()).ok();
    // Negative and very short durations would become 0, which removes the data at once.
    if grace.subsec_nanos() != 0 || line.text("grace").starts_with('-') || seconds.is_none() {
        return bad_arguments("--grace takes whole seconds that are not negative");
    }
    Ok(seconds)
}

async fn undelete(context: &Context<'_>) -> Result<(), Failure> {
    let name = only_name(context, "undelete")?;
    let response = context
        .client
        .call(Retry::Unsafe, |link| {
            let request = TenantUndeleteRequest { name: name.clone() };
            async move { link.tenants().tenant_undelete(request).await }
        })
        .await?;
    show(
        context,
        response.tenant,
        &format!("Tenant {name} restored\n"),
    )
}

pub(super) fn show(
    context: &Context<'_>,
    tenant: Option<Tenant>,
    said: &str,
) -> Result<(), Failure> {
    context.show(Answer::Tenant {
        tenant: &tenant.unwrap_or_default(),
        said: Some(said),
    })
}

/// The only argument of a command, a tenant's name.
fn only_name(context: &Context<'_>, command: &str) -> Result<String, Failure> {
    match context.line.positional() {
        [name] if !name.is_empty() => text(name, "tenant name"),
        _ => bad_arguments(format!(
            "tenant {command} command requires a tenant name as its argument"
        )),
    }
}

/// The CAs of --client-ca in PEM; empty without the flag.
fn client_ca(line: &Read) -> Result<String, Failure> {
    match line.is_given("client-ca") {
        true => certificates_pem(line.text("client-ca")),
        false => Ok(String::new()),
    }
}

/// The values of --limit. The server checks the names.
fn limits(line: &Read) -> Result<HashMap<String, i64>, Failure> {
    let given = line.text("limit").split(',');
    super::limit::parse("--limit", given.filter(|limit| !limit.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::line_of;

    #[test]
    fn limits_can_be_repeated_and_joined() {
        let parsed = |flags: &[&str]| {
            let line = line_of(&[&["tenant", "create", "a"], flags].concat());
            limits(&line).map_err(|failure| failure.to_string())
        };
        let limits = parsed(&["--limit", "bytes=2", "--limit=keys=-1,leases = 3"]).unwrap();
        let expected = [("bytes", 2), ("keys", -1), ("leases", 3)];
        assert_eq!(limits, expected.map(|(k, v)| (k.to_owned(), v)).into());
        assert!(parsed(&[]).unwrap().is_empty());
        for (flag, error) in [
            ("bytes", "\"bytes\": expected name=value with an integer"),
            (
                "bytes=2G",
                "\"bytes=2G\": expected name=value with an integer",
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
            let line = line_of(&[&["tenant", "delete", "a"], flags].concat());
            grace_seconds(&line).ok()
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
