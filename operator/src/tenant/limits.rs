//! The limits that the author of a Tenant may set.

use super::binding::Reservation;
use crate::api::cluster::parse_bytes;
use crate::api::tenant::{CONNECTION_LIMIT_FACTOR, SecretFormat, TenantSpec};
use std::collections::HashMap;

/// The quota of a new tenant that names none. A default cluster has room for twenty.
pub(super) const DEFAULT_QUOTA_BYTES: i64 = 256 << 20;
/// Kamaji turns the API server's compaction off, unless it knows the field `exclusive`. An API
/// server that does compact keeps at most ten minutes, so this limit then has no effect.
const KAMAJI_HISTORY_SECONDS: i64 = 900;

/// Limits by name, as in the server's API.
pub(super) type Limits = HashMap<String, i64>;

/// The limits that a Tenant may set. Other limits, such as `weight`, could be raised at the cost of
/// other tenants, so only the platform's administrators set those.
pub(super) const SETTABLE_LIMITS: [&str; 13] = [
    "auto-compaction-seconds",
    "deleted-keys",
    "key-bytes",
    "keys",
    "leases",
    "requests-per-second",
    "roles",
    "streams",
    "units-per-second",
    "user-quota-bytes",
    "users",
    "value-bytes",
    "watches",
];

/// Validates the limits, and returns what the spec asks to reserve. Without a quota, that is
/// `default_bytes`.
pub(super) fn requested(spec: &TenantSpec, default_bytes: i64) -> Result<Reservation, String> {
    if let Some(name) = spec
        .limits
        .keys()
        .find(|name| !SETTABLE_LIMITS.contains(&name.as_str()))
    {
        return Err(format!(
            "A Tenant cannot set the limit {name}, but only {}.",
            SETTABLE_LIMITS.join(", ")
        ));
    }
    let bytes = spec
        .quota
        .as_deref()
        .map_or(Some(default_bytes), parse_bytes)
        .ok_or("The quota must be a size such as 500Mi.")?;
    Ok(Reservation {
        bytes,
        connections: spec.connections,
    })
}

/// The limits for the server, capped by the cluster's `default-limits`. Also returns a message
/// about the first limit that was capped.
pub(super) fn effective(
    spec: &TenantSpec,
    granted: Reservation,
    defaults: &Limits,
) -> (Limits, Option<String>) {
    let mut limits = spec.limits.clone();
    limits.retain(|name, _| SETTABLE_LIMITS.contains(&name.as_str()));
    limits.insert("bytes".to_owned(), granted.bytes);
    limits.insert("connections".to_owned(), granted.connections);
    let mut capped = None;
    for (name, value) in &mut limits {
        match defaults.get(name) {
            // Here, 0 keeps the history for ever.
            Some(0) if name == "auto-compaction-seconds" => {}
            Some(&max) if max < *value => {
                *value = max;
                capped.get_or_insert(format!(
                    "The platform caps the limit {name} at {max}. Ask for no more."
                ));
            }
            _ => {}
        }
    }
    if spec.secret.format == SecretFormat::Kamaji {
        let name = "auto-compaction-seconds";
        let shorter = defaults
            .get(name)
            .filter(|it| (1..KAMAJI_HISTORY_SECONDS).contains(*it));
        limits
            .entry(name.to_owned())
            .or_insert(*shorter.unwrap_or(&KAMAJI_HISTORY_SECONDS));
    }
    (limits.into_iter().collect(), capped)
}

/// What these limits need of a cluster's capacity.
pub(super) fn reservation(limits: &Limits) -> Reservation {
    let value = |name| limits.get(name).copied().unwrap_or_default();
    Reservation {
        bytes: value("bytes"),
        connections: value("connections"),
    }
}

/// Raises the limit of connections by [`CONNECTION_LIMIT_FACTOR`], as far as the cluster's
/// `default-limits` permit. The result is no longer valid for [`reservation`].
pub(super) fn add_room_for_drained_connections(limits: &mut Limits, defaults: &Limits) {
    if let Some(limit) = limits.get_mut("connections") {
        let max = defaults.get("connections").copied().unwrap_or(i64::MAX);
        *limit = limit
            .saturating_mul(CONNECTION_LIMIT_FACTOR.into())
            .min(max);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn limits_raise_neither_a_share_nor_a_reservation() {
        for name in [
            "weight",
            "bytes",
            "connections",
            "request-bytes",
            "txn-operations",
        ] {
            let spec = serde_json::from_value(json!({"limits": {name: 1000}})).unwrap();
            assert!(requested(&spec, 100).is_err());
            let (limits, _) = effective(&spec, Reservation::default(), &Limits::new());
            assert_ne!(limits.get(name), Some(&1000));
        }
    }

    #[test]
    fn a_tenant_for_kamaji_is_compacted_even_if_the_platform_compacts_no_other() {
        let spec = serde_json::from_value(json!({"secret": {"format": "Kamaji"}})).unwrap();
        let name = "auto-compaction-seconds";
        for (default, expected) in [(0, 900), (60, 60), (86_400, 900)] {
            let defaults = [(name.to_owned(), default)].into();
            let (limits, capped) = effective(&spec, Reservation::default(), &defaults);
            assert_eq!((limits[name], capped), (expected, None));
        }
    }

    #[test]
    fn drained_connections_get_room_within_the_default_limit() {
        let connections = |value| Limits::from([("connections".to_owned(), value)]);
        for (defaults, expected) in [(Limits::new(), 400), (connections(300), 300)] {
            let mut limits = connections(200);
            add_room_for_drained_connections(&mut limits, &defaults);
            assert_eq!(limits, connections(expected));
        }
    }

    #[test]
    fn the_default_limits_are_upper_bounds() {
        let spec = serde_json::from_value(json!({"limits": {"keys": 11, "users": 9}})).unwrap();
        let names = ["bytes", "keys", "users"];
        let defaults = names.map(|name| (name.to_owned(), 10)).into();
        let (limits, capped) = effective(&spec, requested(&spec, 100).unwrap(), &defaults);
        assert_eq!(names.map(|name| limits[name]), [10, 10, 9]);
        assert!(capped.is_some());
    }
}
