//! Parses audit rules.

use crate::level::{Delivery, Level};
use holdfast_runtime::input::without_long_words;
use serde::de::{Error, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use std::fmt;

use super::{
    MAX_PATTERNS, MAX_PREFIXES, MAX_RULES, OutcomeClass, Pattern, Rule, Rules, RulesError,
};

/// Maximum length of a pattern. No longer name exists.
const MAX_PATTERN_BYTES: usize = 512;
/// Same limit as for keys in a record.
const MAX_PREFIX_BYTES: usize = 1024;
const EMPTY_FIELD: &str = "a field is empty: give it a value, or leave it out";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    rules: Vec<RawRule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawRule {
    #[serde(default)]
    rpc: PatternList,
    #[serde(default)]
    principal: PatternList,
    #[serde(default)]
    tenant: PatternList,
    #[serde(default, deserialize_with = "not_null")]
    outcome: Option<RawOutcome>,
    #[serde(default, deserialize_with = "not_null")]
    key_prefix: Option<String>,
    level: String,
    #[serde(default, deserialize_with = "not_null")]
    delivery: Option<Delivery>,
}

/// Refuses a field without a value. A rule that ignored it would match more than was intended.
fn not_null<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    field: D,
) -> Result<Option<T>, D::Error> {
    match Option::deserialize(field)? {
        None => Err(Error::custom(EMPTY_FIELD)),
        value => Ok(value),
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum RawOutcome {
    Any,
    Ok,
    Denied,
    Failed,
}

/// One word or a list of words. An empty list is rejected: it could be taken for nothing or for
/// everything.
#[derive(Default)]
struct PatternList(Vec<String>);

impl<'de> Deserialize<'de> for PatternList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct OneOrMany;
        impl<'de> Visitor<'de> for OneOrMany {
            type Value = PatternList;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("text, or a list of text")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<PatternList, E> {
                Ok(PatternList(vec![text.to_owned()]))
            }

            fn visit_unit<E: Error>(self) -> Result<PatternList, E> {
                Err(Error::custom(EMPTY_FIELD))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<PatternList, A::Error> {
                let mut words = Vec::new();
                while let Some(word) = list.next_element()? {
                    words.push(word);
                    if words.len() > MAX_PATTERNS {
                        let message = format!("more than {MAX_PATTERNS} patterns");
                        return Err(Error::custom(message));
                    }
                }
                if words.is_empty() {
                    return Err(Error::custom("an empty list (leave the field out)"));
                }
                Ok(PatternList(words))
            }
        }
        deserializer.deserialize_any(OneOrMany)
    }
}

pub(super) fn parse(text: &str) -> Result<Rules, RulesError> {
    // Such a file is another one, perhaps a key, and the parser's error would quote all of it.
    if serde_norway::from_str::<serde_norway::Value>(text).is_ok_and(|value| !value.is_mapping()) {
        return Err(RulesError::Text("expected `rules:` with a list".to_owned()));
    }
    let yaml = || serde_norway::from_str(text).map_err(|error| error.to_string());
    // YAML is a superset of JSON, but rejects tabs as indentation.
    let document: Result<Document, String> = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).or_else(|error| yaml().map_err(|_| error.to_string()))
    } else {
        yaml()
    };
    let document = document.map_err(|error| RulesError::Text(without_long_words(&error)))?;
    if document.rules.is_empty() {
        let message = "the list is empty: to record nothing, write the rule `level: none`";
        return Err(RulesError::Text(message.to_owned()));
    }
    if document.rules.len() > MAX_RULES {
        let message = format!("more than {MAX_RULES} rules");
        return Err(RulesError::Text(message));
    }
    let mut rules = Rules {
        rules: Vec::new(),
        prefixes: Vec::new(),
        digest: None,
    };
    for (index, raw) in document.rules.into_iter().enumerate() {
        let rule = validate_rule(raw, &mut rules.prefixes).map_err(|reason| RulesError::Rule {
            number: index + 1,
            reason,
        })?;
        rules.rules.push(rule);
    }
    Ok(rules)
}

