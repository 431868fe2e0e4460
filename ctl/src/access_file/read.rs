//! Converts the YAML tree to a request.

use std::collections::HashMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use holdfast_proto::{
    admin::{AccessSpec, IssuerSpec, RoleBinding, RoleSpec, UserSpec},
    authpb::{Permission, permission::Type},
};

use super::yaml::{Node, Value};
use crate::{
    go_syntax::{parse_size, quote},
    key_range::prefix_range,
};

pub(super) struct InvalidNode {
    /// The number of the node.
    pub(super) node: usize,
    pub(super) reason: String,
}

type ParseResult<T> = Result<T, InvalidNode>;

fn invalid<T>(node: &Node, reason: impl Into<String>) -> ParseResult<T> {
    Err(InvalidNode {
        node: node.number,
        reason: reason.into(),
    })
}

pub(super) fn spec(root: &Node) -> ParseResult<AccessSpec> {
    // A failed command in a pipe must not make --prune delete everything.
    if matches!(root.value, Value::Null) {
        return invalid(root, "the file is empty: expected roles, users or issuers");
    }
    check_fields(root, &["roles", "users", "issuers"])?;
    Ok(AccessSpec {
        roles: map(root.field("roles"), role)?,
        users: map(root.field("users"), user)?,
        issuers: map(root.field("issuers"), issuer)?,
    })
}

fn role(node: &Node) -> ParseResult<RoleSpec> {
    check_fields(node, &["permissions", "limits"])?;
    Ok(RoleSpec {
        name: node.name.clone(),
        permissions: list(node.field("permissions"), permission)?,
        limits: limits(node)?,
    })
}

fn user(node: &Node) -> ParseResult<UserSpec> {
    if let Some(password) = node.field("password") {
        let reason = "this file holds no passwords: first create the user with \
                      `holdfastctl user add`; apply keeps its password";
        return invalid(password, reason);
    }
    check_fields(node, &["roles", "limits"])?;
    Ok(UserSpec {
        name: node.name.clone(),
        roles: list(node.field("roles"), text)?,
        limits: limits(node)?,
    })
}

fn issuer(node: &Node) -> ParseResult<IssuerSpec> {
    let fields = [
        "url",
        "audience",
        "subject-claim",
        "groups-claim",
        "subjects",
        "groups",
        "keys",
        "require-uid",
    ];
    check_fields(node, &fields)?;
    let optional = |name: &str| node.field(name).map_or(Ok(String::new()), text);
    Ok(IssuerSpec {
        name: node.name.clone(),
        url: text(required(node, "url")?)?,
        audience: text(required(node, "audience")?)?,
        subject_claim: optional("subject-claim")?,
        groups_claim: optional("groups-claim")?,
        subjects: map(node.field("subjects"), binding)?,
        groups: map(node.field("groups"), binding)?,
        keys: optional("keys")?,
        require_uid: node.field("require-uid").map(boolean).transpose()?,
    })
}

fn binding(node: &Node) -> ParseResult<RoleBinding> {
    Ok(RoleBinding {
        name: node.name.clone(),
        roles: list(Some(node), text)?,
    })
}

fn limits(owner: &Node) -> ParseResult<HashMap<String, i64>> {
    let limits = map(owner.field("limits"), |node| {
        let value = match &node.value {
            Value::Integer(value) => Some(*value),
            Value::Text(size) => parse_size(size).ok(),
            _ => None,
        };
        match value {
            Some(value) => Ok((node.name.clone(), value)),
            None => invalid(node, "expected an integer, or a size such as 2Gi"),
        }
    })?;
    Ok(limits.into_iter().collect())
}

fn permission(node: &Node) -> ParseResult<Permission> {
    check_fields(node, &["access", "key", "prefix", "from", "to"])?;
    let access = required(node, "access")?;
    let kind = match text(access)?.as_str() {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => return invalid(access, "access must be read, write or readwrite"),
    };
    let (key, range_end) = match ["key", "prefix", "from", "to"].map(|name| node.field(name)) {
        [Some(key), None, None, None] => (bytes(key)?, Bytes::new()),
        [None, Some(prefix), None, None] => prefix_range(&bytes(prefix)?),
        [None, None, Some(from), None] => (bytes(from)?, Bytes::from_static(b"\0")),
        [None, None, Some(from), Some(to)] => {
            let (start, end) = (bytes(from)?, bytes(to)?);
            // This also excludes the end "\0", which the API takes as no end.
            if end <= start {
                return invalid(to, "`to` must be greater than `from`");
            }
            (start, end)
        }
        _ => {
            return invalid(
                node,
                "expected exactly one of key, prefix and from; `to` needs from",
            );
        }
    };
    Ok(Permission {
        perm_type: kind.into(),
        key,
        range_end,
    })
}

/// A key, written as text or as `{base64: ...}`. Only a prefix may be empty.
fn bytes(node: &Node) -> ParseResult<Bytes> {
    let bytes = if matches!(node.value, Value::Map(_)) {
        check_fields(node, &["base64"])?;
        let decoded = STANDARD.decode(text(required(node, "base64")?)?);
        decoded.or_else(|error| invalid(node, format!("invalid base64: {error}")))?
    } else {
        text(node)?.into_bytes()
    };
    if bytes.is_empty() && node.name != "prefix" {
        return invalid(
            node,
            "a key cannot be empty: for all keys, write prefix: \"\"",
        );
    }
    Ok(bytes.into())
}

fn text(node: &Node) -> ParseResult<String> {
    match &node.value {
        Value::Text(text) => Ok(text.clone()),
        Value::Null => invalid(node, "the value is missing"),
        _ => invalid(node, "expected text: put the value in quotes"),
    }
}

fn boolean(node: &Node) -> ParseResult<bool> {
    match node.value {
        Value::Boolean(value) => Ok(value),
        _ => invalid(node, "expected true or false"),
    }
}

fn required<'a>(node: &'a Node, name: &str) -> ParseResult<&'a Node> {
    match node.field(name) {
        Some(field) => Ok(field),
        None => invalid(node, format!("the field {name} is missing")),
    }
}

/// Fails if `node` is no map, or has a field that is not `known`.
fn check_fields(node: &Node, known: &[&str]) -> ParseResult<()> {
    let checked = map(Some(node), |field| {
        if known.contains(&field.name.as_str()) {
            return Ok(());
        }
        let (name, known) = (quote(field.name.as_bytes()), known.join(", "));
        invalid(field, format!("unknown field {name}: expected {known}"))
    });
    checked.map(drop)
}

fn map<T>(node: Option<&Node>, convert: impl Fn(&Node) -> ParseResult<T>) -> ParseResult<Vec<T>> {
    let Some(node) = node else {
        return Ok(Vec::new());
    };
    match node.value {
        Value::Map(_) | Value::Null => node.children().iter().map(convert).collect(),
        _ => invalid(node, "expected a map, with lines such as `name: value`"),
    }
}

fn list<T>(node: Option<&Node>, convert: impl Fn(&Node) -> ParseResult<T>) -> ParseResult<Vec<T>> {
    let Some(node) = node else {
        return Ok(Vec::new());
    };
    match node.value {
        Value::List(_) | Value::Null => node.children().iter().map(convert).collect(),
        _ => invalid(node, "expected a list, such as [a, b]"),
    }
}
