//! console: logs in, and hands the connection to the web console.

use std::{
    io::{self, Write},
    process::Stdio,
};

use crate::console::Console;
use tempfile::NamedTempFile;
use tokio::signal::unix::{SignalKind, signal};

use super::{Context, status};
use crate::{
    Exit, Failure,
    cli::Credentials,
    connect::{Client, Retry},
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
    client.call(Retry::Safe, status::probe).await?;
    let certificates = status::own_certificates(&client.globals().tls);
    let console = Console::bind(client, user_name(client), certificates).await;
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
        () = console.serve() => {}
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// The name of the user, if the credentials contain it.
fn user_name(client: &Client<'_>) -> Option<String> {
    let globals = client.globals();
    match &globals.credentials {
        Some(Credentials::Password { name, .. }) => Some(name.clone()),
        Some(_) => crate::console::user_of_token(client.token()?.to_str().ok()?),
        None => {
            let chain = status::read_certificates(globals.tls.cert.as_deref());
            Some(chain.into_iter().next()?.user.ok()??.user)
        }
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
