//! Evaluates the audit rules once per caller and RPC.
//!
//! Matching all rules and formatting the caller's fields for each request would be slow. A [`Plan`]
//! keeps the formatted fields and the few rules that can still match. For a request, only its keys
//! and its outcome remain to be checked.

use std::{
    fmt,
    hash::{BuildHasher, RandomState},
    sync::{Arc, LazyLock},
};

use crate::ranges::KeyRequirements;
use crate::record::{OutcomeClass, Subject};
use crate::rules::{CandidateRule, Rules};
use crate::shares::Account;
use crate::{Delivery, KeySpan, Keys, Level, text};

/// Maximum bytes of a principal in a record. Certificates and external tokens can have longer ones.
const MAX_PRINCIPAL_BYTES: usize = 1_024;
/// RFC 5280 permits 40 digits, but the CA of a tenant can issue any serial number.
const MAX_SERIAL_DIGITS: usize = 128;

/// A hasher with a random seed, so that clients cannot construct collisions.
pub(crate) static RANDOM_HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// What to record of one caller's requests for one RPC. It can be cached until
/// [`crate::Auditor::generation`] changes.
#[derive(Clone)]
pub struct Plan {
    /// None if nothing is recorded.
    details: Option<Arc<PlanDetails>>,
}

struct PlanDetails {
    /// Fields that are the same in all these records, already rendered.
    fixed_fields: Box<[u8]>,
    /// The hash of `fixed_fields`, for recognising repeated records.
    fixed_hash: u64,
    /// The account that is charged for the caller's protected records.
    account: Account,
    /// The rules that match the caller and the RPC, in order.
    candidates: Box<[CandidateRule]>,
    key_requirements: KeyRequirements,
}

impl Plan {
    /// A plan that records nothing.
    pub(crate) fn silent() -> Self {
        Self { details: None }
    }

    /// `fixed_fields` are the fields that every record of this node contains.
    pub(crate) fn new(
        rules: &Rules,
        fixed_fields: &[u8],
        subject: &Subject<'_>,
        rpc: &str,
    ) -> Self {
        let (candidates, key_requirements) = rules.candidates(subject, rpc);
        if candidates.is_empty() {
            return Self::silent();
        }
        let fixed_fields = render_fixed_fields(fixed_fields, subject, rpc);
        let details = PlanDetails {
            fixed_hash: RANDOM_HASHER.hash_one(&fixed_fields),
            fixed_fields,
            account: Account::of(subject),
            candidates: candidates.into(),
            key_requirements,
        };
        Self {
            details: Some(Arc::new(details)),
        }
    }

    /// Whether no request under this plan is ever recorded.
    pub fn is_silent(&self) -> bool {
        self.details.is_none()
    }

    /// Whether records need keys. If not, use [`Keys::none`] instead of [`Plan::keys`].
    pub fn wants_keys(&self) -> bool {
        let details = self.details.as_ref();
        details.is_some_and(|details| details.key_requirements.needs_keys())
    }

