//! Searches the audit records of all members. The member that receives the request collects the
//! records from its peers.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_client::ErrorKind;
use holdfast_proto::admin::{AuditGap, TenantAuditRequest};
use holdfast_proto::rpc::{Effect, Kind, Rpc, Streaming};
use parking_lot::Mutex;
use serde::{Deserialize, de::IgnoredAny};
use tonic::{Code, Status};

use crate::console::{
    App,
    cluster::{Problem, call},
    format,
    names::{self, MAX_LINK_KEY_BYTES},
    sources::SourceAddresses,
    span::KeySpan,
};

/// A member reads all its audit files for a search, about half a million lines per second.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum warnings about missing records. This is enough for one warning per member.
const MAX_GAPS: usize = 32;
/// Bounds the `begin` records that wait for their `end` records.
const MAX_PENDING_BYTES: usize = 16 << 20;
/// Longer lines are not from Holdfast, whose records have at most 56 KiB.
const MAX_RECORD_BYTES: usize = 64 << 10;
/// The overview shows `ACTIVITY_ROWS` records of the last `ACTIVITY_SECONDS`, and caches them for
/// `ACTIVITY_MAX_AGE`.
const ACTIVITY_ROWS: usize = 5;
const ACTIVITY_SECONDS: f64 = 900.0;
const ACTIVITY_MAX_AGE: Duration = Duration::from_secs(15);

/// Monitors, and the console itself, ask for these every few seconds.
const STATUS_RPCS: [Rpc; 4] = [Rpc::Status, Rpc::MemberList, Rpc::Top, Rpc::Health];

/// A name or a key in a record.
#[derive(Clone, Deserialize)]
#[serde(untagged)]
pub(crate) enum RecordText {
    Plain(String),
    Encoded { b64: String },
}

impl RecordText {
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
    pub(crate) principal: Option<RecordText>,
    platform_user: Option<RecordText>,
    pub(crate) source: Option<String>,
    pub(crate) rpc: String,
    id: String,
    stage: String,
    keys: Vec<Vec<Option<RecordText>>>,
    /// Records of format level 2 may have hashes in place of `keys`.
    keys_hashed: Option<IgnoredAny>,
    keys_truncated: bool,
    writes: Option<u64>,
    pub(crate) object: Option<String>,
    pub(crate) outcome: String,
    pub(crate) class: String,
    pub(crate) revision: Option<i64>,
    pub(crate) duration_us: u64,
    pub(crate) count: Option<u64>,
}

impl Record {
    pub(crate) fn spans(&self) -> impl Iterator<Item = KeySpan> {
        self.keys.iter().filter_map(|range| match &range[..] {
            [Some(key)] => Some(KeySpan::key(&key.bytes())),
            [Some(start), end] => Some(KeySpan {
                start: start.bytes(),
                end: end.as_ref().map(RecordText::bytes),
            }),
            _ => None,
        })
    }

    /// Whether the record names this key. Records have only the beginning of a long key.
    pub(crate) fn names_key(&self, key: &[u8]) -> bool {
        let start = &key[..key.len().min(MAX_LINK_KEY_BYTES)];
        self.spans().any(|s| s.contains(key) || s.contains(start))
    }

    /// Whether the call may have changed keys that the record omits.
    pub(crate) fn omits_keys(&self) -> bool {
        // A put has only one key, and a record with `writes` has all that the rules permit.
        let is_truncated = self.keys_truncated && self.writes.is_none() && !self.is_put();
        (is_truncated || self.keys_hashed.is_some()) && self.is_write() && self.class != "denied"
    }

    /// Whether the call can have stored the value that `key` has had since `revision`.
    pub(crate) fn may_have_stored(&self, key: &[u8], revision: i64) -> bool {
        let can_store = matches!(
            self.rpc.as_str(),
            "KV/Put" | "KV/Txn" | "Lock/Lock" | "Election/Campaign" | "Election/Proclaim"
        );
        let may_name = self.keys.is_empty() || self.keys_truncated || self.names_key(key);
        can_store && may_name && self.class == "ok" && self.revision == Some(revision)
    }

    /// Whether the call is a successful status check, or a successful read of this console as
    /// `user`.
    pub(crate) fn is_routine(&self, user: Option<&str>, sources: &SourceAddresses) -> bool {
        let is_own = || {
            let principal = self.principal.as_ref().map(RecordText::bytes);
            principal.as_deref() == user.map(str::as_bytes)
                && sources.contains(self.source.as_deref().unwrap_or_default(), &self.time)
        };
        let is_routine = |rpc: Rpc| {
            let is_read = rpc.row().effect == Effect::Reads && rpc != Rpc::Authenticate;
            STATUS_RPCS.contains(&rpc) || (is_read && is_own())
        };
        self.class == "ok" && self.known_rpc().is_some_and(is_routine)
    }

    /// `None` for the records of connections and of other members.
    fn known_rpc(&self) -> Option<Rpc> {
        Rpc::from_short_name(self.rpc.as_bytes())
    }

    /// Whether its duration says nothing about the server, because the call waits or streams.
    fn waits(&self) -> bool {
        let row = self.known_rpc().map(Rpc::row);
        row.is_some_and(|row| row.streaming != Streaming::Unary || row.kind == Kind::KeyWait)
    }

    pub(crate) fn is_put(&self) -> bool {
        self.known_rpc() == Some(Rpc::Put)
    }

    /// Whether the call can change keys.
    pub(crate) fn is_write(&self) -> bool {
        let is_write =
            |rpc: Rpc| rpc.row().effect == Effect::ChangesKeys || rpc == Rpc::LeaseRevoke;
        self.known_rpc().is_some_and(is_write)
    }
}

