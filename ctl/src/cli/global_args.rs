//! The global flags, which every command accepts.
//!
//! clap identifies an argument by the name of its field. A command's field with one of these names
//! therefore replaces the global flag.

use std::time::Duration;

use clap::{ArgAction, Args};

use crate::go_syntax::{parse_duration, parse_size};

#[derive(Args)]
pub(crate) struct GlobalArgs {
    /// Endpoints, tried in order: host:port, http://, https:// or unix://.
    #[arg(long, global = true, value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:2379")]
    pub(crate) endpoints: Vec<String>,
    /// PEM file of the CAs trusted to sign server certificates.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cacert: Option<String>,
    /// PEM file of the client certificate.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) cert: Option<String>,
    /// PEM file of the client certificate's key.
    #[arg(long = "key", global = true, value_name = "FILE")]
    pub(crate) key_file: Option<String>,
    /// Authenticate as `name[:password]`; prompts for a missing password.
    #[arg(long, global = true)]
    pub(crate) user: Option<String>,
    /// Output format: fields, json, simple or table.
    #[arg(short, long, global = true, value_name = "FORMAT")]
    #[arg(default_value = "simple")]
    pub(crate) write_out: String,
    /// Timeout of a request at one endpoint, excluding the time to connect.
    #[arg(long, global = true, value_parser = parse_duration, default_value = "5s")]
    pub(crate) command_timeout: Duration,
    /// Timeout for connecting to the endpoints.
    #[arg(long, global = true, value_parser = parse_duration)]
    #[arg(default_value = "2s")]
    pub(crate) dial_timeout: Duration,
    /// Interval after which an idle connection is pinged.
    #[arg(long, global = true, value_parser = parse_duration)]
    #[arg(default_value = "2s")]
    pub(crate) keepalive_time: Duration,
    /// Close the connection if a ping is not answered within this time.
    #[arg(long, global = true, value_parser = parse_duration)]
    #[arg(default_value = "6s")]
    pub(crate) keepalive_timeout: Duration,
    /// Maximum size of a request, such as 4Mi; 0 for 2 MiB.
    #[arg(long, global = true, default_value_t, value_parser = parse_size)]
    pub(crate) max_request_bytes: i64,
    /// Maximum size of a response, such as 4Mi; 0 for 2 GiB.
    #[arg(long, global = true, default_value_t, value_parser = parse_size)]
    pub(crate) max_recv_bytes: i64,
    /// Plaintext for endpoints without a scheme, if no TLS file is given; default: true.
    #[arg(long, global = true, default_value_t = true)]
    pub(crate) insecure_transport: bool,
    /// Accept any server certificate (for tests only).
    #[arg(long, global = true)]
    pub(crate) insecure_skip_tls_verify: bool,
    /// Password of --user.
    #[arg(long, global = true, default_value_t)]
    pub(crate) password: String,
    /// Authenticate with this token.
    #[arg(long, global = true, value_name = "TOKEN", default_value_t)]
    pub(crate) auth_jwt_token: String,
    /// Authenticate with the token in this file instead of --user; read again if it is refused.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) token_file: Option<String>,
    /// Print keys, values and ids in hexadecimal.
    #[arg(long, global = true)]
    pub(crate) hex: bool,
    /// Print the global flags in use to stderr.
    #[arg(long, global = true)]
    pub(crate) debug: bool,
    /// Not supported: endpoints are not looked up in DNS.
    #[arg(short, long, global = true, default_value_t)]
    pub(crate) discovery_srv: String,
    /// Not supported, like --discovery-srv.
    #[arg(long, global = true, default_value_t)]
    pub(crate) discovery_srv_name: String,
    /// No effect, like --discovery-srv; default: true.
    #[arg(long, global = true, default_value_t = true)]
    pub(crate) insecure_discovery: bool,
    /// Print help.
    #[arg(short, long, alias = "help-all", global = true, action = ArgAction::Help)]
    pub(crate) help: Option<bool>,
}
