//! The commands of `cert`.

mod cluster;
mod files;
mod list;
mod members;
mod revocation_targets;
mod revoke;
mod show;
mod tenant;

use super::{Context, failed};
use crate::{
    Failure,
    cli::{CertCommand, Globals},
    output::Style,
};

pub(super) async fn run<'a>(
    command: &CertCommand,
    globals: &Globals,
    style: Style,
    context: impl FnOnce() -> Result<Context<'a>, Failure>,
) -> Result<(), Failure> {
    match command {
        CertCommand::CreateCa(args) => match &args.tenant {
            Some(name) => tenant::create_ca(name, args, style),
            None => cluster::create_ca(args, style),
        },
        CertCommand::CreateClient(args) => {
            let own = tenant::tenant_of_caller(globals, &args.issue)
                .filter(|(own, _)| args.tenant.as_ref().is_none_or(|name| name == own));
            match (own, &args.tenant) {
                (Some((name, dir)), _) => tenant::create_clients_of_caller(&name, dir, args, style),
                (None, Some(name)) => tenant::create_client(name, args, style),
                (None, None) => cluster::create_client(globals, args, style),
            }
        }
        CertCommand::CreateServer(args) => members::create_server(args, style),
        CertCommand::CreatePeer { args, install_dir } => {
            members::create_peer(args, install_dir, style)
        }
        CertCommand::CreateFleet(args) => members::create_fleet(args, style),
        CertCommand::List { name } => list::run(&context()?, name.clone()).await,
        CertCommand::Revoke(args) => revoke::revoke(&context()?, args).await,
        CertCommand::Unrevoke(args) => revoke::unrevoke(&context()?, args).await,
        CertCommand::ListRevoked => revoke::list(&context()?).await,
        CertCommand::Show { files } => show::run(files, style),
    }
}
