//! The commands of `cert`. They work on files and need no server.

mod cluster;
mod files;
mod members;
mod show;
mod tenant;

use holdfast_certs::IssueError;

use crate::{Exit, Failure, cli::CertCommand, output::Style};

pub(super) fn run(command: &CertCommand, style: Style) -> Result<(), Failure> {
    match command {
        CertCommand::CreateCa(args) => match &args.tenant {
            Some(name) => tenant::create_ca(name, args, style),
            None => cluster::create_ca(args, style),
        },
        CertCommand::CreateClient(args) => match &args.tenant {
            Some(name) => tenant::create_client(name, args, style),
            None => cluster::create_client(args, style),
        },
        CertCommand::CreateServer(args) => members::create_server(args, style),
        CertCommand::CreatePeer { args, install_dir } => {
            members::create_peer(args, install_dir, style)
        }
        CertCommand::CreateFleet(args) => members::create_fleet(args, style),
        CertCommand::Show { files } => show::run(files, style),
    }
}

fn failed(error: IssueError) -> Failure {
    Failure::new(Exit::Error, error.to_string())
}
