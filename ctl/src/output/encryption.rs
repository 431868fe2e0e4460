//! The output of `encryption status` and `encryption rotate`.

use holdfast_proto::admin::{EncryptionStatusResponse, RotateRootKeyResponse};

use super::{Format, go_json, printable, utc};

/// What all members have answered.
pub(crate) struct Answers<T> {
    /// With the members' names.
    pub(crate) responses: Vec<(String, T)>,
    /// A line for each of the other members.
    pub(crate) failures: Vec<String>,
}

fn json<T>(answers: &Answers<T>, fields: impl Fn(&T, &mut go_json::Object<'_>)) -> Vec<u8> {
    let mut out = Vec::new();
    go_json::array(&answers.responses, &mut out, |(name, response), out| {
        go_json::object(out, |o| {
            o.text("name", name);
            fields(response, o);
        });
    });
    out.push(b'\n');
    out
}

pub(crate) fn status(format: Format, answers: &Answers<EncryptionStatusResponse>) -> Vec<u8> {
    if format == Format::Json {
        return json(answers, |one, o| {
            o.number("member_id", one.member_id);
            o.bool_if_true("enabled", one.enabled);
            o.text_unless_empty("root_key", &one.root_key);
            o.bool_if_true("is_current", one.is_current);
            o.text_unless_empty("probe_error", &one.probe_error);
            o.text_unless_empty("recovery_key", &one.recovery_key);
            o.number_unless_zero("rotated_at_unix", one.rotated_at_unix);
            o.number("tenant_keys", one.tenant_keys);
            o.number("log_keys", one.log_keys);
            o.array("removed_tenants", &one.removed_tenants, |id, out| {
                out.extend(id.to_string().bytes())
            });
        });
    }
    let each = answers
        .responses
        .iter()
        .map(|(name, one)| status_text(name, one));
    each.collect::<String>().into_bytes()
}

fn status_text(name: &str, status: &EncryptionStatusResponse) -> String {
    if !status.enabled {
        return format!("{name}: not encrypted\n");
    }
    let state = match (status.probe_error.is_empty(), status.is_current) {
        (false, _) => "unavailable",
        (true, false) => "outdated: run holdfastctl encryption rotate",
        (true, true) => "current",
    };
    let or_none = |text: &str| printable(if text.is_empty() { "none" } else { text });
    let removed = Vec::from_iter(status.removed_tenants.iter().map(u64::to_string));
    format!(
        "{name}: encrypted\n  Root key: {} ({state})\n  Recovery key: {}\n  Rotated at: {}\n  \
         Data keys: {} for tenants, {} for the log\n  Removed tenants with a key: {}\n",
        printable(&status.root_key),
        or_none(&status.recovery_key),
        utc::text(status.rotated_at_unix),
        status.tenant_keys,
        status.log_keys,
        or_none(&removed.join(", ")),
    )
}

pub(crate) fn rotation(format: Format, answers: &Answers<RotateRootKeyResponse>) -> Vec<u8> {
    if format == Format::Json {
        return json(answers, |one, o| {
            o.number("member_id", one.member_id);
            o.text("previous_root_key", &one.previous_root_key);
            o.text("root_key", &one.root_key);
        });
    }
    let (mut text, mut is_any_unchanged) = (String::new(), false);
    for (name, one) in &answers.responses {
        let is_unchanged = one.root_key == one.previous_root_key;
        is_any_unchanged |= is_unchanged;
        let which = if is_unchanged {
            "the same root key as before"
        } else {
            "a new root key"
        };
        text += &format!("{name} has {which}: {}\n", printable(&one.root_key));
    }
    text += match (answers.failures.is_empty(), is_any_unchanged) {
        (false, _) => "",
        (true, true) => {
            "The members need only these root keys. If one is old, replace it at its source and repeat this.\n"
        }
        (true, false) => "The old root key may be destroyed now, unless backups need it.\n",
    };
    text.into_bytes()
}
