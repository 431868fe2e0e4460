//! Tenants in the formats `simple`, `table` and `json`.

use std::{
    borrow::Cow,
    io::{self, Write},
};

use holdfast_client::status::format;
use holdfast_proto::admin::{Move, MovePhase, Tenant, TenantMode, TenantUsage};

use super::{go_json::Object, printable, table, utc};

const COLUMNS: &[&str] = &[
    "name",
    "ID",
    "state",
    "created",
    "data removed",
    "limits",
    "client CAs",
    "owner",
];

pub(super) const CLUSTER_USAGE_COLUMNS: &[&str] = &[
    "name",
    "keys",
    "size",
    "quota",
    "revision",
    "leases",
    "watch streams",
    "users",
    "connections",
    "requests/s",
    "units/s",
    "last backup",
];

/// The columns of `tenant usage` in the format `simple`. Request units would need an explanation:
/// one `access apply`, as in `tenant create --out`, costs as much as 600 small puts.
const SIMPLE_USAGE_COLUMNS: &[&str] = &[
    "name",
    "keys",
    "size",
    "quota",
    "connections",
    "requests/s",
    "last backup",
];

const USAGE_COLUMNS: &[&str] = &[
    "name",
    "keys",
    "size",
    "revision",
    "leases",
    "watch streams",
    "users",
    "connections",
    "requests",
    "received",
    "sent",
];

/// The mode, the alarms, the conditions and the phase of a move, or `deleted` or `moved`.
pub(super) fn state(tenant: &Tenant) -> Cow<'static, str> {
    let mut problems = [&tenant.alarms[..], &tenant.conditions].concat();
    if let Some(last) = &tenant.last_move {
        match last.phase() {
            MovePhase::Moved => return "moved".into(),
            // `fenced` is a condition, too.
            MovePhase::Aborted | MovePhase::Received | MovePhase::Fenced => {}
            _ => problems.push(phase(last)),
        }
    }
    let problems = problems.join(" ");
    match tenant.purged_at_unix {
        0 if problems.is_empty() => mode(tenant),
        0 if tenant.mode() == TenantMode::Active => problems.into(),
        0 => format!("{} {problems}", mode(tenant)).into(),
        _ => "deleted".into(),
    }
}

/// The mode in the words of the command line, or the number of an unknown mode.
pub(super) fn mode(tenant: &Tenant) -> Cow<'static, str> {
    match TenantMode::try_from(tenant.mode) {
        Ok(TenantMode::Active) => "active".into(),
        Ok(TenantMode::ReadOnly) => "read-only".into(),
        Ok(TenantMode::Frozen) => "frozen".into(),
        Ok(TenantMode::Unspecified) | Err(_) => tenant.mode.to_string().into(),
    }
}

pub(super) fn phase(last: &Move) -> String {
    let name = last.phase().as_str_name();
    name.trim_start_matches("MOVE_PHASE_").to_lowercase()
}

/// The phase of a move, and its message.
pub(crate) fn move_text(last: &Move) -> String {
    let mut text = phase(last);
    if last.hold && last.phase() == MovePhase::Following {
        text += " until --finish";
    }
    match last.message.as_str() {
        "" => text,
        message => format!("{text}: {message}"),
    }
}

/// The limits that are set, ordered by name.
pub(super) fn limits(tenant: &Tenant) -> Vec<(&str, i64)> {
    let limits = tenant.limits.iter();
    let mut limits: Vec<_> = limits
        .map(|(name, value)| (name.as_str(), *value))
        .collect();
    limits.sort_unstable();
    limits
}

/// The tenants in the format `table`.
pub(super) fn rows(tenants: &[Tenant]) -> (&'static [&'static str], Vec<Vec<String>>) {
    with_owners(COLUMNS, tenants, row)
}

/// Appends the owner's name to the `cells` of each tenant. If no tenant has an owner, the last of
/// `columns` is left out instead.
fn with_owners(
    columns: &'static [&'static str],
    tenants: &[Tenant],
    cells: fn(&Tenant) -> Vec<String>,
) -> (&'static [&'static str], Vec<Vec<String>>) {
    let mut rows = Vec::from_iter(tenants.iter().map(cells));
    if tenants.iter().all(|tenant| tenant.owner.is_none()) {
        return (&columns[..columns.len() - 1], rows);
    }
    for (row, tenant) in rows.iter_mut().zip(tenants) {
        row.push(tenant.owner.as_ref().map_or("-", |it| &it.name).to_owned());
    }
    (columns, rows)
}

