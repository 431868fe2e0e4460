//! Searches the audit records of all members. The member that is asked collects them.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::admin::TenantAuditRequest;
use parking_lot::Mutex;
use serde::Deserialize;
use tonic::{Code, Status};

use crate::{
    App,
    cluster::{Problem, read},
    format,
    names::{self, MAX_LINK_KEY_BYTES},
    sources::Sources,
    span::Span,
};

/// A member reads all its audit files for a search, about half a million lines per second.
const SEARCH_TIME: Duration = Duration::from_secs(10);
/// More warnings than a cluster has members.
const MAX_GAPS: usize = 32;
/// Longer lines are not from Holdfast, whose records have at most 56 KiB.
const MAX_RECORD_BYTES: usize = 64 << 10;
/// The overview shows this many records of this period, and reuses them for some time.
const ACTIVITY_ROWS: usize = 5;
const ACTIVITY_SECONDS: f64 = 900.0;
const ACTIVITY_MAX_AGE: Duration = Duration::from_secs(15);

/// Calls whose duration says nothing about the server, because they wait or stream.
const WAITING_RPCS: [&str; 9] = [
    "Watch/Watch",
    "Lease/LeaseKeepAlive",
    "Lock/Lock",
    "Election/Campaign",
    "Election/Observe",
    "Health/Watch",
    "Maintenance/Snapshot",
    "Tenants/TenantAudit",
    "Import/ImportFollow",
];

/// Monitors, and the console itself, ask for these every few seconds.
const STATUS_RPCS: [&str; 4] = [
    "Maintenance/Status",
    "Cluster/MemberList",
    "Admin/Top",
    "Admin/Health",
];

/// The console's other calls that cannot change anything.
const READING_RPCS: [&str; 14] = [
    "Access/AccessExport",
    "Access/CanI",
    "Access/WhoAmI",
    "Access/WhoCan",
    "Admin/GetUserLimits",
    "Auth/RoleGet",
    "Auth/UserGet",
    "KV/Range",
    "Lease/LeaseLeases",
    "Lease/LeaseTimeToLive",
    "Tenants/TenantAudit",
    "Tenants/TenantGetOwn",
    "Tenants/TenantList",
    "Watch/Watch",
];

/// A name or a key in a record.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum Text {
    Plain(String),
    Encoded { b64: String },
}

impl Text {
    pub(crate) fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Plain(text) => text.clone().into_bytes(),
            Self::Encoded { b64 } => STANDARD.decode(b64).unwrap_or_default(),
        }
    }
}

/// The fields of a record that pages show. `docs/reference/audit-records.md` describes them.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    pub(crate) time: String,
    pub(crate) principal: Option<Text>,
    pub(crate) source: Option<String>,
    pub(crate) rpc: String,
    stage: String,
    keys: Vec<Vec<Option<Text>>>,
    keys_truncated: bool,
    pub(crate) object: Option<String>,
    pub(crate) outcome: String,
    pub(crate) class: String,
    pub(crate) revision: Option<i64>,
    pub(crate) duration_us: u64,
    pub(crate) count: Option<u64>,
}

impl Record {
    pub(crate) fn spans(&self) -> impl Iterator<Item = Span> {
        self.keys.iter().filter_map(|range| match &range[..] {
            [Some(key)] => Some(Span::key(&key.bytes())),
            [Some(start), end] => Some(Span {
                start: start.bytes(),
                end: end.as_ref().map(Text::bytes),
            }),
            _ => None,
        })
    }

    /// Whether it names this key. Records have only the beginning of a long key.
    pub(crate) fn names(&self, key: &[u8]) -> bool {
        let start = &key[..key.len().min(MAX_LINK_KEY_BYTES)];
        self.spans().any(|s| s.contains(key) || s.contains(start))
    }

    /// Whether the call may have changed keys that the record omits. A put has only one key.
    pub(crate) fn omits_keys(&self) -> bool {
        self.keys_truncated && self.is_write() && !self.is_put() && self.class != "denied"
    }

