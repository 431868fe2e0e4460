//! Runs a real Vault.

use crate::{Running, outcome, require_program};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};
use tempfile::TempDir;

/// A Vault in development mode with TLS. It is killed on drop, and loses its data.
pub struct Vault {
    server: Running,
    folder: TempDir,
    /// Its URL, without a path.
    pub origin: String,
}

fn command(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new(require_program("vault"));
    command.env_clear().env("HOME", folder).current_dir(folder);
    command.args(arguments.split(' '));
    command
}

impl Vault {
    /// Starts it, and waits until it is unsealed.
    pub fn start(port: u16) -> Self {
        Self::start_with(port, "")
    }

    /// The same with further lines for its configuration file.
    pub fn start_with(port: u16, settings: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // Otherwise Vault also listens on the next port, which another test may have.
        fs::write(
            folder.path().join("server.hcl"),
            format!("disable_clustering = true\n{settings}"),
        )
        .unwrap();
        let arguments = format!(
            "server -config=server.hcl -dev-tls -dev-tls-cert-dir=. -dev-no-store-token \
             -dev-root-token-id=root -dev-listen-address=127.0.0.1:{port}"
        );
        let server = Running::start(&mut command(folder.path(), &arguments));
        server.wait_for_line("Root Token");
        Self {
            server,
            folder,
            origin: format!("https://127.0.0.1:{port}"),
        }
    }

    /// The CA of its certificate.
    pub fn ca_file(&self) -> PathBuf {
        self.folder.path().join("vault-ca.pem")
    }

    /// Runs `vault` with these arguments, which are separated by spaces. It must succeed.
    pub fn run_as(&self, token: &str, arguments: &str) -> String {
        let mut command = command(self.folder.path(), arguments);
        command
            .env("VAULT_ADDR", &self.origin)
            .env("VAULT_CACERT", self.ca_file())
            .env("VAULT_TOKEN", token);
        outcome(&mut command).unwrap().trim().to_owned()
    }

    /// The same with the root token.
    pub fn run(&self, arguments: &str) -> String {
        self.run_as("root", arguments)
    }

    /// Creates a policy.
    pub fn write_policy(&self, name: &str, policy: &str) {
        fs::write(self.folder.path().join("policy.hcl"), policy).unwrap();
        self.run(&format!("policy write {name} policy.hcl"));
    }

    /// Undoes `operator seal`.
    pub fn unseal(&self) {
        let lines = self.server.output.lines();
        let key = lines
            .iter()
            .find_map(|line| line.strip_prefix("Unseal Key: "));
        self.run(&format!("operator unseal {}", key.unwrap()));
    }
}
