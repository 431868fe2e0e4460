//! The files of `tenant create --out`, with which clients of the new tenant connect.

use std::fmt::Write;

use holdfast_certs::{Ca, LeafRequest, Target, certificate_pem, certificates_in};

use super::{bad_arguments, failed, kubernetes_user};
use crate::{
    Failure,
    cli::Globals,
    go_syntax::quote,
    new_files::{Access, NewFiles},
    shell,
};

pub(super) const CA: &str = "client-ca";
pub(super) const CA_CERT: &str = "client-ca.crt";
pub(super) const CA_KEY: &str = "client-ca.key";
pub(super) const ROOT: &str = "client";
pub(super) const ROOT_CERT: &str = "client.crt";
pub(super) const ROOT_KEY: &str = "client.key";
const SERVER_CA: &str = "server-ca.crt";
const VARIABLES_FILE: &str = "etcdctl.env";
/// The names that `cert create-client` uses, so that it can renew these files.
const KUBERNETES: &str = "client-kube-apiserver";
const KUBERNETES_CERT: &str = "client-kube-apiserver.crt";
const KUBERNETES_KEY: &str = "client-kube-apiserver.key";
const KUBERNETES_FLAGS: &str = "kube-apiserver.flags";

/// The files of a new tenant. They are removed on drop, unless they are kept.
pub(super) struct TenantFiles {
    dir: String,
    files: NewFiles,
    /// What the user should know about the files.
    notes: String,
}

impl TenantFiles {
    /// Checks that none of the files exists, and creates the directory.
    pub(super) fn begin(dir: &str) -> Result<TenantFiles, Failure> {
        let dir = absolute(dir)?;
        let names = [
            CA_CERT,
            CA_KEY,
            ROOT_CERT,
            ROOT_KEY,
            SERVER_CA,
            VARIABLES_FILE,
            KUBERNETES_CERT,
            KUBERNETES_KEY,
            KUBERNETES_FLAGS,
        ];
        let files = NewFiles::begin(dir.as_ref(), &names)?;
        Ok(TenantFiles {
            dir,
            files,
            notes: String::new(),
        })
    }

    /// The absolute path of the directory.
    pub(super) fn dir(&self) -> &str {
        &self.dir
    }

    /// The settings with which the tenant's root connects to those endpoints that use TLS.
    pub(super) fn root_globals(&self, globals: &Globals) -> Globals {
        let [cert, key] = [ROOT_CERT, ROOT_KEY].map(|name| format!("{}/{name}", self.dir));
        let ca = globals.tls.ca.as_deref().unwrap_or_default();
        let mut root =
            globals.for_other_cluster(&globals.endpoints.join(","), [ca, &cert, &key], "");
        root.tls.insecure_skip_verify = globals.tls.insecure_skip_verify;
        root.tls.is_for_other_cluster = false;
        root.endpoints.retain(|endpoint| {
            Target::parse(endpoint, globals.tls.is_default()).is_ok_and(|target| target.is_tls())
        });
        root
    }

    /// Creates the client CA and the certificates of both users, writes all files, and returns
    /// the CA's certificate in PEM.
    pub(super) fn write(&mut self, tenant: &str, globals: &Globals) -> Result<String, Failure> {
        let ca = Ca::for_tenant(tenant).map_err(failed)?;
        let own = ca.own_pair();
        self.files.add_pair(CA, &own)?;
        for (name, user) in [(ROOT, "root"), (KUBERNETES, kubernetes_user::NAME)] {
            let issued = ca.issue(&LeafRequest::client(user)).map_err(failed)?;
            self.files.add_pair(name, &issued)?;
        }
        let has_server_ca = match &globals.tls.ca {
            Some(path) => {
                let pem = certificates_pem(path)?;
                self.files.add(SERVER_CA, &pem, Access::Everyone)?;
                true
            }
            None => {
                self.note("there is no server-ca.crt, because --cacert is not set: clients verify the server with the CAs of their system");
                false
            }
        };
        let endpoints = self.urls(globals);
        let variables = variables(&endpoints, &self.dir, &own.serial_hex, has_server_ca);
        self.files
            .add(VARIABLES_FILE, &variables, Access::Everyone)?;
        let flags = kubernetes_flags(&endpoints, &self.dir, has_server_ca);
        self.files.add(KUBERNETES_FLAGS, &flags, Access::Everyone)?;
        Ok(own.cert_pem)
    }

    /// Keeps the files. Returns what to print on standard output and on standard error.
    pub(super) fn keep(self) -> (String, String) {
        self.files.keep();
        let variables = shell::word(&format!("{}/{VARIABLES_FILE}", self.dir));
        let message = format!(
            "Its files are in {}. To be its user root in this shell:\n\n  . {variables}\n",
            self.dir
        );
        (message, self.notes)
    }