fn validate_rule(raw: RawRule, prefixes: &mut Vec<Box<[u8]>>) -> Result<Rule, String> {
    let outcome = match raw.outcome {
        None | Some(RawOutcome::Any) => None,
        Some(RawOutcome::Ok) => Some(OutcomeClass::Ok),
        Some(RawOutcome::Denied) => Some(OutcomeClass::Denied),
        Some(RawOutcome::Failed) => Some(OutcomeClass::Failed),
    };
    let level = parse_level(&raw.level)?;
    let delivery = raw.delivery.unwrap_or(Delivery::ChangesFirst);
    if delivery == Delivery::Strict && outcome.is_some() {
        return Err(
            "delivery strict is decided before the outcome is known: it cannot have an outcome"
                .to_owned(),
        );
    }
    if delivery == Delivery::Strict && level == Level::None {
        return Err("delivery strict needs a level other than none".to_owned());
    }
    let prefix = match raw.key_prefix {
        None => None,
        Some(prefix) if prefix.is_empty() || prefix.len() > MAX_PREFIX_BYTES => {
            return Err(format!(
                "key_prefix: expected 1 to {MAX_PREFIX_BYTES} bytes"
            ));
        }
        Some(prefix) => Some(intern_prefix(prefix.as_bytes(), prefixes)?),
    };
    for rpc in &raw.rpc.0 {
        check_rpc(rpc)?;
    }
    // An empty principal has a meaning: callers without a name.
    if raw.tenant.0.iter().any(String::is_empty) {
        return Err(format!("tenant: {EMPTY_FIELD}"));
    }
    Ok(Rule {
        rpcs: patterns("rpc", &raw.rpc)?,
        principals: patterns("principal", &raw.principal)?,
        tenants: patterns("tenant", &raw.tenant)?,
        outcome,
        prefix,
        level,
        delivery,
    })
}

fn parse_level(text: &str) -> Result<Level, String> {
    match text {
        "none" => Ok(Level::None),
        "metadata" => Ok(Level::Metadata),
        "keys" => Ok(Level::Keys),
        _ => Err(format!("level: {text:?} is not none, metadata or keys")),
    }
}

/// The index of a prefix. Rules with the same prefix share it.
fn intern_prefix(prefix: &[u8], prefixes: &mut Vec<Box<[u8]>>) -> Result<usize, String> {
    if let Some(index) = prefixes.iter().position(|known| **known == *prefix) {
        return Ok(index);
    }
    if prefixes.len() == MAX_PREFIXES {
        return Err(format!(
            "key_prefix: more than {MAX_PREFIXES} different ones"
        ));
    }
    prefixes.push(prefix.into());
    Ok(prefixes.len() - 1)
}

/// Checks that an RPC pattern is `*`, `Service/*` or `Service/Method`.
fn check_rpc(text: &str) -> Result<(), String> {
    let is_word =
        |word: &str| !word.is_empty() && !word.contains(['*', '/']) && !word.contains(' ');
    let is_valid = text == "*"
        || text.split_once('/').is_some_and(|(service, method)| {
            is_word(service) && (method == "*" || is_word(method))
        });
    if !is_valid {
        return Err(format!(
            "rpc: {text:?} is not \"*\", \"Service/*\" or \"Service/Method\""
        ));
    }
    Ok(())
}

