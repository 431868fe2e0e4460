//! watch: one stream with one watch, or with many in interactive mode. A broken stream is reopened.

use std::{
    collections::{BTreeMap, VecDeque},
    ffi::{OsStr, OsString},
    io::{self, BufRead},
    os::unix::{ffi::OsStrExt, process::ExitStatusExt},
    process::{Command, ExitStatus},
    time::Duration,
};

use holdfast_client::{ErrorKind, Outcome, status_of_cancel_reason};
use holdfast_proto::{
    etcdserverpb::{
        ResponseHeader, WatchProgressRequest, WatchRequest, WatchResponse,
        watch_request::RequestUnion,
    },
    mvccpb::{Event, event::EventType},
};
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Request, Status, Streaming, metadata::MetadataValue};

use super::{
    Context,
    watch_order::{EnvironmentRange, WatchSpec},
};
use crate::{
    Exit, Failure,
    cli::{WatchArgs, parse_words},
    connect::Link,
    failure::{is_local, status_text},
    go_syntax::{quote, split_arguments},
    output::{self, CommandOutput},
    refusal,
};

/// Delay before a broken stream is reopened.
const RECONNECT_DELAY: Duration = Duration::from_millis(500);
/// The watch id of responses that concern the whole stream.
const ALL_WATCHES: i64 = -1;

pub(super) async fn run(context: &Context<'_>, args: &WatchArgs) -> Result<(), Failure> {
    let env_range = EnvironmentRange::from_environment()?;
    let interactive = args.interactive;
    let mut session = WatchSession {
        context,
        env_range,
        watches: BTreeMap::new(),
        last_id: 0,
        unconfirmed: VecDeque::new(),
        has_response: false,
        is_token_new: false,
        refused: false,
        requests: None,
    };
    if !interactive {
        let spec = WatchSpec::new(args, &session.env_range)?;
        session.add(spec);
    }
    // Connect first: the password prompt must read standard input before the watch lines are read
    // from it.
    let mut link = context.client.connect_any().await?;
    let mut lines = interactive.then(standard_input);
    loop {
        // Open a stream only when there is a watch: servers send nothing before the first create
        // request.
        while session.watches.is_empty() {
            match &mut lines {
                Some(lines) => session.handle_line(lines.recv().await)?,
                None => {
                    return Err(Failure::new(
                        Exit::Interrupted,
                        "watch is canceled by the server",
                    ));
                }
            }
        }
        let ended = match session.open(&link).await {
            Ok(stream) => session.follow(stream, &mut lines).await?,
            Err(status) => match context.client.explain(&link, status).await {
                status if is_local(&status) => {
                    return Err(Failure::rpc(Exit::BadConnection, &status));
                }
                status => Some(status),
            },
        };
        // If the token was rejected, for the stream or for one watch, log in again.
        let kind = ended.as_ref().map(ErrorKind::of);
        let refused = kind.is_some_and(ErrorKind::needs_login) && session.may_renew();
        if refused || std::mem::take(&mut session.refused) {
            match context.client.renew_token(&link).await {
                Ok(again) => {
                    link = again;
                    session.is_token_new = true;
                    // Delay the retry, so that a server that keeps rejecting tokens is not flooded
                    // with logins.
                    sleep(RECONNECT_DELAY).await;
                    continue;
                }
                Err(status) if Outcome::of(&status).is_temporary() => {}
                Err(status) => return Err(Failure::rpc(Exit::BadConnection, &status)),
            }
        }
        if let Some(status) = ended.filter(|status| session.is_final(status)) {
            let text = format!(
                "watch was canceled ({})\n{}",
                status_text(&status),
                refusal::advice(&status)
            );
            output::write_stderr(text.as_bytes());
            return Err(Failure::new(
                Exit::Interrupted,
                "watch is canceled by the server",
            ));
        }
        if session.watches.is_empty() {
            continue;
        }
        // Reconnect, for as long as no endpoint can be reached.
        loop {
            sleep(RECONNECT_DELAY).await;
            match context.client.connect_any().await.map_err(Failure::from) {
                Ok(again) => {
                    link = again;
                    break;
                }
                Err(failure) if failure.exit() == Exit::BadConnection => {}
                Err(failure) => return Err(failure),
            }
        }
    }
}

