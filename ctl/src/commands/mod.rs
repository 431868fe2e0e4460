//! The commands: they send requests and print the responses.

mod audit;
mod auth;
mod backup;
mod cert;
mod check_perf;
mod console;
mod discovery;
mod endpoint;
pub(crate) mod kv;
mod lease;
mod limit;
mod lock;
mod maintenance;
mod member;
mod mirror;
mod profile;
mod recover;
mod role;
mod snapshot;
mod status;
mod support_bundle;
mod tenant;
mod tenant_cas;
mod tenant_files;
mod token_key;
mod top;
mod txn;
mod user;
mod watch;
mod watch_order;

use holdfast_proto::etcdserverpb::{MemberListRequest, MemberListResponse, ResponseHeader};

pub(crate) use self::lock::{START_WHEN_ARMED, start_when_armed, watchdog};
pub(crate) use self::support_bundle::{RUN_AS, http::Pages, run_as};
use crate::{
    Exit, Failure,
    cli::{Action, Globals, Invocation, MigrateStep, Read},
    connect::{Client, Retry},
    dev_cluster,
    go_syntax::quote,
    import,
    output::{self, Answer, Format, Style},
};

/// The context of a running command.
struct Context<'a> {
    client: Client<'a>,
    style: Style,
    line: &'a Read,
}

impl Context<'_> {
    fn show(&self, answer: Answer<'_>) -> Result<(), Failure> {
        output::show(self.style, answer)
    }
}

/// Runs a command.
#[expect(clippy::too_many_lines, reason = "one line for each command")]
pub(crate) async fn run(invocation: &Invocation) -> Result<(), Failure> {
    let Invocation {
        action,
        globals,
        line,
    } = invocation;
    if line.flag("debug") {
        output::write_stderr(line.describe_globals().as_bytes());
    }
    let style = Style {
        format: Format::parse(&globals.write_out)?,
        hex: globals.hex,
        value_only: false,
        width: output::width(),
    };
    check_format(*action, line, style.format)?;
    // Commands that work on files or on a development cluster need neither TLS files nor a
    // password.
    match action {
        Action::AuditVerify => return audit::verify(line, style),
        Action::AuditTail => return audit::tail(line),
        Action::AuditGrep => return audit::grep(line),
        Action::Cert(action) => return cert::run(*action, line, style),
        Action::SupportBundle => return Box::pin(support_bundle::run(globals, line, style)).await,
        Action::DevCluster => return dev_cluster::run(line).await,
        Action::RecoverRoot => return recover::root(line).await,
        Action::RecoverStatus => return recover::status(line).await,
        Action::SnapshotStatus => return backup::status(line, style).await,
        Action::SnapshotVerify => return backup::verify(line).await,
        Action::SnapshotRestore => return backup::restore(globals, line).await,
        Action::Backup(what) => return backup::of_archive(line, what, style).await,
        Action::TenantRollback => return Box::pin(import::rollback(globals, line)).await,
        Action::Migrate(step) => return Box::pin(migrate(*step, globals, line, style)).await,
        _ => {}
    }
    let context = Context {
        client: Client::new(globals)?,
        style,
        line,
    };
    match action {
        Action::Get => kv::get(&context).await,
        Action::Put => kv::put(&context).await,
        Action::Delete => kv::delete(&context).await,
        Action::Compaction => kv::compaction(&context).await,
        Action::Txn => txn::run(&context).await,
        Action::Watch => watch::run(&context).await,
        Action::LeaseGrant => lease::grant(&context).await,
        Action::LeaseRevoke => lease::revoke(&context).await,
        Action::LeaseTimeToLive => lease::time_to_live(&context).await,
        Action::LeaseList => lease::list(&context).await,
        Action::LeaseKeepAlive => lease::keep_alive(&context).await,
        Action::EndpointHealth => endpoint::health(&context).await,
        Action::EndpointStatus => endpoint::status(&context).await,
        Action::EndpointHashKv => endpoint::hash_kv(&context).await,
        Action::AlarmList => maintenance::alarm_list(&context).await,
        Action::AlarmDisarm => maintenance::alarm_disarm(&context).await,
        Action::Defrag => maintenance::defrag(&context).await,
        Action::SnapshotSave => snapshot::save(&context).await,
        Action::MemberList => context.show(Answer::Members(&members(&context).await?)),
        Action::Member(action) => member::run(&context, *action).await,
        Action::Lock => Box::pin(lock::lock(&context)).await,
        Action::Elect => Box::pin(lock::elect(&context)).await,
        Action::MakeMirror => Box::pin(mirror::run(&context)).await,
        Action::CheckPerf => Box::pin(check_perf::run(&context)).await,
        Action::DiscoveryCreate => discovery::create(&context).await,
        Action::AuthEnable => auth::enable(&context).await,
        Action::AuthDisable => auth::disable(&context).await,
        Action::AuthStatus => auth::status(&context).await,
        Action::UserAdd => user::add(&context).await,
        Action::UserDelete => user::delete(&context).await,
        Action::UserGet => user::get(&context).await,
        Action::UserList => user::list(&context).await,
        Action::UserPasswd => user::passwd(&context).await,
        Action::UserGrantRole => user::grant_role(&context).await,
        Action::UserRevokeRole => user::revoke_role(&context).await,
        Action::RoleAdd => role::add(&context).await,
        Action::RoleDelete => role::delete(&context).await,
        Action::RoleGet => role::get(&context).await,
        Action::RoleList => role::list(&context).await,
        Action::RoleGrantPermission => role::grant_permission(&context).await,
        Action::RoleRevokePermission => role::revoke_permission(&context).await,
        Action::UserLimit | Action::RoleLimit => limit::run(&context, *action).await,
        Action::Top => top::run(&context).await,
        Action::Status => Box::pin(status::run(&context)).await,
        Action::Console => Box::pin(console::run(&context)).await,
        Action::TokenKeyRotate => token_key::rotate(&context).await,
        Action::TokenKeyList => token_key::list(&context).await,
        Action::ProfileUpgrade => profile::upgrade(&context).await,
        Action::Tenant(action) => tenant::run(&context, *action).await,
        // These were handled above, before connecting.
        Action::AuditVerify
        | Action::AuditTail
        | Action::AuditGrep
        | Action::Cert(_)
        | Action::SupportBundle
        | Action::DevCluster
        | Action::RecoverRoot
        | Action::RecoverStatus
        | Action::SnapshotStatus
        | Action::SnapshotVerify
        | Action::SnapshotRestore
        | Action::Backup(_)
        | Action::Migrate(_)
        | Action::TenantRollback
        | Action::Completion
        | Action::Version
        | Action::Options
        | Action::Help => Ok(()),
    }
}

