//! The global flags as validated settings of a connection.

use std::time::Duration;

use super::{global_args::GlobalArgs, migrate::MirrorArgs};
use crate::{Exit, Failure};
use holdfast_client::{ClientTlsSettings, Credentials};

/// How to connect to the cluster and how to print responses.
#[derive(Debug, Clone)]
pub struct Globals {
    pub(crate) endpoints: Vec<String>,
    pub(crate) dial_timeout: Duration,
    pub(crate) command_timeout: Duration,
    /// Whether the user has set the timeout. Only then does it apply to `snapshot save`.
    pub(crate) command_timeout_given: bool,
    pub(crate) keepalive_time: Duration,
    pub(crate) keepalive_timeout: Duration,
    pub(crate) max_request_bytes: usize,
    pub(crate) max_recv_bytes: usize,
    pub(crate) tls: TlsFiles,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) write_out: String,
    pub(crate) hex: bool,
    pub(crate) discovery_domain: String,
}

/// The TLS flags.
#[derive(Debug, Clone)]
pub struct TlsFiles {
    pub(crate) ca: Option<String>,
    pub(crate) cert: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) insecure_transport: bool,
    pub(crate) insecure_skip_verify: bool,
    /// Whether the files come from flags of a command, such as `--from-cert`.
    pub(crate) is_for_other_cluster: bool,
    /// The host name for the handshake, instead of the endpoint's.
    pub(crate) server_name: Option<String>,
}

/// 2 MiB, as in etcd's client: the server's limit of 1.5 MiB and some reserve.
const DEFAULT_MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;
/// As in etcd's client, limited only by the 32-bit message length in Go.
const DEFAULT_MAX_RECV_BYTES: usize = i32::MAX as usize;

impl Globals {
    pub(super) fn new(args: &GlobalArgs, command_timeout_given: bool) -> Result<Globals, Failure> {
        let endpoints = args.endpoints.iter().map(|endpoint| endpoint.trim());
        Ok(Globals {
            endpoints: endpoints.map(str::to_owned).collect(),
            dial_timeout: args.dial_timeout,
            command_timeout: args.command_timeout,
            command_timeout_given,
            keepalive_time: args.keepalive_time,
            keepalive_timeout: args.keepalive_timeout,
            max_request_bytes: size(args.max_request_bytes, DEFAULT_MAX_REQUEST_BYTES),
            max_recv_bytes: size(args.max_recv_bytes, DEFAULT_MAX_RECV_BYTES),
            tls: TlsFiles::new(args)?,
            credentials: credentials(args),
            write_out: args.write_out.to_owned(),
            hex: args.hex,
            discovery_domain: args.discovery_srv.to_owned(),
        })
    }
}

impl Globals {
    /// The defaults of all flags, with these endpoints and certificate authentication.
    pub(crate) fn with_certificate(
        endpoints: Vec<String>,
        ca: String,
        cert: String,
        key: String,
    ) -> Globals {
        Globals {
            endpoints,
            dial_timeout: Duration::from_secs(2),
            command_timeout: Duration::from_secs(5),
            command_timeout_given: false,
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            max_request_bytes: DEFAULT_MAX_REQUEST_BYTES,
            max_recv_bytes: DEFAULT_MAX_RECV_BYTES,
            tls: TlsFiles {
                ca: Some(ca),
                cert: Some(cert),
                key: Some(key),
                insecure_transport: false,
                insecure_skip_verify: false,
                is_for_other_cluster: false,
                server_name: None,
            },
            credentials: None,
            write_out: "simple".to_owned(),
            hex: false,
            discovery_domain: String::new(),
        }
    }
}