    /// Whether the call can have stored the value that `key` has had since `revision`.
    pub(crate) fn may_have_stored(&self, key: &[u8], revision: i64) -> bool {
        let can_store = matches!(
            self.rpc.as_str(),
            "KV/Put" | "KV/Txn" | "Lock/Lock" | "Election/Campaign" | "Election/Proclaim"
        );
        let may_name = self.keys.is_empty() || self.keys_truncated || self.names(key);
        can_store && may_name && self.class == "ok" && self.revision == Some(revision)
    }

    /// Whether it is a successful status check, or a successful read of this console as `user`.
    pub(crate) fn is_routine(&self, user: Option<&str>, sources: &Sources) -> bool {
        let rpc = self.rpc.as_str();
        let is_own = || {
            let principal = self.principal.as_ref().map(Text::bytes);
            principal.as_deref() == user.map(str::as_bytes)
                && sources.contains(self.source.as_deref().unwrap_or_default(), &self.time)
        };
        self.class == "ok"
            && (STATUS_RPCS.contains(&rpc) || READING_RPCS.contains(&rpc) && is_own())
    }

    pub(crate) fn is_put(&self) -> bool {
        self.rpc == "KV/Put"
    }

    /// Whether the call can change keys.
    pub(crate) fn is_write(&self) -> bool {
        let rpc = self.rpc.as_str();
        matches!(
            rpc,
            "KV/Put" | "KV/DeleteRange" | "KV/Txn" | "Lease/LeaseRevoke"
        ) || matches!(rpc, "Lock/Lock" | "Lock/Unlock" | "Election/Campaign")
            || matches!(rpc, "Election/Proclaim" | "Election/Resign")
    }
}

/// Keeps the records with the highest rank, in bounded memory.
#[derive(Clone)]
pub(crate) struct Best {
    records: Vec<Record>,
    limit: usize,
    is_by_duration: bool,
    pub(crate) seen: u64,
}

impl Best {
    pub(crate) fn newest(limit: usize) -> Self {
        Self {
            records: Vec::new(),
            limit,
            is_by_duration: false,
            seen: 0,
        }
    }

    fn slowest(limit: usize) -> Self {
        Self {
            is_by_duration: true,
            ..Self::newest(limit)
        }
    }

    pub(crate) fn add(&mut self, record: Record) {
        self.seen += 1;
        self.records.push(record);
        if self.records.len() >= 2 * self.limit {
            self.sorted();
        }
    }

    /// The records, the highest rank first.
    pub(crate) fn sorted(&mut self) -> &[Record] {
        match self.is_by_duration {
            true => (self.records).sort_by_key(|record| std::cmp::Reverse(record.duration_us)),
            false => self.records.sort_by(|a, b| b.time.cmp(&a.time)),
        }
        self.records.truncate(self.limit);
        &self.records
    }
}

/// The condition for records of the last `seconds`.
pub(crate) fn since(seconds: f64) -> String {
    format::timestamp(format::now() - seconds)
}

/// Calls `found` with each record. Returns sentences about what may be missing.
pub(crate) async fn search(
    app: &App,
    request: TenantAuditRequest,
    found: impl FnMut(Record),
) -> Result<Vec<String>, Problem> {
    let rights = app.rights.get(&app.cluster).await?;
    if !rights.is_auditor() {
        return Err(
            "Only users with the role root or holdfast:auditor may read the audit log.".into(),
        );
    }
    let _turn = app.audit_turn.lock().await;
    let mut gaps = BTreeSet::new();
    let reading = read_records(app, request, found, &mut gaps);
    let outcome = tokio::time::timeout(SEARCH_TIME, reading).await;
    let mut gaps = Vec::from_iter(gaps);
    match outcome {
        Ok(outcome) => outcome.map_err(explain)?,
        Err(_) => gaps.push("The search ended after 10 seconds, before the newest records.".into()),
    }
    Ok(gaps)
}