/// etcdctl checks the format only after the request. Here, a put that is reported as failed must not
/// have been executed.
fn check_format(action: Action, line: &Read, format: Format) -> Result<(), Failure> {
    let is_supported = match format {
        Format::Table => has_table(action, line),
        Format::Fields => has_fields(action, line),
        Format::Simple | Format::Json => true,
    };
    is_supported
        .then_some(())
        .ok_or_else(|| output::unsupported(format))
}

/// These connect to their two sides themselves.
async fn migrate(
    step: MigrateStep,
    globals: &Globals,
    line: &Read,
    style: Style,
) -> Result<(), Failure> {
    match step {
        _ if !line.positional().is_empty() => {
            bad_arguments("migrate takes no arguments: name the source with --from")
        }
        MigrateStep::Start => import::start(globals, line).await,
        MigrateStep::Status => import::status(globals, line, style.format).await,
        MigrateStep::Unfence => import::unfence(globals, line).await,
        MigrateStep::Finish => import::finish(globals, line).await,
    }
}

/// Whether the command supports `-w fields`. As in etcdctl, three commands do not.
fn has_fields(action: Action, line: &Read) -> bool {
    match action {
        Action::AuthStatus | Action::UserList => false,
        Action::AuditVerify | Action::AuditTail | Action::AuditGrep => false,
        Action::DevCluster | Action::SnapshotVerify | Action::SnapshotRestore => false,
        Action::RecoverRoot | Action::RecoverStatus | Action::Backup(_) => false,
        Action::Migrate(_) | Action::Member(_) | Action::SupportBundle => false,
        Action::TenantRollback => false,
        Action::ProfileUpgrade | Action::Status | Action::Top => false,
        Action::UserGet => line.flag("detail"),
        Action::Cert(_) => line.is_given("tenant"),
        _ => true,
    }
}