impl Globals {
    /// The same timeouts for other endpoints. `files` are the paths of CA, certificate and key. An
    /// empty path or user means none.
    pub(crate) fn for_other_cluster(
        &self,
        endpoints: &str,
        files: [&str; 3],
        user: &str,
    ) -> Globals {
        let [ca, cert, key] = files.map(|path| (!path.is_empty()).then(|| path.to_owned()));
        Globals {
            endpoints: endpoints
                .split(',')
                .map(|one| one.trim().to_owned())
                .collect(),
            tls: TlsFiles {
                ca,
                cert,
                key,
                insecure_transport: true,
                insecure_skip_verify: false,
                is_for_other_cluster: true,
                server_name: None,
            },
            credentials: Credentials::of_user(user, ""),
            write_out: self.write_out.clone(),
            discovery_domain: String::new(),
            ..*self
        }
    }

    /// The settings for the destination of `make-mirror`.
    pub(crate) fn for_mirror(&self, args: &MirrorArgs) -> Result<Globals, Failure> {
        let files = [&*args.dest_cacert, &args.dest_cert, &args.dest_key];
        let mut globals = self.for_other_cluster(&args.destination, files, "");
        globals.tls.insecure_transport = args.dest_insecure_transport;
        globals.credentials = Credentials::of_user(&args.dest_user, &args.dest_password);
        // The usual prompt would not say for which of the two clusters it is.
        if let Some(Credentials::Password { password, .. }) = &mut globals.credentials
            && password.is_none()
        {
            let typed = crate::terminal::ask("Destination Password: ")?;
            *password =
                Some(typed.ok_or_else(|| bad_arguments("no password given for --dest-user"))?);
        }
        Ok(globals)
    }
}

impl TlsFiles {
    fn new(args: &GlobalArgs) -> Result<TlsFiles, Failure> {
        let file = |name: &str, path: &Option<String>| match path.as_deref() {
            Some("") => Err(bad_arguments(format!(
                "empty string is passed to --{name} option"
            ))),
            _ => Ok(path.clone()),
        };
        let (cert, key) = (file("cert", &args.cert)?, file("key", &args.key_file)?);
        match (&cert, &key) {
            (Some(cert), None) => {
                let text =
                    format!("--cert needs --key: give the file with the private key of {cert}");
                return Err(bad_arguments(text));
            }
            (None, Some(key)) => {
                let text =
                    format!("--key needs --cert: give the file with the certificate for {key}");
                return Err(bad_arguments(text));
            }
            _ => {}
        }
        Ok(TlsFiles {
            ca: file("cacert", &args.cacert)?,
            cert,
            key,
            insecure_transport: args.insecure_transport,
            insecure_skip_verify: args.insecure_skip_tls_verify,
            is_for_other_cluster: false,
            server_name: None,
        })
    }

    /// Whether endpoints without a scheme use TLS.
    pub(crate) fn is_default(&self) -> bool {
        self.ca.is_some() || self.cert.is_some() || !self.insecure_transport
    }

    /// The settings from which a TLS configuration is loaded.
    pub(crate) fn settings(&self) -> ClientTlsSettings {
        ClientTlsSettings {
            ca_file: self.ca.as_ref().map(Into::into),
            cert_file: self.cert.as_ref().map(Into::into),
            key_file: self.key.as_ref().map(Into::into),
            insecure_skip_verify: self.insecure_skip_verify,
            server_name: self.server_name.clone(),
            ..ClientTlsSettings::default()
        }
    }
}

fn size(given: i64, default: usize) -> usize {
    match usize::try_from(given) {
        Ok(size) if size > 0 => size,
        _ => default,
    }
}

fn credentials(args: &GlobalArgs) -> Option<Credentials> {
    if !args.auth_jwt_token.is_empty() {
        return Some(Credentials::Token(args.auth_jwt_token.to_owned()));
    }
    if let Some(path) = &args.token_file {
        return Some(Credentials::TokenFile(path.clone()));
    }
    Credentials::of_user(args.user.as_deref()?, &args.password)
}

fn bad_arguments(text: impl Into<String>) -> Failure {
    Failure::new(Exit::BadArguments, text)
}
