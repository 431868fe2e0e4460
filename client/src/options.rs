//! The timeouts, limits and callbacks of a client.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use holdfast_certs::Target;

use crate::channel::{ChannelOptions, ConnectObserver};
use crate::login::PasswordPrompt;

/// The timeouts, limits and callbacks of a client. The defaults suit a long-running program.
#[derive(Clone)]
pub struct Options {
    /// The timeouts of each connection.
    pub channel: ChannelOptions,
    /// The timeout of one attempt of a request, and of a login.
    pub request_timeout: Duration,
    /// For how long a call starts over when all endpoints have failed. With zero, it never does.
    pub retry_timeout: Duration,
    /// Whether a call uses the connection of the previous call. Otherwise each call connects anew,
    /// beginning with the first endpoint.
    pub reuses_connection: bool,
    /// The maximum size of an encoded request.
    pub max_request_bytes: usize,
    /// The maximum size of an encoded response.
    pub max_response_bytes: usize,
    /// Asks for a password that the credentials lack, once the first connection is open.
    pub ask_password: Option<PasswordPrompt>,
    /// Explains failed connections in terms of the program's own settings.
    pub advisor: Option<Arc<dyn Advisor>>,
    /// Is called with the local address of each new gRPC connection over TCP.
    pub on_connect: Option<ConnectObserver>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            channel: ChannelOptions {
                connect_timeout: Duration::from_secs(3),
                // etcd refuses pings that are less than 5 s apart.
                ping_interval: Some(Duration::from_secs(15)),
                ping_timeout: Duration::from_secs(20),
                pings_while_idle: false,
            },
            // Longer than the server's own timeout of a proposal, whose error says more.
            request_timeout: Duration::from_secs(10),
            // Outlasts a leader election.
            retry_timeout: Duration::from_secs(5),
            reuses_connection: true,
            // The server enforces its own limit, and names it in the error.
            max_request_bytes: usize::MAX,
            // Twice the 32 MiB that the users and roles of a tenant may take.
            max_response_bytes: 64 << 20,
            ask_password: None,
            advisor: None,
            on_connect: None,
        }
    }
}

/// Tells the user which setting to correct after a connection has failed.
pub trait Advisor: Send + Sync {
    /// Returns the text that replaces the error's message, or `None` if no setting is at fault.
    fn advise<'a>(&'a self, target: &'a Target, symptom: Symptom) -> BoxFuture<'a, Option<String>>;
}

/// What the client has observed at an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Symptom {
    /// The port or the socket does not exist.
    NothingListens,
    /// The connection failed before its first response, for example because of TLS.
    ConnectionFails,
    /// The server speaks gRPC, but has none of etcd's services.
    NoClientApi,
}
