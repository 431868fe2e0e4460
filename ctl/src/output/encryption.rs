//! The output of `encryption status` and `encryption rotate`.

use holdfast_proto::admin::{EncryptionStatusResponse, RotateRootKeyResponse};

use super::{Format, go_json, printable, utc};

/// The responses of all members to one request.
pub(crate) struct MemberResponses<T> {
    /// Each response, with the name of its member.
    pub(crate) responses: Vec<(String, T)>,
    /// An error line for each member whose request has failed.
    pub(crate) failures: Vec<String>,
}

fn json<T>(
    collected: &MemberResponses<T>,
    fields: impl Fn(&T, &mut go_json::Object<'_>),
) -> Vec<u8> {
    let mut out = Vec::new();
    go_json::array(&collected.responses, &mut out, |(name, response), out| {
        go_json::object(out, |o| {
            o.text("name", name);
            fields(response, o);
        });
    });
    out.push(b'\n');
    out
}

pub(crate) fn status(
    format: Format,
    collected: &MemberResponses<EncryptionStatusResponse>,
) -> Vec<u8> {
    if format == Format::Json {
        return json(collected, |response, o| {
            o.number("member_id", response.member_id);
            o.bool_if_true("enabled", response.enabled);
            o.text_unless_empty("root_key", &response.root_key);
            o.bool_if_true("is_current", response.is_current);
            o.text_unless_empty("probe_error", &response.probe_error);
            o.text_unless_empty("recovery_key", &response.recovery_key);
            o.number_unless_zero("rotated_at_unix", response.rotated_at_unix);
            o.number("tenant_keys", response.tenant_keys);
            o.number("log_keys", response.log_keys);
            o.array("removed_tenants", &response.removed_tenants, |id, out| {
                out.extend(id.to_string().bytes())
            });
        });
    }
    let each = collected
        .responses
        .iter()
        .map(|(name, response)| status_text(name, response));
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

pub(crate) fn rotation(
    format: Format,
    collected: &MemberResponses<RotateRootKeyResponse>,
) -> Vec<u8> {
    if format == Format::Json {
        return json(collected, |response, o| {
            o.number("member_id", response.member_id);
            o.text("previous_root_key", &response.previous_root_key);
            o.text("root_key", &response.root_key);
        });
    }
    let (mut text, mut is_any_unchanged) = (String::new(), false);
    for (name, response) in &collected.responses {
        let is_unchanged = response.root_key == response.previous_root_key;
        is_any_unchanged |= is_unchanged;
        let which = if is_unchanged {
            "the same root key as before"
        } else {
            "a new root key"
        };
        text += &format!("{name} has {which}: {}\n", printable(&response.root_key));
    }
    text += match (collected.failures.is_empty(), is_any_unchanged) {
        (false, _) => "",
        (true, true) => {
            "The members need only these root keys. If one is old, replace it at its source and repeat this.\n"
        }
        (true, false) => "The old root key may be destroyed now, unless backups need it.\n",
    };
    text.into_bytes()
}