    /// The endpoints with a scheme, which a Kubernetes API server requires.
    fn urls(&mut self, globals: &Globals) -> String {
        let mut urls = Vec::new();
        for endpoint in &globals.endpoints {
            let target = Target::parse(endpoint, globals.tls.is_default());
            if !target.as_ref().is_ok_and(Target::is_tls) {
                self.note(&format!(
                    "{endpoint} does not use TLS, so clients cannot log in there with a certificate: write other endpoints into {VARIABLES_FILE} and {KUBERNETES_FLAGS}"
                ));
            }
            urls.push(match &target {
                Ok(tcp @ Target::Tcp { tls: true, .. }) => format!("https://{tcp}"),
                Ok(tcp @ Target::Tcp { tls: false, .. }) => format!("http://{tcp}"),
                Ok(Target::Unix { .. }) | Err(_) => endpoint.clone(),
            });
        }
        urls.join(",")
    }

    fn note(&mut self, text: &str) {
        // Writing to a String cannot fail; the same holds below.
        let _ = writeln!(self.notes, "warning: {text}");
    }
}

/// The certificates of a PEM file, without anything else in it. So a private key in the same file
/// is neither sent nor copied.
pub(super) fn certificates_pem(path: &str) -> Result<String, Failure> {
    match certificates_in(path.as_ref()) {
        Ok(found) => Ok(found.iter().map(|der| certificate_pem(der)).collect()),
        Err(error) => bad_arguments(error.to_string()),
    }
}

/// The absolute path of a directory, as text that fits into one line.
fn absolute(dir: &str) -> Result<String, Failure> {
    let path = match std::path::absolute(dir) {
        Ok(path) => path,
        Err(error) => {
            let dir = quote(dir.as_bytes());
            return bad_arguments(format!("--out {dir}: {error}"));
        }
    };
    match path.to_str() {
        Some(text) if !text.contains(char::is_control) => {
            let plain = text.strip_suffix('/').filter(|plain| !plain.is_empty());
            Ok(plain.unwrap_or(text).to_owned())
        }
        _ => bad_arguments(format!(
            "--out {}: the path has control characters or is not UTF-8",
            quote(dir.as_bytes())
        )),
    }
}

/// A script that sets the variables of etcdctl, which holdfastctl uses, too.
///
/// The directory may be moved, so the script looks for it. bash and zsh know the path of a script
/// that they read; other shells try `dir`, and then the working directory if the user owns it. The
/// script recognises itself by the unique text `marker` and resolves a symbolic link, so that it
/// does not take the files of another tenant.
/// If it finds none, it sets invalid paths, so that no earlier credentials stay in use.
fn variables(endpoints: &str, dir: &str, marker: &str, has_server_ca: bool) -> String {
    let (endpoints, dir) = (shell::word(endpoints), shell::word(dir));
    let server_ca = match has_server_ca {
        true => format!("export ETCDCTL_CACERT=\"$holdfast_dir/{SERVER_CA}\""),
        false => "unset ETCDCTL_CACERT".to_owned(),
    };
    // A user name and a password of the shell's owner would be sent, too, and are not the tenant's.
    format!(
        r#"# This directory can be moved. Then shells other than bash and zsh must be in it to read this file.
for holdfast_file in "${{BASH_SOURCE:-${{ZSH_VERSION:+$0}}}}" {dir}/{VARIABLES_FILE} "$([ ! -O . ] || echo {VARIABLES_FILE})"; do
    [ ! -L "$holdfast_file" ] || holdfast_file=$(readlink -f -- "$holdfast_file")
    holdfast_dir=$(dirname -- "$holdfast_file")
    if grep -qs -- {marker} "$holdfast_file"; then break; fi
    holdfast_dir=/nonexistent
done
[ "$holdfast_dir" != /nonexistent ] || echo 'The directory of {VARIABLES_FILE} has moved. Read the file from within it.' >&2
case $holdfast_dir in /*) ;; *) holdfast_dir=$PWD/$holdfast_dir ;; esac
unset ETCDCTL_USER ETCDCTL_PASSWORD ETCDCTL_TOKEN_FILE
export ETCDCTL_API=3
export ETCDCTL_ENDPOINTS={endpoints}
{server_ca}
export ETCDCTL_CERT="$holdfast_dir/{ROOT_CERT}"
export ETCDCTL_KEY="$holdfast_dir/{ROOT_KEY}"
unset holdfast_dir holdfast_file
"#
    )
}

/// One flag in each line, not quoted.
fn kubernetes_flags(endpoints: &str, dir: &str, has_server_ca: bool) -> String {
    let mut text = format!("--etcd-servers={endpoints}\n");
    if has_server_ca {
        let _ = writeln!(text, "--etcd-cafile={dir}/{SERVER_CA}");
    }
    let _ = writeln!(text, "--etcd-certfile={dir}/{KUBERNETES_CERT}");
    let _ = writeln!(text, "--etcd-keyfile={dir}/{KUBERNETES_KEY}");
    text
}