fn patterns(field: &str, words: &PatternList) -> Result<Vec<Pattern>, String> {
    let mut patterns = Vec::with_capacity(words.0.len());
    for word in &words.0 {
        if word.len() > MAX_PATTERN_BYTES {
            return Err(format!("{field}: more than {MAX_PATTERN_BYTES} bytes"));
        }
        if word.trim_end_matches('*').contains('*') || word.ends_with("**") {
            return Err(format!("{field}: {word:?}: only the end can be a *"));
        }
        patterns.push(Pattern::new(word));
    }
    Ok(patterns)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{AuthMethod, Subject};

    #[track_caller]
    fn assert_rejected(text: &str, expected: &[&str]) {
        let error = Rules::parse(text).unwrap_err().to_string();
        for part in expected {
            assert!(error.contains(part), "{error:?} does not say {part:?}");
        }
    }

    #[test]
    fn a_parse_error_names_its_position() {
        assert_rejected(
            "rules:\n- outcome: all\n",
            &["rules[0].outcome", "all", "line 2"],
        );
        assert_rejected(
            "rules:\n- level: keys\n  levle: keys\n",
            &["rules[0]", "levle", "line 3"],
        );
        assert_rejected("rules:\n- rpc: KV/Put\n", &["rules[0]", "level"]);
        assert_rejected("rule: []\n", &["unknown field `rule`"]);
        assert_rejected("{\"rules\":[{\"outcome\":1}]}", &["line 1"]);
        assert_rejected("", &["audit rules"]);
        assert_rejected("- level: keys", &["audit rules"]);
        assert_rejected(
            "rules: [{level: keys, level: none}]",
            &["duplicate", "level"],
        );
        assert_rejected(
            "rules: [{level: keys, delivery: sure}]",
            &["delivery", "sure"],
        );
        assert_rejected("rules: [{level: keys, rpc: []}]", &["rpc", "empty list"]);
    }

    #[test]
    fn invalid_rules_are_rejected_with_the_reason() {
        let second = |rule: &str| format!("rules: [{{level: none}}, {{{rule}}}]");
        assert_rejected(
            &second("level: keys, delivery: strict, outcome: denied"),
            &["rule 2", "outcome"],
        );
        assert_rejected(
            &second("level: none, delivery: strict"),
            &["rule 2", "none"],
        );
        assert_rejected(&second("level: all"), &["rule 2", "\"all\" is not none"]);
        for rpc in ["Put", "KV/", "/Put", "K*/Put", "KV/P*", "a/b/c", "''"] {
            assert_rejected(
                &second(&format!("level: keys, rpc: {rpc}")),
                &["rule 2", "rpc"],
            );
        }
        assert_rejected(
            &second("level: keys, principal: 'a*b'"),
            &["rule 2", "principal"],
        );
        assert_rejected(&second("level: keys, tenant: 'a**'"), &["rule 2", "tenant"]);
        assert_rejected(
            &second("level: keys, key_prefix: ''"),
            &["rule 2", "key_prefix"],
        );
        let many: Vec<String> = (0..65)
            .map(|n| format!("{{level: keys, key_prefix: k{n}}}"))
            .collect();
        assert_rejected(&format!("rules: [{}]", many.join(", ")), &["rule 65"]);
        let many = vec!["{level: none}"; 257].join(", ");
        assert_rejected(&format!("rules: [{many}]"), &["256"]);
    }

    #[test]
    fn json_is_accepted_with_tabs() {
        let rules = Rules::parse("{\n\t\"rules\": [\n\t\t{\"level\": \"keys\"}\n\t]\n}").unwrap();
        assert_eq!(rules.rules.len(), 1);
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let rules = Rules::parse(
            "rules:\n\
             - {rpc: KV/Put, principal: [root, 'svc-*'], level: keys, delivery: strict}\n\
             - {principal: '', level: keys}\n\
             - {tenant: other, outcome: denied, level: metadata}\n\
             - {rpc: 'KV/*', level: none}\n\
             - {level: metadata}\n",
        )
        .unwrap();
        let levels = |tenant, principal, rpc| -> Vec<Level> {
            let subject = Subject {
                tenant_id: None,
                tenant_uid: None,
                certificate: None,
                tenant,
                principal,
                auth: AuthMethod::None,
                source: None,
                is_platform_call: false,
            };
            let (found, _) = rules.candidates(&subject, rpc);
            found.iter().map(|candidate| candidate.level).collect()
        };
        assert_eq!(levels("default", Some("svc-1"), "KV/Put"), [Level::Keys]);
        assert_eq!(levels("default", None, "KV/Put"), [Level::Keys]);
        // Only a rule of level `none` is reached, so nothing is recorded.
        assert_eq!(levels("default", Some("alice"), "KV/Put"), []);
        assert_eq!(
            levels("other", Some("alice"), "KV/Put"),
            [Level::Metadata, Level::None]
        );
        assert_eq!(
            levels("default", Some("root"), "Auth/UserAdd"),
            [Level::Metadata]
        );
        assert!(rules.has_strict());
    }

    #[test]
    fn an_empty_selector_is_refused_instead_of_matching_everything() {
        for field in [
            "key_prefix",
            "outcome",
            "delivery",
            "rpc",
            "principal",
            "tenant",
        ] {
            for nothing in ["", "~", "null"] {
                let text = format!("rules:\n- level: none\n  {field}: {nothing}\n");
                assert_rejected(&text, &["rules[0]", "is empty"]);
            }
        }
        assert_rejected(
            "rules: [{level: keys, tenant: ''}]",
            &["tenant", "is empty"],
        );
        assert_rejected("rules:\n# - level: keys\n", &["the list is empty"]);
    }

    #[test]
    fn an_rpc_that_does_not_exist_is_refused() {
        let text = "rules: [{rpc: ['KV/*', '*'], level: none}, {rpc: KV/Delete, level: keys}]";
        let known = ["KV/DeleteRange".to_owned(), "Auth/UserAdd".to_owned()];
        let error = Rules::parse(text).unwrap().check_rpcs(&known).unwrap_err();
        assert_eq!(
            error.to_string(),
            "audit rules: rule 2: no RPC matches \"KV/Delete\"; the nearest is KV/DeleteRange"
        );
    }
}
