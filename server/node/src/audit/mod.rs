//! Collects the data of audit records.

mod client;
mod event;
mod ids;
mod peer;
mod settings;

pub use client::client_refused;
pub use peer::PeerAudit;
pub use settings::{config, short_name};

use holdfast_proto::Rpc;
use ids::next_id;

use holdfast_audit::{KeySpan, Keys, OutcomeClass, Plan, Record, ShownKeys};
use holdfast_auth::{KeyRange, Policy, RequiredAccess};
use holdfast_login::Identified;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

/// The audit record of one call; `None` if no rule logs the call.
pub struct Entry(pub Option<Audited>);

/// The data of a record that will be written.
pub struct Audited {
    /// What the rules require.
    pub plan: Plan,
    time: SystemTime,
    id: u64,
    /// What is known about the request.
    pub facts: Mutex<Facts>,
    /// Whether a begin record was written.
    pub begun: AtomicBool,
    is_administration: AtomicBool,
}

/// What a record says about its request.
pub struct Facts {
    /// Keys that the request affects without needing permission for them.
    concerned: Vec<KeyRange>,
    keys: Keys,
    object: Option<String>,
    request_bytes: u64,
    /// The revision at which the request was executed.
    pub revision: Option<i64>,
}

/// Maximum length of an object name in a record.
const OBJECT_BYTES_MAX: usize = 256;

impl Entry {
    /// Starts the record of a call now. The plan says whether there is one.
    pub fn new(plan: Plan) -> Entry {
        if plan.is_silent() {
            return Entry(None);
        }
        Entry(Some(Audited {
            plan,
            time: SystemTime::now(),
            id: next_id(),
            facts: Mutex::new(Facts {
                concerned: Vec::new(),
                keys: Keys::none(),
                object: None,
                request_bytes: 0,
                revision: None,
            }),
            begun: AtomicBool::new(false),
            is_administration: AtomicBool::new(false),
        }))
    }

    /// Sets the size of the request message.
    pub fn request_bytes(&self, length: impl FnOnce() -> usize) {
        if let Some(audited) = &self.0 {
            audited.facts.lock().request_bytes = length() as u64;
        }
    }

    /// Sets the keys that the request affects without needing permission for them. Call it before
    /// [`Entry::required_access`].
    pub fn concerns<I: IntoIterator<Item = KeyRange>>(&self, keys: impl FnOnce() -> I) {
        if let Some(audited) = &self.0
            && audited.plan.wants_keys()
        {
            audited.facts.lock().concerned = keys().into_iter().collect();
        }
    }

    /// Sets the keys that the request needs permission for.
    pub fn required_access(&self, request: &impl RequiredAccess) {
        if let Some(audited) = &self.0
            && audited.plan.wants_keys()
        {
            let mut facts = audited.facts.lock();
            let mut ranges = std::mem::take(&mut facts.concerned);
            request.required_access(&mut |_, keys| {
                if ranges.last() != Some(keys) {
                    ranges.push(keys.clone());
                }
            });
            facts.keys = audited.plan.keys(ranges.iter().map(span));
        }
    }

    /// Sets the object that the request names, for example a user or a role.
    pub fn object(&self, name: &str) {
        self.long_object(&name[..name.floor_char_boundary(OBJECT_BYTES_MAX)]);
    }

    /// Like [`Entry::object`], for a text of up to 2 KiB that the server has composed.
    pub fn long_object(&self, text: &str) {
        if let Some(audited) = &self.0 {
            audited.facts.lock().object = (!text.is_empty()).then(|| text.to_owned());
        }
    }

    /// Sets the revision at which the request was executed.
    pub fn revision(&self, revision: i64) {
        if let Some(audited) = &self.0 {
            audited.facts.lock().revision = Some(revision);
        }
    }

    /// Notes that the caller is permitted to make the request. Only then is a call recorded as
    /// administration: anybody can make one fail before.
    pub fn authorized(&self, rpc: Rpc, policy: Option<Policy>) {
        let Some(audited) = &self.0 else { return };
        let is_administration = match rpc {
            Rpc::UserChangePassword | Rpc::UserGrantRole | Rpc::UserRevokeRole => true,
            // A request for the list of alarms has no object, nor has an apply without effect.
            Rpc::Alarm | Rpc::AccessApply => audited.facts.lock().object.is_some(),
            // Monitors poll these, which would use up their user's share.
            Rpc::UserList
            | Rpc::AccessExport
            | Rpc::WhoCan
            | Rpc::RoleList
            | Rpc::TenantList
            | Rpc::TenantGetOwn
            | Rpc::ListTokenKeys
            | Rpc::Hash
            | Rpc::HashKv
            | Rpc::ImportStatus => false,
            // There are as many as the source has writes.
            Rpc::ImportRows | Rpc::ImportStage => false,
            _ => matches!(
                policy,
                Some(Policy::TenantAdmin | Policy::PlatformAdmin | Policy::Duty(_))
            ),
        };
        audited
            .is_administration
            .store(is_administration, Ordering::Relaxed);
    }

    /// Whether a record must be written before the request is executed.
    pub fn is_strict(&self) -> bool {
        self.0.as_ref().is_some_and(|audited| {
            !audited.begun.load(Ordering::Relaxed)
                && audited.plan.is_strict(&audited.facts.lock().keys)
        })
    }
}

impl Audited {
    /// Whether the call is administration by a caller who is permitted to request it.
    pub fn is_administration(&self) -> bool {
        self.is_administration.load(Ordering::Relaxed)
    }

    /// What the record shows of the request's keys, if the call has this outcome.
    pub fn shown_keys(&self, class: OutcomeClass) -> Option<ShownKeys> {
        self.plan.shown_keys(&self.facts.lock().keys, class)
    }

    /// The record with these facts, for the audit log.
    pub fn record<'a>(&self, facts: &'a Facts) -> Record<'a> {
        Record {
            time: self.time,
            id: self.id,
            keys: &facts.keys,
            object: facts.object.as_deref(),
            request_bytes: facts.request_bytes,
        }
    }
}

fn span(keys: &KeyRange) -> KeySpan<'_> {
    match keys {
        KeyRange::Point(key) => KeySpan::Point(key),
        KeyRange::Span { start, end } => KeySpan::Span(start, end),
        KeyRange::From(start) => KeySpan::From(start),
        KeyRange::All => KeySpan::From(b""),
    }
}

/// Cached audit plans of a connection.
#[derive(Default)]
pub struct Plans {
    /// The generation of the rules that the plans are from.
    pub generation: u64,
    /// The caller that the plans are for.
    pub who: Option<Arc<Identified>>,
    /// The plans by RPC.
    pub known: Vec<(Rpc, Plan)>,
}