/// Reads the lines of standard input in a thread, because the read cannot be cancelled. The channel
/// closes at the end of the input.
fn standard_input() -> mpsc::Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(16);
    std::thread::spawn(move || {
        let mut input = io::stdin().lock();
        loop {
            let mut line = Vec::new();
            match input.read_until(b'\n', &mut line) {
                Ok(_) if line.pop() == Some(b'\n') => {}
                _ => return,
            }
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

struct WatchSession<'a> {
    context: &'a Context<'a>,
    env_range: EnvironmentRange,
    /// By watch id. The client chooses the ids, so that it can match events before a watch is
    /// confirmed.
    watches: BTreeMap<i64, WatchSpec>,
    last_id: i64,
    /// Watches of this stream without a response yet, in order. A refusal does not contain the
    /// watch id.
    unconfirmed: VecDeque<i64>,
    /// Whether the server has sent at least one response.
    has_response: bool,
    /// Whether the token was renewed and has not been accepted since.
    is_token_new: bool,
    /// Whether the server cancelled a watch because of its token. All watches are then recreated
    /// with a new one.
    refused: bool,
    requests: Option<mpsc::UnboundedSender<WatchRequest>>,
}

impl WatchSession<'_> {
    /// Whether a new stream would fail with the same error. If the connection has never worked, a
    /// retry is useless: a rejected client certificate shows only here.
    fn is_final(&self, status: &Status) -> bool {
        let has_broken = self.has_response && Outcome::of(status) == Outcome::Unknown;
        status.code() != Code::Unavailable && !has_broken
    }

    /// Whether to try a new token. If the last token was new and rejected, another one will not
    /// help.
    fn may_renew(&self) -> bool {
        !self.is_token_new && self.context.client.can_renew()
    }

    fn add(&mut self, mut spec: WatchSpec) {
        self.last_id += 1;
        spec.create.watch_id = self.last_id;
        if self.requests.is_some() {
            self.unconfirmed.push_back(self.last_id);
        }
        self.send(RequestUnion::CreateRequest(spec.create.clone()));
        self.watches.insert(self.last_id, spec);
    }

    /// Sends a request if there is a stream. Otherwise, watches are created when the next stream
    /// opens, and progress requests are dropped.
    fn send(&self, request: RequestUnion) {
        if let Some(requests) = &self.requests {
            // A broken stream is detected by the reader.
            let _ = requests.send(WatchRequest {
                request_union: Some(request),
            });
        }
    }

    /// Opens a stream and recreates every watch at the revision where it stopped.
    async fn open(&mut self, link: &Link) -> Result<Streaming<WatchResponse>, Status> {
        // Unbounded, but it contains only what the user types.
        let (sender, receiver) = mpsc::unbounded_channel();
        self.requests = Some(sender);
        self.unconfirmed = self.watches.keys().copied().collect();
        for spec in self.watches.values() {
            self.send(RequestUnion::CreateRequest(spec.create.clone()));
        }
        let mut request = Request::new(UnboundedReceiverStream::new(receiver));
        // Makes a member that has lost its leader cancel the watch instead of staying silent.
        request
            .metadata_mut()
            .insert("hasleader", MetadataValue::from_static("true"));
        link.watch()
            .watch(request)
            .await
            .map(tonic::Response::into_inner)
    }

    /// Prints the responses until the stream ends or no watch is left. Returns the error of the
    /// stream, if any.
    async fn follow(
        &mut self,
        mut stream: Streaming<WatchResponse>,
        lines: &mut Option<mpsc::Receiver<Vec<u8>>>,
    ) -> Result<Option<Status>, Failure> {
        while !self.watches.is_empty() {
            let message = match lines {
                None => stream.message().await,
                Some(lines) => tokio::select! {
                    message = stream.message() => message,
                    line = lines.recv() => {
                        self.handle_line(line)?;
                        continue;
                    }
                },
            };
            match message {
                Ok(Some(response)) => {
                    self.handle_response(response).await?;
                    if self.refused {
                        return Ok(None);
                    }
                }
                Ok(None) => return Ok(None),
                Err(status) => return Ok(Some(status)),
            }
        }
        Ok(None)
    }

    async fn handle_response(&mut self, response: WatchResponse) -> Result<(), Failure> {
        self.has_response = true;
        let mut id = response.watch_id;
        let revision = response.header.unwrap_or_default().revision;
        if response.created {
            let first = self.unconfirmed.pop_front();
            if id == ALL_WATCHES {
                id = first.unwrap_or(id);
            }
        }
        if response.canceled {
            if ErrorKind::of(&status_of_cancel_reason(&response.cancel_reason)).needs_login()
                && self.may_renew()
            {
                self.refused = true;
                return Ok(());
            }
            self.watches.remove(&id);
            return self.show_cancelled(response);
        }
        self.is_token_new = false;
        if response.created {
            // Resume from this revision after a reconnect, so that no event is missed.
            if let Some(spec) = self.watches.get_mut(&id)
                && spec.create.start_revision == 0
            {
                spec.create.start_revision = revision + 1;
            }
            return Ok(());
        }
        // A response without events is a progress notification.
        if response.events.is_empty() && revision != 0 {
            for spec in self.watches.values_mut() {
                if id == spec.create.watch_id || id == ALL_WATCHES {
                    output::write_stdout(format!("progress notify: {revision}\n").as_bytes())?;
                    output::show(self.context.style, CommandOutput::Watch(&response))?;
                    let start = &mut spec.create.start_revision;
                    *start = (*start).max(revision + 1);
                }
            }
            return Ok(());
        }
        let Some(spec) = self.watches.get_mut(&id) else {
            return Ok(());
        };
        if let Some(kv) = response.events.last().and_then(|event| event.kv.as_ref()) {
            spec.create.start_revision = kv.mod_revision + 1;
        }
        self.context.show(CommandOutput::Watch(&response))?;
        if !spec.exec.is_empty() {
            for event in &response.events {
                execute(&spec.exec, event, revision).await?;
            }
        }
        Ok(())
    }

    fn show_cancelled(&self, mut response: WatchResponse) -> Result<(), Failure> {
        let reason = if response.compact_revision != 0 {
            "etcdserver: mvcc: required revision has been compacted"
        } else if response.cancel_reason.is_empty() {
            "etcdserver: mvcc: required revision is a future revision"
        } else {
            &response.cancel_reason
        };
        let reason = output::printable(reason);
        let step = refusal::advice(&status_of_cancel_reason(&reason));
        output::write_stderr(format!("watch was canceled ({reason})\n{step}").as_bytes());
        // As in etcd's client, only a compaction error includes the header and all other fields.
        if response.compact_revision == 0 {
            response = WatchResponse {
                header: Some(ResponseHeader::default()),
                canceled: true,
                ..WatchResponse::default()
            };
        }
        response.created = false;
        self.context.show(CommandOutput::Watch(&response))
    }

    /// Executes a line of standard input; `None` means end of input.
    fn handle_line(&mut self, line: Option<Vec<u8>>) -> Result<(), Failure> {
        let Some(line) = line else {
            return Err(Failure::new(
                Exit::InvalidInput,
                "error reading watch request line: EOF",
            ));
        };
        let shown = String::from_utf8_lossy(&line);
        let print_error = |text: String| output::write_stderr(text.as_bytes());
        let arguments = split_arguments(&line).map_err(|argument| {
            let argument = String::from_utf8_lossy(&argument).into_owned();
            Failure::new(Exit::InvalidInput, format!("bad quoting: {argument}"))
        })?;
        match arguments.split_first() {
            None => print_error(format!(
                "Invalid command: {shown} (watch and progress supported)\n"
            )),
            Some((name, rest)) if name == b"watch" => {
                if rest.is_empty() && self.env_range.key.is_empty() {
                    print_error(format!(
                        "Invalid command {shown} (command type or key is not provided)\n"
                    ));
                    return Ok(());
                }
                let words = rest.iter().map(|word| OsStr::from_bytes(word));
                let args = parse_words("watch", words)
                    .map_err(|failure| failure.with_exit(Exit::BadArguments))?;
                let spec = WatchSpec::new(&args, &self.env_range)?;
                self.add(spec);
            }
            Some((name, _)) if name == b"progress" => {
                self.send(RequestUnion::ProgressRequest(WatchProgressRequest {}));
            }
            Some(_) => print_error(format!("Invalid command {shown} (only support watch)\n")),
        }
        Ok(())
    }
}

/// Runs the user's command for one event and waits until it exits.
async fn execute(command: &[OsString], event: &Event, revision: i64) -> Result<(), Failure> {
    let shown: Vec<String> = command.iter().map(|word| quote(word.as_bytes())).collect();
    let failed = |reason: String| {
        let text = format!("command [{}] error ({reason})\n", shown.join(" "));
        output::write_stderr(text.as_bytes());
        Failure::reported(Exit::Error)
    };
    let mut arguments = command.iter();
    let Some(program) = arguments.next() else {
        return Ok(());
    };
    let kind = EventType::try_from(event.r#type).unwrap_or_default();
    let kv = event.kv.clone().unwrap_or_default();
    let mut process = Command::new(program);
    process
        .args(arguments)
        .env("ETCD_WATCH_REVISION", revision.to_string())
        .env(
            "ETCD_WATCH_EVENT_TYPE",
            quote(kind.as_str_name().as_bytes()),
        )
        .env("ETCD_WATCH_KEY", quote(&kv.key))
        .env("ETCD_WATCH_VALUE", quote(&kv.value));
    // On a blocking thread, so that the connection's keep-alive pings are still answered.
    let status = tokio::task::spawn_blocking(move || process.status())
        .await
        .map_err(|error| failed(error.to_string()))?;
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(failed(exit_text(status))),
        Err(error) => Err(failed(error.to_string())),
    }
}

fn exit_text(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exit status {code}"),
        (None, Some(signal)) => format!("signal: {signal}"),
        (None, None) => status.to_string(),
    }
}