/// Whether the command supports `-w table`, or prints the same in every format.
fn has_table(action: Action, line: &Read) -> bool {
    match action {
        Action::EndpointHealth
        | Action::EndpointStatus
        | Action::EndpointHashKv
        | Action::MemberList
        | Action::Compaction
        | Action::Defrag
        | Action::MakeMirror
        | Action::CheckPerf
        | Action::SnapshotSave
        | Action::SnapshotStatus
        | Action::AuthEnable
        | Action::AuthDisable
        | Action::UserLimit
        | Action::RoleLimit
        | Action::Top
        | Action::Console
        | Action::Status
        | Action::TokenKeyList
        | Action::Tenant(_)
        | Action::Completion
        | Action::Version
        | Action::Options
        | Action::Help => true,
        Action::Get
        | Action::Put
        | Action::Delete
        | Action::Txn
        | Action::Watch
        | Action::LeaseGrant
        | Action::LeaseRevoke
        | Action::LeaseTimeToLive
        | Action::LeaseList
        | Action::LeaseKeepAlive
        | Action::AlarmList
        | Action::AlarmDisarm
        | Action::AuthStatus
        | Action::UserAdd
        | Action::UserDelete
        | Action::UserGet
        | Action::UserList
        | Action::UserPasswd
        | Action::UserGrantRole
        | Action::UserRevokeRole
        | Action::RoleAdd
        | Action::RoleDelete
        | Action::RoleGet
        | Action::RoleList
        | Action::RoleGrantPermission
        | Action::RoleRevokePermission
        | Action::Member(_)
        | Action::Lock
        | Action::Elect
        | Action::SupportBundle
        | Action::DiscoveryCreate
        | Action::TokenKeyRotate
        | Action::ProfileUpgrade
        | Action::AuditVerify
        | Action::AuditTail
        | Action::AuditGrep
        | Action::DevCluster
        | Action::RecoverRoot
        | Action::RecoverStatus
        | Action::SnapshotVerify
        | Action::SnapshotRestore
        | Action::TenantRollback
        | Action::Migrate(_) => false,
        Action::Backup(what) => what == "list",
        Action::Cert(_) => line.is_given("tenant"),
    }
}

async fn members(context: &Context<'_>) -> Result<MemberListResponse, Failure> {
    // `--cluster` also lists the members, for commands without a --consistency flag.
    let linearizable = match context.line.text("consistency") {
        "" => true,
        consistency => !is_serializable(consistency)?,
    };
    context
        .client
        .call(Retry::Safe, |link| async move {
            let request = MemberListRequest { linearizable };
            link.cluster().member_list(request).await
        })
        .await
}

fn is_serializable(consistency: &str) -> Result<bool, Failure> {
    match consistency {
        "l" => Ok(false),
        "s" => Ok(true),
        _ => Err(Failure::new(
            Exit::BadFeature,
            format!("unknown consistency flag {}", quote(consistency.as_bytes())),
        )),
    }
}

/// Prints the result of a change: the text `said`, or the response header in the machine-readable
/// formats.
fn changed(
    context: &Context<'_>,
    header: Option<ResponseHeader>,
    said: impl AsRef<[u8]>,
) -> Result<(), Failure> {
    context.show(Answer::Changed {
        header: header.as_ref(),
        said: said.as_ref(),
    })
}

fn no_arguments(context: &Context<'_>, usage: &str) -> Result<(), Failure> {
    if context.line.positional().is_empty() {
        Ok(())
    } else {
        bad_arguments(usage)
    }
}

/// Converts an argument to a string, for fields that are strings on the wire. Keys are bytes.
fn text(argument: &[u8], what: &str) -> Result<String, Failure> {
    match std::str::from_utf8(argument) {
        Ok(text) => Ok(text.to_owned()),
        Err(_) => bad_arguments(format!("the {what} {} is not valid UTF-8", quote(argument))),
    }
}

fn bad_arguments<T>(text: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(Exit::BadArguments, text))
}
