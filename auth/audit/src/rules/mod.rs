//! Rules that select requests, the level of detail, and the delivery. The first matching rule
//! decides.

mod parse;

use crate::Keys;
use crate::level::{Delivery, Level};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest;
use holdfast_rpc::{AuditClass, AuditRules, Effect, Row, Rpc};
use holdfast_runtime::{input, terminal::nearest};

use crate::ranges::KeyRequirements;
use crate::record::{OutcomeClass, Subject};

/// Limits on rules, and on patterns in one rule. All are evaluated at a connection's first request
/// for an RPC.
const MAX_RULES: usize = 256;
const MAX_PATTERNS: usize = 64;
/// Each prefix needs a bit of a `u64`.
const MAX_PREFIXES: usize = 64;
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A validated, ordered list of rules.
#[derive(Clone, Debug)]
pub struct Rules {
    rules: Vec<Rule>,
    prefixes: Vec<Box<[u8]>>,
    /// SHA-256 of the source text; none for built-in rules.
    digest: Option<[u8; 32]>,
}

#[derive(Clone, Debug)]
struct Rule {
    /// At least one pattern of each list must match. An empty list matches everything.
    rpcs: Vec<Pattern>,
    principals: Vec<Pattern>,
    tenants: Vec<Pattern>,
    outcome: Option<OutcomeClass>,
    /// Index into `prefixes`.
    prefix: Option<usize>,
    level: Level,
    delivery: Delivery,
}

/// An exact text or a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Pattern {
    Exact(Box<str>),
    Prefix(Box<str>),
}

impl Pattern {
    /// A `*` at the end makes the text a prefix.
    pub(crate) fn new(text: &str) -> Self {
        match text.strip_suffix('*') {
            Some(prefix) => Self::Prefix(prefix.into()),
            None => Self::Exact(text.into()),
        }
    }

    /// The UID of a tenant, if the pattern is one. It then matches no name, because a tenant can be
    /// named like the UID of another.
    pub(crate) fn uid(&self) -> Option<u128> {
        match self {
            Self::Exact(text) => crate::hex::parse_uid(text),
            Self::Prefix(_) => None,
        }
    }

    /// Checks that the pattern matches one of the RPCs in `known`.
    pub(crate) fn check_rpc(&self, known: &[String]) -> Result<(), String> {
        if known.iter().any(|rpc| self.matches(rpc)) {
            return Ok(());
        }
        let text = self.to_string();
        // The most common mistake is a method without its service.
        let lower_case = text.to_lowercase();
        let mut names = known.iter().map(String::as_str);
        let nearest = names
            .find(|rpc| !text.is_empty() && rpc.to_lowercase().contains(&lower_case))
            .unwrap_or_else(|| nearest(&text, known.iter().map(String::as_str)));
        Err(format!("no RPC matches {text:?}; the nearest is {nearest}"))
    }

    pub(crate) fn matches(&self, text: &str) -> bool {
        match self {
            Self::Exact(expected) => **expected == *text,
            Self::Prefix(prefix) => text.starts_with(&**prefix),
        }
    }
}

impl Default for Rules {
    /// Records the metadata of all requests. Skips keep-alives and health checks,
    /// which clients and monitors send continuously.
    fn default() -> Self {
        // Denied requests are recorded even for these RPCs.
        let denied_rule = Rule {
            outcome: Some(OutcomeClass::Denied),
            ..built_in_for(is_periodic, Level::Metadata)
        };
        let all = built_in(Level::Metadata);
        Self::built_in(vec![
            denied_rule,
            built_in_for(is_periodic, Level::None),
            all,
        ])
    }
}

/// The RPC whose rules also apply to `rpc`.
fn equivalent_of(rpc: &str) -> Option<&'static str> {
    match Rpc::from_short_name(rpc.as_bytes())?.row().audit_rules {
        AuditRules::Own => None,
        AuditRules::Like(other) => Some(other.short_name()),
    }
}

fn is_periodic(row: &Row) -> bool {
    row.audit == AuditClass::Periodic
}

/// A rule for the RPCs whose rows are selected.
fn built_in_for(is_selected: impl Fn(&Row) -> bool, level: Level) -> Rule {
    let selected = Rpc::ALL.iter().filter(|rpc| is_selected(rpc.row()));
    Rule {
        rpcs: selected.map(|rpc| Pattern::new(rpc.short_name())).collect(),
        ..built_in(level)
    }
}

/// A rule for all calls.
fn built_in(level: Level) -> Rule {
    Rule {
        rpcs: Vec::new(),
        principals: Vec::new(),
        tenants: Vec::new(),
        outcome: None,
        prefix: None,
        level,
        delivery: Delivery::ChangesFirst,
    }
}

impl Rules {
    fn built_in(rules: Vec<Rule>) -> Self {
        Self {
            rules,
            prefixes: Vec::new(),
            digest: None,
        }
    }

    /// Like [`Rules::default`], but with keys for all changes and all denied requests. The log then
    /// shows who changed a key, and who tried to.
    pub fn with_keys() -> Self {
        let denied_rule = Rule {
            outcome: Some(OutcomeClass::Denied),
            ..built_in(Level::Keys)
        };
        Self::built_in(vec![
            denied_rule,
            built_in_for(is_periodic, Level::None),
            built_in_for(
                |row| row.effect != Effect::Reads || row.audit == AuditClass::Review,
                Level::Keys,
            ),
            built_in(Level::Metadata),
        ])
    }

    /// Reads rules from YAML or JSON (`docs/operations/audit.md`, "Rules").
    ///
    /// # Errors
    ///
    /// The text is not valid YAML or JSON, has unknown fields or values, has too many rules, or has
    /// an invalid one.
    pub fn parse(text: &str) -> Result<Self, RulesError> {
        let mut rules = parse::parse(text)?;
        let digest = digest::digest(&digest::SHA256, text.as_bytes());
        rules.digest = digest.as_ref().try_into().ok();
        Ok(rules)
    }

