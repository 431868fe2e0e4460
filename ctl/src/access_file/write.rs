//! Writes the normal form of the file. serde_norway cannot put a permission on one line.

use std::collections::{BTreeMap, HashMap};

use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_proto::{
    admin::{AccessSpec, IssuerSpec, RoleBinding, RoleSpec, UserSpec},
    authpb::Permission,
};

use crate::{Exit, Failure, go_syntax::quote, key_range::prefix_range};

/// YAML limits a key to 1,024 characters, unless it follows `?`.
const MAX_IMPLICIT_KEY_BYTES: usize = 1000;
/// Words that some parsers do not read as text.
const RESERVED_WORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];

/// The YAML of each role, user or issuer by its name.
type Entries<'a> = BTreeMap<&'a str, String>;

pub(crate) fn file(spec: &AccessSpec) -> String {
    let sections =
        sections(spec).map(|(kind, entries)| block(&format!("{kind}s"), entries.into_values()));
    match sections.concat() {
        text if text.is_empty() => "{}\n".to_owned(),
        text => text,
    }
}

/// Converts YAML from this module, so that `-w json` has the same structure.
pub(crate) fn to_json(yaml: &str) -> Result<serde_json::Value, Failure> {
    serde_norway::from_str(yaml)
        .map_err(|error| Failure::new(Exit::Error, format!("cannot write JSON: {error}")))
}

pub(crate) fn sections(spec: &AccessSpec) -> [(&'static str, Entries<'_>); 3] {
    [
        ("role", spec.roles.iter().map(role).collect()),
        ("user", spec.users.iter().map(user).collect()),
        ("issuer", spec.issuers.iter().map(issuer).collect()),
    ]
}

fn role(role: &RoleSpec) -> (&str, String) {
    let lines = role
        .permissions
        .iter()
        .map(|one| format!("- {}", permission(one)));
    entry(
        &role.name,
        vec![block("permissions", lines), limits(&role.limits)],
    )
}

fn user(user: &UserSpec) -> (&str, String) {
    let mut fields = Vec::new();
    if !user.roles.is_empty() {
        fields.push(format!("roles: {}", list(&user.roles)));
    }
    fields.push(limits(&user.limits));
    entry(&user.name, fields)
}

fn issuer(issuer: &IssuerSpec) -> (&str, String) {
    let mut fields = vec![
        format!("url: {}", scalar(&issuer.url)),
        format!("audience: {}", scalar(&issuer.audience)),
    ];
    for (field, text, default) in [
        ("subject-claim", issuer.subject_claim.as_str(), "sub"),
        ("groups-claim", issuer.groups_claim.as_str(), "groups"),
        ("keys", issuer.keys.as_str(), ""),
    ] {
        if !text.is_empty() && text != default {
            fields.push(format!("{field}: {}", scalar(text)));
        }
    }
    fields.extend(
        issuer
            .require_uid
            .map(|value| format!("require-uid: {value}")),
    );
    let binding = |one: &RoleBinding| format!("{} {}", key(&one.name), list(&one.roles));
    fields.push(block("subjects", issuer.subjects.iter().map(binding)));
    fields.push(block("groups", issuer.groups.iter().map(binding)));
    entry(&issuer.name, fields)
}

pub(crate) fn permission(permission: &Permission) -> String {
    let keys = match (&permission.key[..], &permission.range_end[..]) {
        (start, []) => format!("key: {}", bytes(start)),
        ([] | [0], [0]) => "prefix: \"\"".to_owned(),
        (start, [0]) => format!("from: {}", bytes(start)),
        (start, end) if prefix_range(start).1 == end => format!("prefix: {}", bytes(start)),
        (start, end) => format!("from: {}, to: {}", bytes(start), bytes(end)),
    };
    let access = permission.perm_type().as_str_name().to_lowercase();
    format!("{{access: {access}, {keys}}}")
}

fn limits(limits: &HashMap<String, i64>) -> String {
    let sorted: BTreeMap<&String, &i64> = limits.iter().collect();
    let lines = sorted.into_iter().map(|(name, &value)| {
        // A size gets the largest binary unit that divides it.
        let is_size = name.ends_with("bytes") && value > 0;
        let mut units = [(40_u32, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")].into_iter();
        let exact = units.find(|(bits, _)| is_size && value.trailing_zeros() >= *bits);
        let (bits, unit) = exact.unwrap_or((0, ""));
        format!("{} {}{unit}", key(name), value >> bits)
    });
    block("limits", lines)
}

fn entry(name: &str, fields: Vec<String>) -> (&str, String) {
    match block(name, fields) {
        text if text.is_empty() => (name, format!("{} {{}}\n", key(name))),
        text => (name, text),
    }
}

/// The lines of `parts`, indented below `name`. Empty if there are none.
fn block(name: &str, parts: impl IntoIterator<Item = String>) -> String {
    let mut body = String::new();
    for part in parts {
        body.extend(part.lines().flat_map(|line| ["  ", line, "\n"]));
    }
    match body.is_empty() {
        true => body,
        false => format!("{}\n{body}", key(name)),
    }
}

fn key(name: &str) -> String {
    match scalar(name) {
        name if name.len() > MAX_IMPLICIT_KEY_BYTES => format!("? {name}\n:"),
        name => name + ":",
    }
}

pub(crate) fn list(names: &[String]) -> String {
    let names: Vec<String> = names.iter().map(|name| scalar(name)).collect();
    format!("[{}]", names.join(", "))
}

fn bytes(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => scalar(text),
        Err(_) => format!("{{base64: \"{}\"}}", STANDARD.encode(bytes)),
    }
}

/// Quotes text unless it is simple. For valid UTF-8, Go's escapes mean the same in YAML.
pub(crate) fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "/_-.@:".contains(c))
        && !text.ends_with(':')
        && !RESERVED_WORDS
            .iter()
            .any(|word| text.eq_ignore_ascii_case(word));
    match is_plain {
        true => text.to_owned(),
        false => quote(text.as_bytes()),
    }
}