fn explain(status: Status) -> Problem {
    match status.code() {
        Code::Unimplemented => "Only Holdfast keeps an audit log; this server has none.".into(),
        Code::FailedPrecondition if status.message().contains("no audit files") => {
            "The server writes no audit files. Start it with --audit-log file:PATH.".into()
        }
        _ => status.into(),
    }
}

async fn read_records(
    app: &App,
    mut request: TenantAuditRequest,
    mut found: impl FnMut(Record),
    gaps: &mut BTreeSet<String>,
) -> Result<(), Status> {
    request.allow_partial = true;
    let mut stream = read!(app.cluster, tenants.tenant_audit, request).await?;
    while let Some(page) = stream.message().await? {
        for member in page.unanswered.iter().take(MAX_GAPS - gaps.len()) {
            let name = match member.name.is_empty() {
                true => format!("{:x}", member.member_id),
                false => names::shown(&member.name),
            };
            let reason = names::message(&member.reason);
            gaps.insert(format!("Records of {name} are missing: {reason}."));
        }
        let lines = page.records.iter().filter(|l| l.len() <= MAX_RECORD_BYTES);
        let records = lines.filter_map(|line| serde_json::from_str::<Record>(line).ok());
        (records.filter(|record| record.stage == "end")).for_each(&mut found);
        // A quick server must not keep the other pages, and the timeout, from running.
        tokio::task::yield_now().await;
    }
    Ok(())
}

/// What was denied lately, and what was slow.
#[derive(Clone)]
pub(crate) struct Activity {
    pub(crate) denied: Best,
    pub(crate) slowest: Best,
    pub(crate) gaps: Vec<String>,
}

/// The latest [`Activity`].
#[derive(Default)]
pub(crate) struct ActivityCache(Mutex<Option<(Instant, Activity)>>);

pub(crate) async fn activity(app: &App) -> Result<Activity, Problem> {
    let known = app.activity.0.lock().clone();
    if let Some((_, activity)) = known.filter(|(at, _)| at.elapsed() < ACTIVITY_MAX_AGE) {
        return Ok(activity);
    }
    let (mut denied, mut slowest) = (Best::newest(ACTIVITY_ROWS), Best::slowest(ACTIVITY_ROWS));
    let request = TenantAuditRequest {
        since: since(ACTIVITY_SECONDS),
        ..Default::default()
    };
    let gaps = search(app, request, |record| {
        if record.class == "denied" {
            denied.add(record);
        } else if !WAITING_RPCS.contains(&record.rpc.as_str()) {
            slowest.add(record);
        }
    });
    let gaps = gaps.await?;
    let activity = Activity {
        denied,
        slowest,
        gaps,
    };
    *app.activity.0.lock() = Some((Instant::now(), activity.clone()));
    Ok(activity)
}

/// The user of a record, for reading.
pub(crate) fn user_of(record: &Record) -> String {
    let name = record.principal.as_ref();
    name.map_or("(no user)".to_owned(), |name| names::shown(name.bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successful_reads_of_the_own_user_and_connection_are_routine() {
        let sources = Sources::default();
        sources.add("10.0.0.7:4000".parse().unwrap());
        for (field, value, expected) in [
            ("rpc", "KV/Range", true),
            ("source", "[::ffff:10.0.0.7]:4000", true),
            ("source", "10.0.0.7:4001", false),
            ("principal", "eve", false),
            ("time", "2001-01-01T00:00:00Z", false),
            ("class", "denied", false),
            ("rpc", "KV/Txn", false),
            ("rpc", "Auth/UserGrantRole", false),
        ] {
            let mut line = serde_json::json!({
                "time": "2999-01-01T00:00:00Z", "principal": "ada", "source": "10.0.0.7:4000",
                "rpc": "KV/Range", "class": "ok",
            });
            line[field] = value.into();
            let record: Record = serde_json::from_value(line).unwrap();
            let is_routine = record.is_routine(Some("ada"), &sources);
            assert_eq!(is_routine, expected, "{field}: {value}");
        }
    }
}