fn row(tenant: &Tenant) -> Vec<String> {
    vec![
        tenant.name.clone(),
        tenant.id.to_string(),
        state(tenant).into_owned(),
        time(tenant.created_at_unix),
        time(tenant.purged_at_unix),
        limits_text(tenant),
        client_cas(tenant).to_string(),
    ]
}

fn size(bytes: i64) -> String {
    format::bytes(bytes as f64)
}

/// A tenant's usage. If none is reported, it is zero only for a tenant without conditions and
/// without cluster-wide figures. Otherwise it is unknown: a tenant in quarantine must not look
/// empty.
pub(super) fn known_usage(tenant: &Tenant) -> Option<TenantUsage> {
    let is_empty = tenant.conditions.is_empty() && tenant.cluster_usage.is_none();
    tenant.usage.or_else(|| is_empty.then(Default::default))
}

pub(super) fn cluster_usage_row(tenant: &Tenant) -> Vec<String> {
    let (usage, cluster) = (known_usage(tenant), tenant.cluster_usage.as_ref());
    let count = |field: fn(TenantUsage) -> i64| usage.map(|usage| field(usage).to_string());
    let cells = [
        Some(tenant.name.clone()),
        count(|usage| usage.keys),
        usage.map(|usage| size(usage.bytes)),
        cluster.map(|cluster| match cluster.quota_bytes {
            Some(quota) => format::bytes(quota as f64),
            None => "none".to_owned(),
        }),
        count(|usage| usage.revision),
        count(|usage| usage.leases),
        count(|usage| usage.watch_streams),
        count(|usage| usage.users),
        count(|usage| usage.connections),
        cluster.map(|cluster| cluster.requests_per_second.to_string()),
        cluster.map(|cluster| cluster.units_per_second.to_string()),
        cluster.map(|cluster| time(cluster.last_backup_at_unix)),
    ];
    cells
        .map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
        .into()
}

fn usage_row(tenant: &Tenant) -> Vec<String> {
    let Some(usage) = known_usage(tenant) else {
        let mut row = vec![tenant.name.clone()];
        row.resize(USAGE_COLUMNS.len(), "-".to_owned());
        return row;
    };
    vec![
        tenant.name.clone(),
        usage.keys.to_string(),
        size(usage.bytes),
        usage.revision.to_string(),
        usage.leases.to_string(),
        usage.watch_streams.to_string(),
        usage.users.to_string(),
        usage.connections.to_string(),
        usage.requests.to_string(),
        size(usage.received_bytes),
        size(usage.sent_bytes),
    ]
}

/// Prints a list of tenants in the format `simple`.
pub(super) fn print_states(tenants: &[Tenant], out: &mut Vec<u8>) -> io::Result<()> {
    let cells = |tenant: &Tenant| vec![tenant.name.clone(), state(tenant).into_owned()];
    let (columns, rows) = with_owners(&["name", "state", "owner"], tenants, cells);
    table::print_plain(columns, &rows, out)
}

/// Prints the usage of tenants in the format `simple`.
pub(super) fn print_usage(tenants: &[Tenant], out: &mut Vec<u8>) -> io::Result<()> {
    let row = |tenant| {
        let cells = CLUSTER_USAGE_COLUMNS.iter().zip(cluster_usage_row(tenant));
        let shown = cells.filter(|(column, _)| SIMPLE_USAGE_COLUMNS.contains(column));
        shown.map(|(_, cell)| cell).collect()
    };
    let rows = Vec::from_iter(tenants.iter().map(row));
    table::print_plain(SIMPLE_USAGE_COLUMNS, &rows, out)
}

/// Who has made client certificates optional; empty if nobody has.
pub(super) fn certificates(tenant: &Tenant) -> &'static str {
    match (
        tenant.certificates_optional_by_platform,
        tenant.certificates_optional_by_tenant,
    ) {
        (true, true) if tenant.host_name.is_empty() => "required, for lack of --tenant-domain",
        (true, true) => "optional",
        (true, false) => "required by the tenant",
        (false, true) => "required by the platform",
        (false, false) => "",
    }
}