    /// Reads rules from a file.
    ///
    /// # Errors
    ///
    /// The same as [`Rules::parse`], or the file cannot be read or is larger than 1 MiB.
    pub fn load(path: &Path) -> Result<Self, RulesError> {
        let text = input::read_text(path, MAX_FILE_BYTES).map_err(|source| RulesError::File {
            path: path.to_owned(),
            source,
        })?;
        Self::parse(&text)
    }

    /// Checks that each pattern matches one of the RPCs in `known`, such as `KV/Put`. A misspelt one
    /// would leave its calls unrecorded.
    ///
    /// # Errors
    ///
    /// [`RulesError::Rule`].
    pub fn check_rpcs(&self, known: &[String]) -> Result<(), RulesError> {
        for (rule, number) in self.rules.iter().zip(1..) {
            let checked = rule.rpcs.iter().try_for_each(|rpc| rpc.check_rpc(known));
            checked.map_err(|reason| RulesError::Rule { number, reason })?;
        }
        Ok(())
    }

    /// The patterns that select tenants by name, and not by UID.
    pub fn tenant_names(&self) -> impl Iterator<Item = String> {
        let all = self.rules.iter().flat_map(|rule| &rule.tenants);
        all.filter(|pattern| pattern.uid().is_none())
            .map(Pattern::to_string)
    }

    /// Whether any rule has strict delivery.
    pub fn has_strict(&self) -> bool {
        let mut rules = self.rules.iter();
        rules.any(|rule| rule.delivery == Delivery::Strict)
    }

    pub(crate) fn digest(&self) -> Option<&[u8; 32]> {
        self.digest.as_ref()
    }

    /// The rules that can match a call, in order, and what they require of its keys.
    pub(crate) fn candidates(
        &self,
        subject: &Subject<'_>,
        rpc: &str,
    ) -> (Vec<CandidateRule>, KeyRequirements) {
        // Names are never empty, so the empty pattern can match callers without a name.
        let principal = subject.principal.unwrap_or("");
        let any = |patterns: &[Pattern], text: &str| {
            patterns.is_empty() || patterns.iter().any(|pattern| pattern.matches(text))
        };
        let is_tenant = |pattern: &Pattern| match pattern.uid() {
            None => pattern.matches(subject.tenant),
            uid => uid == subject.tenant_uid,
        };
        let mut candidates = Vec::new();
        let mut key_requirements = KeyRequirements::default();
        let equivalent = equivalent_of(rpc);
        for rule in &self.rules {
            let is_for_equivalent = equivalent.is_some_and(|rpc| any(&rule.rpcs, rpc));
            if !(any(&rule.rpcs, rpc) || is_for_equivalent)
                || !any(&rule.principals, principal)
                || !(rule.tenants.is_empty() || rule.tenants.iter().any(is_tenant))
            {
                continue;
            }
            let prefix = rule.prefix.and_then(|index| {
                let bit = 1_u64.checked_shl(u32::try_from(index).ok()?)?;
                Some((bit, self.prefixes.get(index)?.clone()))
            });
            let candidate = CandidateRule {
                outcome: rule.outcome,
                prefix: prefix.as_ref().map(|(bit, _)| *bit),
                level: rule.level,
                delivery: rule.delivery,
            };
            // A prefix is *keyless* if the first rule that applies to its successful requests
            // records no keys. `KeyRequirements::must_omit` keeps such keys out of other rules'
            // records.
            let decides_success = |other: &CandidateRule| {
                other
                    .outcome
                    .is_none_or(|outcome| outcome == OutcomeClass::Ok)
                    && (other.prefix.is_none() || other.prefix == candidate.prefix)
            };
            if !rule.level.has_keys()
                && decides_success(&candidate)
                && !candidates.iter().any(decides_success)
            {
                key_requirements.keyless_prefixes |= candidate.prefix.unwrap_or(0);
            }
            key_requirements.prefixes.extend(prefix);
            key_requirements.is_listed |= rule.level.has_keys();
            candidates.push(candidate);
            // No request gets past a rule without conditions on keys or outcome.
            if candidate.is_unconditional() {
                break;
            }
        }
        if candidates.iter().all(|found| found.level == Level::None) {
            candidates.clear();
        }
        (candidates, key_requirements)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exact(text) => write!(f, "{text}"),
            Self::Prefix(text) => write!(f, "{text}*"),
        }
    }
}

/// Why rules are rejected.
#[derive(Debug, thiserror::Error)]
pub enum RulesError {
    /// The file cannot be read.
    #[error("audit rules {}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What failed.
        source: io::Error,
    },
    /// Invalid syntax; the message has the position.
    #[error("audit rules: {0}")]
    Text(String),
    /// A rule is invalid.
    #[error("audit rules: rule {number}: {reason}")]
    Rule {
        /// Its position in the list, starting at 1.
        number: usize,
        /// The reason.
        reason: String,
    },
}

/// A rule that matches the caller and the RPC, with the conditions that depend on the request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CandidateRule {
    pub(crate) outcome: Option<OutcomeClass>,
    /// Bit of the rule's key prefix.
    pub(crate) prefix: Option<u64>,
    pub(crate) level: Level,
    pub(crate) delivery: Delivery,
}

impl CandidateRule {
    pub(crate) fn is_unconditional(&self) -> bool {
        self.outcome.is_none() && self.prefix.is_none()
    }

    pub(crate) fn matches_keys(&self, keys: &Keys) -> bool {
        self.prefix.is_none_or(|bit| keys.prefixes() & bit != 0)
    }
}
