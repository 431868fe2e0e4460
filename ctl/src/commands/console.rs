//! console: logs in, and hands the connection to the web console.

use std::{
    error::Error,
    io::{self, Write},
    path::Path,
    process::Stdio,
};

use holdfast_certs::{CertificateSummary, Target};
use holdfast_console::{Certificate, Console, Settings};
use holdfast_proto::etcdserverpb::StatusRequest;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};
use tonic::{Code, Response, Status};

use super::Context;
use crate::{
    Exit, Failure,
    cli::Credentials,
    connect::{Client, Link, Retry},
    output,
};

/// The program that opens a file in the default browser.
const OPENER: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

pub(super) async fn run(context: &Context<'_>, opens_browser: bool) -> Result<(), Failure> {
    let client = &context.client;
    let link = client.call(Retry::Safe, probe).await?;
    let console = Console::bind(settings(client, &link)).await;
    let console = console.map_err(|error| {
        let text = format!("cannot listen on the loopback interface: {error}");
        Failure::new(Exit::Error, text)
    })?;
    let no_signals = |error| Failure::new(Exit::Error, format!("cannot handle signals: {error}"));
    let mut interrupt = signal(SignalKind::interrupt()).map_err(no_signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(no_signals)?;
    let text = format!(
        "The console is running. Open this link; it works once:\n\n  {link}\n\n\
         If your browser is on another machine, first run this there:\n\n  \
         ssh -N -o ExitOnForwardFailure=yes -L {address}:{address} USER@THIS-MACHINE\n\n\
         Ctrl-C stops the console.\n",
        link = console.link(),
        address = console.address(),
    );
    output::write_stdout(text.as_bytes())?;
    // The file is deleted when the console stops.
    let _launch_file = opens_browser.then(|| {
        open(&console).inspect_err(|error| {
            output::write_stderr(format!("warning: cannot run {OPENER}: {error}\n").as_bytes());
        })
    });
    tokio::select! {
        () = console.serve(async || log_in(client).await) => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Fails at the terminal if no server answers. What a server refuses, the pages say.
pub(super) async fn probe(link: Link) -> Result<Response<Link>, Status> {
    match link.maintenance().status(StatusRequest {}).await {
        Err(status) if status.source().is_some() || status.code() == Code::Unimplemented => {
            Err(status)
        }
        _ => Ok(Response::new(link)),
    }
}

async fn log_in(client: &Client<'_>) -> Result<Option<holdfast_console::Token>, Status> {
    if !client.can_renew() {
        return Err(Status::unauthenticated(
            "authentication failed: there is no user, or the token has expired",
        ));
    }
    let link = client.any_link().await.map_err(|failure| {
        let text = failure.text().unwrap_or_default();
        // The console does not repeat a login that failed with this code.
        match text.contains("authentication failed") {
            true => Status::invalid_argument(text),
            false => Status::unavailable(text),
        }
    })?;
    Ok(client.renewed(&link).await?.token())
}

pub(super) fn settings(client: &Client<'_>, link: &Link) -> Settings {
    let globals = client.globals();
    let files = &globals.tls;
    let read = |path: &Option<String>| {
        let found = path
            .as_ref()
            .map(|path| CertificateSummary::read(Path::new(path)));
        found.and_then(Result::ok).unwrap_or_default()
    };
    let (own, authorities) = (read(&files.cert), read(&files.ca));
    // A bundle often keeps old CAs that nothing needs any more.
    let ends = [
        (
            "your client certificate",
            own.iter().map(|c| c.not_after).min(),
        ),
        (
            "the CA in --cacert",
            authorities.iter().map(|c| c.not_after).max(),
        ),
    ];
    let certificates = ends.into_iter().filter_map(|(name, not_after)| {
        Some(Certificate {
            name: name.to_owned(),
            not_after: not_after?,
        })
    });
    let user = match &globals.credentials {
        Some(Credentials::Password { name, .. }) => Some(name.clone()),
        Some(Credentials::Token(token)) => holdfast_console::user_of_token(token),
        Some(Credentials::TokenFile(_)) => {
            (link.token()).and_then(|token| holdfast_console::user_of_token(token.to_str().ok()?))
        }
        None => (own.into_iter().next()).and_then(|leaf| Some(leaf.user.ok()??.user)),
    };
    // `Client::new` has checked the endpoints.
    let parse = |endpoint: &String| Target::parse(endpoint, files.is_default()).ok();
    Settings {
        endpoints: globals.endpoints.iter().filter_map(parse).collect(),
        tls: client.tls().cloned(),
        user,
        token: link.token(),
        certificates: certificates.collect(),
        dial_timeout: globals.dial_timeout,
        request_timeout: globals.command_timeout,
    }
}

/// Other users can read the arguments of a process. So the browser gets the path of a file that
/// only this user can read, and finds the link in it.
fn open(console: &Console) -> io::Result<NamedTempFile> {
    let mut file = (tempfile::Builder::new())
        .prefix("holdfast-console-")
        .suffix(".html")
        .tempfile()?;
    file.write_all(console.launch_page().as_bytes())?;
    let mut opener = tokio::process::Command::new(OPENER);
    // The browser needs no password, and Ctrl-C must not stop it.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"ETCDCTL_") {
            opener.env_remove(&name);
        }
    }
    (opener.arg(file.path()).process_group(0))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    Ok(file)
}