/// Keeps the `limit` newest or slowest records of a search, in bounded memory.
#[derive(Clone)]
pub(crate) struct TopRecords {
    records: Vec<Record>,
    limit: usize,
    is_by_duration: bool,
    pub(crate) match_count: u64,
}

impl TopRecords {
    pub(crate) fn newest(limit: usize) -> Self {
        Self {
            records: Vec::new(),
            limit,
            is_by_duration: false,
            match_count: 0,
        }
    }

    fn slowest(limit: usize) -> Self {
        Self {
            is_by_duration: true,
            ..Self::newest(limit)
        }
    }

    pub(crate) fn add(&mut self, record: Record) {
        self.match_count += 1;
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
    let _turn = app.audit_search_lock.lock().await;
    let mut gaps = BTreeSet::new();
    let search_future = read_records(app, request, found, &mut gaps);
    let outcome = tokio::time::timeout(SEARCH_TIMEOUT, search_future).await;
    let mut gaps = Vec::from_iter(gaps);
    match outcome {
        Ok(outcome) => outcome.map_err(explain_error)?,
        Err(_) => gaps.push("The search ended after 10 seconds, before the newest records.".into()),
    }
    Ok(gaps)
}

fn explain_error(status: Status) -> Problem {
    match status.code() {
        Code::Unimplemented => "Only Holdfast keeps an audit log; this server has none.".into(),
        Code::FailedPrecondition if ErrorKind::of(&status) == ErrorKind::NoAuditFiles => {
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
    // A call can have a `begin` and an `end` record. A `begin` waits until its `end` replaces it.
    let mut stream = call!(app.cluster, tenants.tenant_audit, request).await?;
    let (mut pending_calls, mut begun_bytes) = (BTreeMap::new(), 0);
    while let Some(page) = stream.message().await? {
        for member in page.unanswered.iter().take(MAX_GAPS - gaps.len()) {
            let name = match member.name.is_empty() {
                true => format!("{:x}", member.member_id),
                false => names::shown(&member.name),
            };
            let reason = names::message(&member.reason);
            gaps.insert(format!("Records of {name} are missing: {reason}."));
        }
        let newest_first = page.coverage.iter().flat_map(|it| it.gaps.iter().rev());
        gaps.extend(newest_first.take(MAX_GAPS - gaps.len()).map(gap_text));
        for line in page.records.iter().filter(|l| l.len() <= MAX_RECORD_BYTES) {
            let Ok(record) = serde_json::from_str::<Record>(line) else {
                continue;
            };
            let call = (record.time.clone(), record.id.clone());
            begun_bytes -= pending_calls.remove(&call).map_or(0, |(_, bytes)| bytes);
            if record.stage == "end" {
                found(record);
            } else if begun_bytes < MAX_PENDING_BYTES {
                begun_bytes += line.len();
                pending_calls.insert(call, (record, line.len()));
            }
        }
        // A quick server must not keep the other pages, and the timeout, from running.
        tokio::task::yield_now().await;
    }
    // After a crash, a change may have only its `begin` record.
    for (record, _) in pending_calls.into_values() {
        found(Record {
            outcome: "Not recorded".to_owned(),
            ..record
        });
    }
    Ok(())
}

fn gap_text(gap: &AuditGap) -> String {
    let part = |word, text: &str| match text {
        "" => String::new(),
        text => format!(" {word} {}", names::shown(text)),
    };
    let (member, from, to) = (
        part("of", &gap.member),
        part("from", &gap.from),
        part("until", &gap.to),
    );
    format!(
        "Records{member} may be missing{from}{to}: {}.",
        names::message(&gap.reason)
    )
}

/// The recently denied requests and the slowest requests, for the overview.
#[derive(Clone)]
pub(crate) struct Activity {
    pub(crate) denied: TopRecords,
    pub(crate) slowest: TopRecords,
    pub(crate) gaps: Vec<String>,
}

/// The latest [`Activity`].
#[derive(Default)]
pub(crate) struct ActivityCache(Mutex<Option<(Instant, Activity)>>);

pub(crate) async fn activity(app: &App) -> Result<Activity, Problem> {
    let cached = app.activity.0.lock().clone();
    if let Some((_, activity)) = cached.filter(|(at, _)| at.elapsed() < ACTIVITY_MAX_AGE) {
        return Ok(activity);
    }
    let (mut denied, mut slowest) = (
        TopRecords::newest(ACTIVITY_ROWS),
        TopRecords::slowest(ACTIVITY_ROWS),
    );
    let request = TenantAuditRequest {
        since: since(ACTIVITY_SECONDS),
        ..Default::default()
    };
    let gaps = search(app, request, |record| {
        if record.class == "denied" {
            denied.add(record);
        } else if !record.waits() {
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

/// The user of a record, as text for a page.
pub(crate) fn user_of(record: &Record) -> String {
    if let Some(name) = &record.platform_user {
        return format!("(platform: {})", names::shown(name.bytes()));
    }
    let name = record.principal.as_ref();
    name.map_or("(no user)".to_owned(), |name| names::shown(name.bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_with_hashed_keys_may_have_changed_any_key() {
        let line = r#"{"rpc":"KV/Put","keys_hashed":[["11"]],"writes":1,"class":"ok"}"#;
        assert!(serde_json::from_str::<Record>(line).unwrap().omits_keys());
    }

    #[test]
    fn only_successful_reads_of_the_own_user_and_connection_are_routine() {
        let sources = SourceAddresses::default();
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
