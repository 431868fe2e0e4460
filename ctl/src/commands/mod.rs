//! The commands: they send requests and print the responses.

mod access;
mod access_query;
mod audit;
mod auth;
mod cert;
mod check_perf;
mod console;
mod discovery;
mod encryption;
mod endpoint;
mod formats;
mod kubernetes_user;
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
mod tenant;
mod tenant_audit;
mod tenant_cas;
mod tenant_certificates;
mod tenant_files;
mod tenant_lookup;
mod tenant_move;
mod token_key;
mod top;
mod txn;
mod upgrade;
mod user;
mod watch;
mod watch_order;

use holdfast_proto::etcdserverpb::{MemberListRequest, MemberListResponse, ResponseHeader};

pub(crate) use self::lock::{START_WHEN_ARMED, start_when_armed, watchdog};
use crate::{
    Exit, Failure,
    cli::{
        AlarmCommand, BackupCommand, CertCommand, CheckCommand, Command, DiscoveryCommand,
        EncryptionCommand, Globals, Invocation, MigrateArgs, MigrateCommand, ProfileCommand,
        RecoverCommand, RestoreCommand, SnapshotCommand, TenantCommand, TokenKeyCommand,
    },
    connect::Client,
    dev_cluster,
    go_syntax::quote,
    migrate,
    output::{self, CommandOutput, Format, Style},
    restore,
};

/// The context of a running command.
struct Context<'a> {
    client: Client<'a>,
    style: Style,
}

impl Context<'_> {
    fn show(&self, command_output: CommandOutput<'_>) -> Result<(), Failure> {
        output::show(self.style, command_output)
    }
}

/// Runs a command.
pub(crate) async fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (command, globals) = (&invocation.command, &invocation.globals);
    output::write_stderr(invocation.debug_text.as_bytes());
    let style = Style {
        format: Format::parse(&globals.write_out)?,
        hex: globals.hex,
        value_only: false,
        width: output::width(),
    };
    formats::check(command, style.format)?;
    refuse_ephemeral_keys(command)?;
    Box::pin(dispatch(command, globals, style)).await
}

/// Refuses to create private keys where `HOLDFASTCTL_EPHEMERAL` is set, as in the members' pods. A
/// tenant whose only keys vanish with a pod is locked out.
fn refuse_ephemeral_keys(command: &Command) -> Result<(), Failure> {
    let writes_keys = match command {
        Command::Cert(command) => !matches!(
            command,
            CertCommand::Show { .. }
                | CertCommand::List { .. }
                | CertCommand::Revoke(_)
                | CertCommand::Unrevoke(_)
                | CertCommand::ListRevoked
        ),
        Command::Tenant(TenantCommand::Create(args)) => args.out.is_some(),
        Command::DevCluster(_) => true,
        _ => false,
    };
    if writes_keys && std::env::var_os("HOLDFASTCTL_EPHEMERAL").is_some_and(|value| value == "1") {
        let text = "new private keys would be lost with this pod (HOLDFASTCTL_EPHEMERAL=1)";
        let advice = "Apply a Tenant object, which yields a Secret, or run this outside the pod.\n";
        return Err(Failure::new(Exit::Error, text).with_advice(advice));
    }
    Ok(())
}