    /// Renders a request's keys as the rules require. The result is bounded and does not borrow
    /// from the request.
    pub fn keys<'k>(&self, ranges: impl IntoIterator<Item = KeySpan<'k>>) -> Keys {
        self.keys_with_writes([], ranges)
    }

    /// Like [`Plan::keys`], for a request that may write. The record lists `writes` first.
    pub fn keys_with_writes<'k>(
        &self,
        writes: impl IntoIterator<Item = KeySpan<'k>> + Clone,
        reads: impl IntoIterator<Item = KeySpan<'k>>,
    ) -> Keys {
        match &self.details {
            Some(details) if details.key_requirements.needs_keys() => {
                Keys::render(&details.key_requirements, writes, reads)
            }
            _ => Keys::none(),
        }
    }

    /// Whether a sink must write a record before the request is carried out. See
    /// [`crate::Writer::begin`].
    pub fn is_strict(&self, keys: &Keys) -> bool {
        self.strict_begin_level(keys).is_some()
    }

    /// What the record of a request with this outcome shows of its keys, as a JSON list.
    pub fn shown_keys(&self, keys: &Keys, class: OutcomeClass) -> Option<String> {
        keys.shown(self.end_level_and_delivery(keys, class)?.0)
    }

    pub(crate) fn fixed_fields(&self) -> &[u8] {
        self.details
            .as_ref()
            .map_or(&[], |details| &details.fixed_fields)
    }

    pub(crate) fn fixed_hash(&self) -> u64 {
        self.details
            .as_ref()
            .map_or(0, |details| details.fixed_hash)
    }

    pub(crate) fn account(&self) -> Account {
        self.details
            .as_ref()
            .map_or(Account::default(), |details| details.account)
    }

    /// Level of the begin record, if one is required. Skips rules with an outcome, since they
    /// cannot be strict.
    pub(crate) fn strict_begin_level(&self, keys: &Keys) -> Option<Level> {
        let (level, delivery) = self.decide(keys, None)?;
        (delivery == Delivery::Strict).then_some(level)
    }

    /// Level of the begin record of a change of access, unless the rule for its success wants no
    /// record or only best effort.
    pub(crate) fn change_begin_level(&self, keys: &Keys) -> Option<Level> {
        self.strict_begin_level(keys).or_else(|| {
            let (level, delivery) = self.end_level_and_delivery(keys, OutcomeClass::Ok)?;
            (delivery != Delivery::BestEffort).then_some(level)
        })
    }

    /// Level and delivery of the end record, if one is required.
    pub(crate) fn end_level_and_delivery(
        &self,
        keys: &Keys,
        class: OutcomeClass,
    ) -> Option<(Level, Delivery)> {
        self.decide(keys, Some(class))
    }

    /// Returns level and delivery for a request, or `None` if it is not recorded. `class` is `None`
    /// while the outcome is unknown.
    ///
    /// The first matching rule decides. But if the request may write outside that rule's key
    /// prefix, later rules can add keys and strict delivery. Otherwise a client could hide all
    /// writes of a transaction by adding one compare of a key whose rule has the level `none`.
    fn decide(&self, keys: &Keys, class: Option<OutcomeClass>) -> Option<(Level, Delivery)> {
        let candidates = self.details.as_ref()?.candidates.iter();
        let matching = candidates.filter(|rule| {
            (rule.outcome.is_none() || rule.outcome == class) && rule.matches_keys(keys)
        });
        let (mut level, mut delivery) = (Level::None, Delivery::BestEffort);
        for rule in matching {
            level = level.max(rule.level);
            delivery = delivery.max(rule.delivery);
            if !rule.prefix.is_some_and(|bit| keys.writes_outside(bit)) {
                break;
            }
        }
        (level != Level::None).then_some((level, delivery))
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan")
            .field("is_silent", &self.is_silent())
            .finish_non_exhaustive()
    }
}

fn render_fixed_fields(fixed_fields: &[u8], subject: &Subject<'_>, rpc: &str) -> Box<[u8]> {
    let mut out = fixed_fields.to_vec();
    out.extend_from_slice(br#","tenant":"#);
    text::name(&mut out, subject.tenant.as_bytes());
    if let Some(id) = subject.tenant_id {
        out.extend_from_slice(format!(r#","tenant_id":{id}"#).as_bytes());
    }
    if let Some(uid) = subject.tenant_uid {
        out.extend_from_slice(format!(r#","tenant_uid":"{uid:032x}""#).as_bytes());
    }
    out.extend_from_slice(br#","principal":"#);
    match subject.principal {
        Some(principal) if principal.len() > MAX_PRINCIPAL_BYTES => {
            let kept = &principal[..principal.floor_char_boundary(MAX_PRINCIPAL_BYTES)];
            text::name(&mut out, format!("{kept}…").as_bytes());
        }
        Some(principal) => text::name(&mut out, principal.as_bytes()),
        None => out.extend_from_slice(b"null"),
    }
    out.extend_from_slice(br#","auth":""#);
    out.extend_from_slice(subject.auth.name().as_bytes());
    out.push(b'"');
    if let Some(serial) = subject.certificate {
        out.extend_from_slice(br#","certificate":"#);
        text::message(&mut out, serial, MAX_SERIAL_DIGITS);
    }
    out.extend_from_slice(br#","source":"#);
    match subject.source {
        Some(source) => {
            out.extend_from_slice(format!("\"{source}\"").as_bytes());
        }
        None => out.extend_from_slice(b"null"),
    }
    out.extend_from_slice(br#","rpc":"#);
    text::name(&mut out, rpc.as_bytes());
    out.into()
}
