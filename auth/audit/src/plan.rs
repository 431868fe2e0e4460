//! Evaluates the audit rules once per caller and RPC.

use std::{fmt, hash::BuildHasher, sync::Arc};

use aws_lc_rs::hmac;
use holdfast_shares::Flow;

use crate::ranges::Wanted;
use crate::record::{OutcomeClass, Subject};
use crate::rules::{Candidate, Rules};
use crate::shares::{self, HASH_KEYS};
use crate::{AuditorConfig, Delivery, KeySpan, Keys, Level, ShownKeys, text};

/// Maximum bytes of a principal in a record. Certificates and external tokens can have longer ones.
const MAX_PRINCIPAL_BYTES: usize = 1_024;

/// What to record of one caller's requests for one RPC. It can be cached while
/// [`crate::Auditor::generation`] equals [`Plan::generation`].
#[derive(Clone)]
pub struct Plan {
    generation: u64,
    /// None if nothing is recorded.
    planned: Option<Arc<Planned>>,
}

struct Planned {
    /// Fields that are the same in all these records, already rendered.
    fixed: Box<[u8]>,
    fixed_hash: u64,
    account: Flow,
    candidates: Box<[Candidate]>,
    wanted: Wanted,
    hash_key: hmac::Key,
}

impl Plan {
    pub(crate) fn silent(generation: u64) -> Self {
        Self {
            generation,
            planned: None,
        }
    }

    /// `fixed` are the fields that every record of this node contains.
    pub(crate) fn new(
        rules: &Rules,
        generation: u64,
        fixed: &[u8],
        config: &AuditorConfig,
        subject: &Subject<'_>,
        rpc: &str,
    ) -> Self {
        let (mut candidates, mut wanted) = rules.candidates(subject, rpc);
        if candidates.is_empty() {
            return Self::silent(generation);
        }
        let hash_key = match &config.hash_key {
            Some(shared) => {
                wanted.hashed |= std::mem::take(&mut wanted.plain);
                for candidate in &mut candidates {
                    candidate.level = candidate.level.min(Level::KeysHashed);
                }
                shared.of_tenant(subject.tenant_id)
            }
            None => config.key.hashing().clone(),
        };
        let fixed = render(fixed, subject, rpc);
        let planned = Planned {
            fixed_hash: HASH_KEYS.hash_one(&fixed),
            fixed,
            account: shares::account(subject),
            candidates: candidates.into(),
            wanted,
            hash_key,
        };
        Self {
            generation,
            planned: Some(Arc::new(planned)),
        }
    }

    /// Whether no request under this plan is ever recorded.
    pub fn is_silent(&self) -> bool {
        self.planned.is_none()
    }

    /// Whether records need keys. If not, use [`Keys::none`] instead of [`Plan::keys`].
    pub fn wants_keys(&self) -> bool {
        let planned = self.planned.as_ref();
        planned.is_some_and(|planned| planned.wanted.is_anything())
    }

    /// Renders a request's keys as the rules require. The result is bounded and does not borrow
    /// from the request.
    pub fn keys<'k>(&self, ranges: impl IntoIterator<Item = KeySpan<'k>>) -> Keys {
        match &self.planned {
            Some(planned) if planned.wanted.is_anything() => {
                Keys::render(&planned.wanted, &planned.hash_key, ranges)
            }
            _ => Keys::none(),
        }
    }

    /// Whether a sink must write a record before the request is carried out. See
    /// [`crate::Writer::begin`].
    pub fn is_strict(&self, keys: &Keys) -> bool {
        self.at_begin(keys).is_some()
    }

    /// What the record of a request with this outcome shows of its keys.
    pub fn shown_keys(&self, keys: &Keys, class: OutcomeClass) -> Option<ShownKeys> {
        keys.shown(self.at_end(keys, class)?.0)
    }

    /// The generation of the rules that the plan was made from.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    pub(crate) fn fixed(&self) -> &[u8] {
        self.planned.as_ref().map_or(&[], |planned| &planned.fixed)
    }

    pub(crate) fn fixed_hash(&self) -> u64 {
        self.planned
            .as_ref()
            .map_or(0, |planned| planned.fixed_hash)
    }

    pub(crate) fn account(&self) -> Flow {
        self.planned
            .as_ref()
            .map_or(Flow::new(0, 0), |planned| planned.account)
    }

    /// Level of the begin record, if one is required. Skips rules with an outcome, since they
    /// cannot be strict.
    pub(crate) fn at_begin(&self, keys: &Keys) -> Option<Level> {
        let candidates = &self.planned.as_ref()?.candidates;
        let deciding = candidates
            .iter()
            .find(|rule| rule.outcome.is_none() && rule.matches_keys(keys))?;
        (deciding.delivery == Delivery::Strict).then_some(deciding.level)
    }

    /// Level and delivery of the end record, if one is required.
    pub(crate) fn at_end(&self, keys: &Keys, class: OutcomeClass) -> Option<(Level, Delivery)> {
        let candidates = &self.planned.as_ref()?.candidates;
        let deciding = candidates.iter().find(|rule| {
            rule.outcome.is_none_or(|expected| expected == class) && rule.matches_keys(keys)
        })?;
        (deciding.level != Level::None).then_some((deciding.level, deciding.delivery))
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan")
            .field("generation", &self.generation)
            .field("is_silent", &self.is_silent())
            .finish_non_exhaustive()
    }
}

fn render(fixed: &[u8], subject: &Subject<'_>, rpc: &str) -> Box<[u8]> {
    let mut out = fixed.to_vec();
    out.extend_from_slice(br#","tenant":"#);
    text::name(&mut out, subject.tenant.as_bytes());
    if let Some(id) = subject.tenant_id {
        out.extend_from_slice(format!(r#","tenant_id":{id}"#).as_bytes());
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
    out.extend_from_slice(br#"","source":"#);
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
