//! Creates a client from the global flags.

use std::{ops::Deref, sync::Arc};

use holdfast_certs::{ClientTls, Target};
use holdfast_client::{BoxError, ChannelOptions, Error, Options};
pub(crate) use holdfast_client::{Link, Retry};
use tonic::{Response, Status};

use crate::{
    Exit, Failure,
    advice::{self, FlagAdvisor},
    cli::Globals,
    output, terminal,
};

/// A [`holdfast_client::Client`], with the flags that have configured it.
pub(crate) struct Client<'a> {
    globals: &'a Globals,
    inner: holdfast_client::Client,
}

impl Deref for Client<'_> {
    type Target = holdfast_client::Client;

    fn deref(&self) -> &Self::Target {
        &self.inner
    }
}

impl<'a> Client<'a> {
    /// Loads the TLS files. Does not connect.
    pub(crate) fn new(globals: &'a Globals) -> Result<Client<'a>, Failure> {
        if !globals.discovery_domain.is_empty() {
            return Err(Failure::new(
                Exit::BadFeature,
                "--discovery-srv is not supported; name the endpoints with --endpoints",
            ));
        }
        let files = &globals.tls;
        let bad = |text: String| Failure::new(Exit::BadArguments, text);
        let mut given = Vec::new();
        for endpoint in &globals.endpoints {
            let target = Target::parse(endpoint, files.is_default());
            given.push(target.map_err(|error| bad(error.to_string()))?);
        }
        // Load the given files even if no endpoint uses TLS, so that a wrong path is reported.
        let tls = if given.iter().any(Target::is_tls) || files.is_default() {
            let tls = ClientTls::load(&files.settings())
                .map_err(|error| bad(advice::file_advice(&error, files)))?;
            // Print warnings now: the connection may fail before the server reports the problem.
            for warning in tls.warnings() {
                output::write_stderr(format!("warning: {warning}\n").as_bytes());
            }
            Some(tls)
        } else {
            None
        };
        let options = Options {
            channel: ChannelOptions {
                connect_timeout: globals.dial_timeout,
                ping_interval: Some(globals.keepalive_time),
                ping_timeout: globals.keepalive_timeout,
                pings_while_idle: true,
            },
            request_timeout: globals.command_timeout,
            retry_timeout: globals.dial_timeout,
            // A command may wait for input between two calls. If its connection broke meanwhile,
            // the next write would fail with an unknown outcome.
            reuses_connection: false,
            max_request_bytes: globals.max_request_bytes,
            max_response_bytes: globals.max_recv_bytes,
            ask_password: Some(ask_password),
            advisor: Some(Arc::new(FlagAdvisor {
                files: files.clone(),
                tls: tls.clone(),
                timeout: globals.dial_timeout,
            })),
            on_connect: None,
        };
        let inner = holdfast_client::Client::new(given, tls, globals.credentials.clone(), options)?;
        Ok(Client { globals, inner })
    }

    /// The global flags.
    pub(crate) fn globals(&self) -> &'a Globals {
        self.globals
    }

    /// [`holdfast_client::Client::call`], with an error that has an exit code.
    pub(crate) async fn call<T, R>(
        &self,
        retry: Retry,
        request: impl Fn(Link) -> R,
    ) -> Result<T, Failure>
    where
        R: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.inner.call(retry, request).await?)
    }

    /// Connects to one of `--endpoints`, or to a URL that a member advertises, without retries.
    pub(crate) async fn link(&self, url: &str) -> Result<Link, Error> {
        let target = self.check_url(url, self.globals.tls.is_default())?;
        self.connect_to(&target).await
    }
}

fn ask_password() -> Result<String, BoxError> {
    Ok(terminal::ask("Password: ")?.ok_or("no password given for --user")?)
}