async fn dispatch(command: &Command, globals: &Globals, style: Style) -> Result<(), Failure> {
    // Commands that work on files need neither TLS files nor a password, so they get no client.
    let context = || Client::new(globals).map(|client| Context { client, style });
    match command {
        Command::Get(args) => kv::get(&context()?, args).await,
        Command::Put(args) => kv::put(&context()?, args).await,
        Command::Del(args) => kv::delete(&context()?, args).await,
        Command::Txn { interactive } => txn::run(&context()?, *interactive).await,
        Command::Watch(args) => watch::run(&context()?, args).await,
        Command::Lease(command) => lease::run(&context()?, command).await,
        Command::Lock(args) => Box::pin(lock::lock(&context()?, args)).await,
        Command::Elect(args) => Box::pin(lock::elect(&context()?, args)).await,
        Command::Compaction { revision, physical } => {
            kv::compaction(&context()?, revision, *physical).await
        }
        Command::Status => Box::pin(status::run(&context()?)).await,
        Command::Console { open } => Box::pin(console::run(&context()?, *open)).await,
        Command::Endpoint { cluster, command } => {
            endpoint::run(&context()?, command, *cluster).await
        }
        Command::Member(command) => member::run(&context()?, command).await,
        Command::MoveLeader { member } => member::move_leader(&context()?, member).await,
        Command::Alarm(AlarmCommand::List) => maintenance::alarm_list(&context()?).await,
        Command::Alarm(AlarmCommand::Disarm) => maintenance::alarm_disarm(&context()?).await,
        Command::Defrag { cluster } => maintenance::defrag(&context()?, *cluster).await,
        Command::Top(args) => top::run(&context()?, args).await,
        Command::Check(CheckCommand::Perf(args)) => {
            Box::pin(check_perf::run(&context()?, args)).await
        }
        Command::DevCluster(args) => dev_cluster::run(args).await,
        Command::Discovery(DiscoveryCommand::Create { size }) => {
            discovery::create(&context()?, *size).await
        }
        Command::User(command) => user::run(&context()?, command).await,
        Command::Role(command) => role::run(&context()?, command).await,
        Command::Access(command) => Box::pin(access::run(&context()?, command)).await,
        Command::Whoami => access_query::whoami(&context()?).await,
        Command::CanI(args) => access_query::can_i(&context()?, args).await,
        Command::WhoCan(args) => access_query::who_can(&context()?, args).await,
        Command::Auth(command) => auth::run(&context()?, command).await,
        Command::Cert(command) => cert::run(command, globals, style, context).await,
        Command::Tenant(command) => tenant::run(&context()?, command).await,
        Command::Audit(command) => audit::run(command, style),
        Command::TokenKey(TokenKeyCommand::List) => token_key::list(&context()?).await,
        Command::TokenKey(TokenKeyCommand::Rotate { overlap }) => {
            token_key::rotate(&context()?, *overlap).await
        }
        Command::Encryption(EncryptionCommand::Status) => encryption::status(&context()?).await,
        Command::Encryption(EncryptionCommand::Rotate) => encryption::rotate(&context()?).await,
        Command::Upgrade(command) => upgrade::run(context, command).await,
        Command::Profile(ProfileCommand::Upgrade { check }) => {
            profile::upgrade(&context()?, *check).await
        }
        Command::Snapshot(command) => match command {
            SnapshotCommand::Save {
                file,
                exclude_damaged,
                allow_stale,
            } => {
                let headers = snapshot::headers(exclude_damaged.as_deref(), *allow_stale)?;
                snapshot::save(&context()?, file.as_ref(), &headers).await
            }
            SnapshotCommand::Status { file } => snapshot::status(file.as_ref(), style),
            SnapshotCommand::Verify(args) => restore::verify(args).await,
            SnapshotCommand::Restore(args) => restore::cluster(args).await,
        },
        Command::Backup(command) => match command {
            BackupCommand::List { archive, tenant } => {
                restore::list(archive, tenant.as_deref(), style.format == Format::Json).await
            }
            BackupCommand::Verify(args) => restore::verify(args).await,
            BackupCommand::Export(args) => restore::export(args).await,
        },
        Command::Restore(command) => match command {
            RestoreCommand::Tenant(args) => Box::pin(restore::tenant(globals, args)).await,
            RestoreCommand::Cluster(args) => restore::cluster(args).await,
            RestoreCommand::Site(args) => restore::site(globals, args).await,
        },
        Command::Migrate(args) => Box::pin(migrate(globals, args, style)).await,
        Command::MakeMirror(args) => Box::pin(mirror::run(&context()?, args)).await,
        Command::Recover(RecoverCommand::Root { data_dir }) => recover::root(data_dir).await,
        Command::Recover(RecoverCommand::Status { data_dir }) => recover::status(data_dir),
    }
}

/// Runs a `migrate` command. These commands create their own clients for source and target.
async fn migrate(globals: &Globals, args: &MigrateArgs, style: Style) -> Result<(), Failure> {
    match &args.command {
        MigrateCommand::Start(start) => migrate::start(globals, args, start).await,
        MigrateCommand::Status => migrate::status(globals, args, style.format).await,
        MigrateCommand::Finish(finish) => migrate::finish(globals, args, finish).await,
        MigrateCommand::Unfence {
            target_is_abandoned,
        } => migrate::unfence(globals, args, *target_is_abandoned).await,
    }
}

async fn members(context: &Context<'_>, linearizable: bool) -> Result<MemberListResponse, Failure> {
    let request = MemberListRequest { linearizable };
    Ok(context.client.member_list(&request).await?)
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

/// Prints the result of a change: `message`, or the response header in the machine-readable
/// formats.
fn changed(
    context: &Context<'_>,
    header: Option<ResponseHeader>,
    message: impl AsRef<[u8]>,
) -> Result<(), Failure> {
    context.show(CommandOutput::Changed {
        header: header.as_ref(),
        message: message.as_ref(),
    })
}

/// The items of a list flag. `--flag=` is an empty list.
fn items(list: &[String]) -> impl Iterator<Item = &str> {
    list.iter()
        .map(String::as_str)
        .filter(|item| !item.is_empty())
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Error, error.to_string())
}

fn bad_arguments<T>(text: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::new(Exit::BadArguments, text))
}
