//! Describes changes of a tenant for the audit records that the tenant reads.

use holdfast_proto::admin as pb;
use holdfast_replica::moves::Risk;
use holdfast_state::{
    ClientCa, DEFAULT_LIMITS, Move, Registration, TenantLimit, TenantLimits, TenantRecord,
    TenantUpdate,
};

/// Describes changed limits, for example as `update, keys=100, bytes=default`.
pub(super) fn describe_limits(verb: &str, set: &TenantLimits, reset: &[TenantLimit]) -> String {
    let changed = TenantLimit::ALL
        .iter()
        .filter_map(|limit| match set.get(limit) {
            Some(value) => Some(format!(", {}={value}", limit.name())),
            None => reset
                .contains(limit)
                .then(|| format!(", {}=default", limit.name())),
        });
    verb.to_owned() + &String::from_iter(changed)
}

/// Describes changed CAs, for example as `set client CAs, +CA <SHA-256 of its certificate>,
/// -platform CA`.
pub(super) fn describe_registration(old: &TenantRecord, new: &Registration) -> String {
    let names = |cas: &[ClientCa], accepts_platform_ca: bool| -> Vec<String> {
        let own = cas
            .iter()
            .map(|ca| format!("CA {}", holdfast_certs::ca_fingerprint(&ca.certificate)));
        own.chain(accepts_platform_ca.then(|| "platform CA".to_owned()))
            .collect()
    };
    let old = names(&old.client_cas, old.accepts_platform_ca);
    let new = names(&new.client_cas, new.accepts_platform_ca);
    let mut text = "set client CAs".to_owned();
    for (sign, these, others) in [(", +", &new, &old), (", -", &old, &new)] {
        for name in these.iter().filter(|name| !others.contains(name)) {
            text.extend([sign, name.as_str()]);
        }
    }
    text
}

/// Describes an action on a move, for example as `start and hold the move to cluster 1f, at
/// https://b.example:2382`. The URLs come last, because a long text is truncated.
pub(super) fn describe_move(
    action: pb::MoveAction,
    tenant_move: &Move,
    accepted_risks: u32,
) -> String {
    let verb = match action {
        pb::MoveAction::Start if tenant_move.hold => "start and hold",
        pb::MoveAction::Start => "start",
        pb::MoveAction::Finish => "finish",
        pb::MoveAction::Abort => "abort",
        pb::MoveAction::ForceAbort => "force the abort of",
        pb::MoveAction::DryRun | pb::MoveAction::Unspecified => "check",
    };
    let risks = match accepted_risks {
        0 => String::new(),
        bits => format!(", accepting {}", Risk::names(bits)),
    };
    let (cluster, urls) = (
        tenant_move.target_cluster,
        tenant_move.target_urls.join(","),
    );
    format!("{verb} the move to cluster {cluster:x}{risks}, at {urls}")
}

pub(super) fn describe_certificates(is_optional: bool) -> &'static str {
    if is_optional {
        "certificates=optional"
    } else {
        "certificates=required"
    }
}

/// The tenant's administrators read this text, so it has neither name nor data of the owner.
pub(super) fn describe_update(update: &TenantUpdate) -> String {
    let verb = match update.name.as_str() {
        DEFAULT_LIMITS => "update the default limits",
        _ => "update",
    };
    let mut action = describe_limits(verb, &update.set, &update.reset);
    if let Some(url) = &update.client_url {
        action += &format!(", client-url={url:?}");
    }
    if let Some(is_optional) = update.has_optional_certificates {
        action.extend([", ", describe_certificates(is_optional)]);
    }
    action
        + match update.owner {
            None => "",
            Some(None) => ", -owner",
            Some(Some(_)) => ", +owner",
        }
}
