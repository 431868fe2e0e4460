//! etcd's HTTP endpoints (docs/internals/etcd-behaviour.md §1.13): version, health and metrics.
//! Bodies and statuses are those of etcd 3.7.1.
//!
//! `HTTP_POLICIES` in the auth crate defines which endpoints are public. None of them reveals a
//! tenant's data.

use crate::metrics::Metrics;
use ::http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, ALLOW,
    CONTENT_TYPE, ORIGIN, VARY, X_CONTENT_TYPE_OPTIONS,
};
use ::http::request::Parts;
use ::http::{HeaderName, HeaderValue, Method, Response, StatusCode};
use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_config::{Allowed, Config};
use holdfast_connections::headers::{allowed_origin, host_permitted};
use holdfast_peer::health::Verdict;
use holdfast_runtime::metrics::fd_limit;
use holdfast_state::AlarmKind;
use serde_json::json;
use std::fmt::Write;
use std::time::Duration;

/// Timeout of a health check's read: five seconds plus two election timeouts, like etcd's request
/// timeout (docs/internals/etcd-behaviour.md §3.9).
const READ_TIMEOUT: Duration = Duration::from_secs(7);

/// What the endpoints need from the node.
pub(crate) trait Probe: Send + Sync {
    /// The alarms that fail the health checks of this client's tenant.
    fn alarms(&self) -> Vec<AlarmKind>;
    /// Whether a leader is known.
    fn has_leader(&self) -> bool;
    /// Whether this member is a learner.
    fn is_learner(&self) -> bool;
    /// This member's health, as far as it concerns clients.
    fn verdict(&self) -> Verdict;
    /// Tries a linearizable read and returns the error, if any.
    fn linearizable_read(&self) -> BoxFuture<'_, Result<(), String>>;
    /// Tries a read of this member's local state and returns the error, if any.
    fn serializable_read(&self) -> Result<(), String>;
    /// The versions for `/version`.
    fn versions(&self) -> Versions;
    /// All metrics as text.
    fn metrics_text(&self) -> String;
    /// The metrics that count the checks. `None` for other tenants than `default`, whose checks
    /// could distort the platform's metrics.
    fn metrics(&self) -> Option<&Metrics>;
    /// The state of raft.
    fn raft(&self) -> RaftState;
    /// Whether to log the result of a check: when it changes, and then periodically. `failure` is
    /// `None` after a success.
    fn should_log(&self, check: &'static str, failure: Option<&str>) -> bool;
}

/// Content of `/version`.
#[derive(Clone, Debug)]
pub(crate) struct Versions {
    /// The version of etcd that this server is compatible with.
    pub(crate) server: String,
    /// The cluster version, once it is known.
    pub(crate) cluster: Option<String>,
    /// The storage version, once it is known.
    pub(crate) storage: Option<String>,
    /// The version of Holdfast.
    pub(crate) holdfast: String,
    /// The cluster's profile, `strict` or `etcd`.
    pub(crate) profile: &'static str,
}

/// Raft state in `/debug/vars`.
#[derive(Clone, Debug)]
pub(crate) struct RaftState {
    pub(crate) member: u64,
    pub(crate) term: u64,
    /// 0 if there is none.
    pub(crate) leader: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
}

/// Rejects forbidden requests and responds to CORS preflight requests. Call it before [`respond`].
///
/// # Errors
///
/// The response to send instead: a refusal, or that to a preflight request.
pub(crate) fn admit(
    parts: &Parts,
    plaintext: bool,
    config: &Config,
) -> Result<(), Response<Bytes>> {
    // Without TLS, DNS rebinding lets an attacker's web page send requests to this address
    // (CVE-2018-1099).
    if plaintext && !host_permitted(parts, &config.host_whitelist) {
        return Err(plain_text(
            StatusCode::MISDIRECTED_REQUEST,
            "\nHoldfast does not answer to this Host header on a listener without TLS (DNS rebinding).\n\
             Use TLS, or name the host in --host-whitelist.\n",
        ));
    }
    if parts.method == Method::OPTIONS {
        return Err(Response::new(Bytes::new()));
    }
    Ok(())
}

/// Adds the headers that tell browsers which origins may read the response (`--cors`).
pub(crate) fn with_cors<B>(
    mut response: Response<B>,
    parts: &Parts,
    cors: &Allowed,
) -> Response<B> {
    let Some(origin) = allowed_origin(cors, parts.headers.get(ORIGIN)) else {
        return response;
    };
    let headers = response.headers_mut();
    if *cors != Allowed::Any {
        headers.insert(VARY, HeaderValue::from_static("Origin"));
    }
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    for (name, value) in [
        (
            ACCESS_CONTROL_ALLOW_METHODS,
            "POST, GET, OPTIONS, PUT, DELETE",
        ),
        (
            ACCESS_CONTROL_ALLOW_HEADERS,
            "accept, content-type, authorization",
        ),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}

/// An HTTP endpoint.
enum Page {
    Version,
    Health,
    /// All checks of an endpoint, or a single one.
    Checks(&'static Endpoint, Option<Check>),
    Metrics,
    Variables,
}

/// `/livez` or `/readyz`.
struct Endpoint {
    name: &'static str,
    checks: &'static [Check],
}

const LIVEZ: Endpoint = Endpoint {
    name: "livez",
    checks: &[Check::SerializableRead],
};

const READYZ: Endpoint = Endpoint {
    name: "readyz",
    checks: &[
        Check::DataCorruption,
        Check::SerializableRead,
        Check::LinearizableRead,
        Check::NonLearner,
        Check::MemberHealth,
    ],
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    DataCorruption,
    SerializableRead,
    LinearizableRead,
    NonLearner,
    /// Not in etcd, so it is listed only if it fails.
    MemberHealth,
}

impl Check {
    fn name(self) -> &'static str {
        match self {
            Self::DataCorruption => "data_corruption",
            Self::SerializableRead => "serializable_read",
            Self::LinearizableRead => "linearizable_read",
            Self::NonLearner => "non_learner",
            Self::MemberHealth => "member_health",
        }
    }

    async fn run(self, probe: &dyn Probe) -> Result<(), String> {
        match self {
            Self::DataCorruption if probe.alarms().contains(&AlarmKind::Corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            Self::NonLearner if probe.is_learner() => {
                Err("rpc not supported for learner".to_owned())
            }
            Self::DataCorruption | Self::NonLearner => Ok(()),
            Self::MemberHealth => match probe.verdict() {
                Verdict::Healthy => Ok(()),
                sick => Err(format!("this member is {sick}")),
            },
            Self::SerializableRead => probe.serializable_read(),
            Self::LinearizableRead => linearizable_read(probe).await,
        }
    }
}

impl Page {
    fn find(path: &str) -> Option<Page> {
        Some(match path {
            "/version" => Page::Version,
            "/health" => Page::Health,
            "/metrics" => Page::Metrics,
            "/debug/vars" => Page::Variables,
            _ => {
                let (endpoint, check) = match path.strip_prefix('/')?.split_once('/') {
                    Some((endpoint, check)) => (endpoint, Some(check)),
                    None => (&path[1..], None),
                };
                let endpoint = [&LIVEZ, &READYZ]
                    .into_iter()
                    .find(|known| known.name == endpoint)?;
                let check = match check {
                    Some(name) => {
                        let found = endpoint.checks.iter().find(|check| check.name() == name);
                        Some(*found?)
                    }
                    None => None,
                };
                Page::Checks(endpoint, check)
            }
        })
    }
}

/// Responds to a request that [`admit`] has accepted.
pub(crate) async fn respond(probe: &dyn Probe, parts: &Parts) -> Response<Bytes> {
    let Some(page) = Page::find(parts.uri.path()) else {
        return plain_text(StatusCode::NOT_FOUND, "404 page not found");
    };
    let permitted = match page {
        // As in etcd, only this endpoint allows HEAD.
        Page::Metrics => [Method::GET, Method::HEAD].contains(&parts.method),
        _ => parts.method == Method::GET,
    };
    if !permitted {
        let mut response = plain_text(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
        let headers = response.headers_mut();
        headers.insert(ALLOW, HeaderValue::from_static("GET"));
        return response;
    }
    let query = Query(parts.uri.query().unwrap_or_default());
    match page {
        Page::Version => version(&probe.versions()),
        Page::Health => health(probe, query).await,
        Page::Checks(endpoint, single_check) => checks(probe, endpoint, single_check, query).await,
        Page::Metrics => with_content_type(
            "text/plain; version=0.0.4; charset=utf-8",
            probe.metrics_text(),
        ),
        Page::Variables => with_content_type("application/json; charset=utf-8", variables(probe)),
    }
}

fn version(versions: &Versions) -> Response<Bytes> {
    // Formatted by hand to keep etcd's order of fields. Parsers of etcd's response ignore our
    // additional field at the end.
    let body = format!(
        r#"{{"etcdserver":{},"etcdcluster":{},"storage":{},"holdfast":{{"version":{},"profile":{}}}}}"#,
        json!(versions.server),
        json!(versions.cluster.as_deref().unwrap_or("not_decided")),
        json!(versions.storage.as_deref().unwrap_or("unknown")),
        json!(versions.holdfast),
        json!(versions.profile),
    );
    with_content_type("application/json", body)
}

async fn health(probe: &dyn Probe, query: Query<'_>) -> Response<Bytes> {
    let reason = unhealthy_reason(probe, query).await;
    if let Some(metrics) = probe.metrics() {
        metrics.health_checks.count_health(reason.is_none());
    }
    // Requests that exclude alarms have a separate state, since their results differ.
    let check_name = match query.0.is_empty() {
        true => "health",
        false => "health with a query",
    };
    let should_log = probe.should_log(check_name, reason.as_deref());
    let body = |health, reason| format!(r#"{{"health":"{health}","reason":{}}}"#, json!(reason));
    match reason {
        None => with_content_type("text/plain; charset=utf-8", body("true", "")),
        Some(reason) => {
            if should_log {
                tracing::warn!(%reason, "serving /health false");
            }
            plain_text(StatusCode::SERVICE_UNAVAILABLE, &body("false", &reason))
        }
    }
}

/// The reason why this member is unhealthy, if any.
async fn unhealthy_reason(probe: &dyn Probe, query: Query<'_>) -> Option<String> {
    let alarm = probe
        .alarms()
        .into_iter()
        .map(alarm_name)
        .find(|alarm| !query.values("exclude").any(|excluded| excluded == *alarm));
    if let Some(alarm) = alarm {
        return Some(format!("ALARM {alarm}"));
    }
    let serializable = query.values("serializable").next() == Some("true");
    let read = if serializable {
        probe.serializable_read()
    } else if !probe.has_leader() {
        return Some("RAFT NO LEADER".to_owned());
    } else {
        linearizable_read(probe).await
    };
    read.err().map(|error| format!("RANGE ERROR:{error}"))
}

fn alarm_name(kind: AlarmKind) -> &'static str {
    match kind {
        AlarmKind::NoSpace => "NOSPACE",
        AlarmKind::Corrupt => "CORRUPT",
    }
}

async fn linearizable_read(probe: &dyn Probe) -> Result<(), String> {
    tokio::time::timeout(READ_TIMEOUT, probe.linearizable_read())
        .await
        .unwrap_or_else(|_| Err("etcdserver: request timed out".to_owned()))
}

async fn checks(
    probe: &dyn Probe,
    endpoint: &Endpoint,
    single_check: Option<Check>,
    query: Query<'_>,
) -> Response<Bytes> {
    let chosen = match &single_check {
        Some(check) => std::slice::from_ref(check),
        None => endpoint.checks,
    };
    let mut lines = String::new();
    let mut all_passed = true;
    for check in chosen {
        let name = check.name();
        if single_check.is_none() && query.values("exclude").any(|excluded| excluded == name) {
            continue;
        }
        let result = check.run(probe).await;
        if let Some(metrics) = probe.metrics() {
            metrics
                .health_checks
                .record_check(endpoint.name, name, result.is_ok());
        }
        let should_log = probe.should_log(name, result.as_ref().err().map(String::as_str));
        // Writing to a String cannot fail.
        let _ = match &result {
            Ok(()) if *check == Check::MemberHealth => Ok(()),
            Ok(()) => writeln!(lines, "[+]{name} ok"),
            Err(error) => {
                if should_log {
                    tracing::warn!(endpoint = endpoint.name, check = name, %error, "health check failed");
                }
                all_passed = false;
                writeln!(lines, "[-]{name} failed: {error}")
            }
        };
    }
    if !all_passed {
        return plain_text(StatusCode::SERVICE_UNAVAILABLE, &lines);
    }
    if !query.has("verbose") {
        lines.clear();
    }
    lines.push_str("ok");
    plain_text(StatusCode::OK, &lines)
}

/// Flags whose value is a secret.
const SECRET_FLAGS: [&str; 3] = ["discovery-password", "discovery-token", "discovery-user"];

/// Replaces the values of secret flags in a command line (CVE-2021-28235).
fn without_secrets(arguments: impl Iterator<Item = String>) -> Vec<String> {
    const HIDDEN: &str = "***";
    // Whether the previous argument was a secret flag without `=`, so that this one is its value.
    let mut is_secret = false;
    arguments
        .map(|argument| {
            if std::mem::take(&mut is_secret) {
                return HIDDEN.to_owned();
            }
            let flag = argument.trim_start_matches('-');
            let (name, value) = match flag.split_once('=') {
                Some((name, _)) => (name, true),
                None => (flag, false),
            };
            if flag.len() == argument.len() || !SECRET_FLAGS.contains(&name) {
                return argument;
            }
            is_secret = !value;
            match value {
                true => format!("--{name}={HIDDEN}"),
                false => argument,
            }
        })
        .collect()
}

fn variables(probe: &dyn Probe) -> String {
    let raft = probe.raft();
    let state = match (raft.leader == raft.member, probe.is_learner()) {
        (true, _) => "StateLeader",
        (false, true) => "StateLearner",
        (false, false) => "StateFollower",
    };
    let values = json!({
        "cmdline": without_secrets(
            std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()),
        ),
        "file_descriptor_limit": fd_limit(),
        "raft.status": {
            "id": format!("{:x}", raft.member),
            "term": raft.term,
            "commit": raft.committed,
            "applied": raft.applied,
            "lead": format!("{:x}", raft.leader),
            "raftState": state,
        },
    });
    format!("{values:#}\n")
}

/// The query string. Values are only compared with plain words, so they are not percent-decoded.
#[derive(Clone, Copy)]
struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    fn pairs(self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.0
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    fn values(self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs()
            .filter(move |(key, _)| *key == name)
            .map(|(_, value)| value)
    }

    fn has(self, name: &str) -> bool {
        self.pairs().any(|(key, _)| key == name)
    }
}

fn with_content_type(kind: &'static str, body: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Plain text like that of Go's `http.Error`: with a trailing newline, and without content type
/// sniffing.
pub(crate) fn plain_text(status: StatusCode, text: &str) -> Response<Bytes> {
    let mut response = with_content_type("text/plain; charset=utf-8", format!("{text}\n"));
    *response.status_mut() = status;
    let nosniff: (HeaderName, _) = (X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response.headers_mut().insert(nosniff.0, nosniff.1);
    response
}

#[cfg(test)]
mod tests;