/// Prints one tenant in the format `simple`: a line for each column of both tables, and its
/// identity.
pub(super) fn print(tenant: &Tenant, out: &mut Vec<u8>) -> io::Result<()> {
    let identity = [
        ("first CA expires", time(tenant.client_ca_expires_at_unix)),
        (
            "accepts platform CA",
            tenant.accepts_platform_ca.to_string(),
        ),
        ("UID", tenant.uid.clone()),
        ("challenge", tenant.challenge.clone()),
    ];
    let identity = identity.into_iter().filter(|_| !tenant.uid.is_empty());
    let mut location = vec![
        ("host name", tenant.host_name.clone()),
        ("client URL", tenant.client_url.clone()),
        ("certificates", certificates(tenant).to_owned()),
    ];
    if let Some(last) = &tenant.last_move {
        location.push(("move", move_text(last)));
        location.push(("move target", last.target_urls.join(",")));
    }
    location.retain(|(_, value)| !value.is_empty());
    let usage = USAGE_COLUMNS.iter().copied().zip(usage_row(tenant)).skip(1);
    let (columns, cells) = rows(std::slice::from_ref(tenant));
    let general = columns.iter().copied().zip(cells.concat());
    for (column, value) in general.chain(identity).chain(location).chain(usage) {
        writeln!(out, "{column}: {}", printable(&value))?;
    }
    Ok(())
}

pub(super) fn json(tenant: &Tenant, o: &mut Object<'_>) {
    o.text("name", &tenant.name);
    o.number("id", tenant.id);
    o.text_unless_empty("uid", &tenant.uid);
    o.text("mode", &mode(tenant));
    o.texts_unless_empty("alarms", &tenant.alarms);
    o.texts_unless_empty("conditions", &tenant.conditions);
    o.number("created_at_unix", tenant.created_at_unix);
    o.number_unless_zero("purged_at_unix", tenant.purged_at_unix);
    o.object("limits", |o| {
        for (name, value) in limits(tenant) {
            o.number(name, value);
        }
    });
    o.text_unless_empty("client_ca_pem", &tenant.client_ca_pem);
    o.number_unless_zero(
        "client_ca_expires_at_unix",
        tenant.client_ca_expires_at_unix,
    );
    o.bool_if_true("accepts_platform_ca", tenant.accepts_platform_ca);
    o.bool_if_true(
        "certificates_optional_by_platform",
        tenant.certificates_optional_by_platform,
    );
    o.bool_if_true(
        "certificates_optional_by_tenant",
        tenant.certificates_optional_by_tenant,
    );
    o.text_unless_empty("challenge", &tenant.challenge);
    o.text_unless_empty("host_name", &tenant.host_name);
    o.text_unless_empty("client_url", &tenant.client_url);
    if let Some(owner) = &tenant.owner {
        o.object("owner", |o| o.text("name", &owner.name));
    }
    if let Some(last) = &tenant.last_move {
        o.object("last_move", |o| {
            o.text("phase", &phase(last));
            o.text_unless_empty("reference", &last.reference);
            o.texts_unless_empty("target_urls", &last.target_urls);
            o.bool_if_true("hold", last.hold);
            o.text_unless_empty("message", &last.message);
        });
    }
    if let Some(cluster) = &tenant.cluster_usage {
        o.object("cluster_usage", |o| {
            o.number("requests_per_second", cluster.requests_per_second);
            o.number("units_per_second", cluster.units_per_second);
            if let Some(quota) = cluster.quota_bytes {
                o.number("quota_bytes", quota);
            }
            o.number_unless_zero("last_backup_at_unix", cluster.last_backup_at_unix);
            let missing = cluster
                .missing_members
                .iter()
                .map(|member| member.name.clone());
            o.texts_unless_empty("missing_members", &Vec::from_iter(missing));
            o.texts_unless_empty("quarantined_on", &cluster.quarantined_on);
        });
    }
    let Some(usage) = known_usage(tenant) else {
        return;
    };
    o.object("usage", |o| {
        o.number("keys", usage.keys);
        o.number("bytes", usage.bytes);
        o.number("revision", usage.revision);
        o.number("leases", usage.leases);
        o.number("watch_streams", usage.watch_streams);
        o.number("users", usage.users);
        o.number("connections", usage.connections);
        o.number("requests", usage.requests);
        o.number("received_bytes", usage.received_bytes);
        o.number("sent_bytes", usage.sent_bytes);
        o.number("units", usage.units);
    });
}

fn time(unix_seconds: i64) -> String {
    match unix_seconds {
        0 => "-".to_owned(),
        at => utc::text(at),
    }
}

fn limits_text(tenant: &Tenant) -> String {
    let limits = limits(tenant).into_iter();
    let texts: Vec<_> = limits
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    match texts.as_slice() {
        [] => "-".to_owned(),
        _ => texts.join(" "),
    }
}

fn client_cas(tenant: &Tenant) -> usize {
    let pem = &tenant.client_ca_pem;
    pem.matches("-----BEGIN CERTIFICATE-----").count()
}
