//! The pages of settings, RPCs and metrics in docs/reference/ are made from the code.
//! `UPDATE_GOLDEN=1` rewrites them.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_auth::{HTTP_POLICIES, HttpPolicy, POLICIES, Policy};
use holdfast_metrics::{Gauges, Metrics, Rpc, RpcKind, TenantGauges};
use holdfast_telemetry::{Family, families_registered_by};
use holdfast_terminal::markdown::{escape, generated_page, item, paragraph};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[track_caller]
fn compare(name: &str, page: &str) {
    let path = repository().join(name);
    let page = format!("{}\n", page.trim_end());
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "{name} is stale: run UPDATE_GOLDEN=1 cargo test --workspace reference"
    );
}

#[test]
fn the_reference_page_of_settings_is_current() {
    let mut page = generated_page("Settings of holdfast");
    page += &paragraph(
        "A setting can be a flag, an environment variable, or a key in the YAML file that `--config-file` names. Flags \
         override variables, and variables override the file. A file key `a/b` is the key `b` in the section `a`. \
         `holdfast --print-config` shows each value and where it came from. Durations are written as `300ms`, `5s` or `1h30m`.",
    );
    let settings = holdfast_config::settings_reference();
    for section in settings.chunk_by(|one, next| one.section == next.section) {
        page += &format!("## {}\n\n", section[0].section);
        for setting in section {
            let default = Some(setting.default).filter(|default| !default.is_empty());
            let facts = [
                ("Default", default),
                ("Variable", setting.variable.as_deref()),
                ("File key", setting.file_key),
            ];
            let mut text = format!("**`--{}`**: {}", setting.name, escape(&setting.description));
            for (what, value) in facts {
                text.extend(value.map(|value| format!(" {what}: `{value}`.")));
            }
            page += &item(&text);
        }
        page.push('\n');
    }
    compare("docs/reference/settings.md", &page);
}

/// Who may call an RPC. Some handlers require more than the policy: see their `RequiredRole`.
fn callers(rpc: Rpc, policy: Policy) -> &'static str {
    match (rpc.method(), policy) {
        ("UserGet" | "UserChangePassword" | "GetUserLimits", _) => {
            "the user itself, or a tenant administrator"
        }
        ("RoleGet" | "GetRoleLimits", _) => "a user with that role, or a tenant administrator",
        ("UserGrantRole" | "UserRevokeRole", _) => {
            "a tenant administrator; for the platform's role, a platform administrator"
        }
        ("Alarm", _) => "any user may list alarms; a tenant administrator may change them",
        ("Health", _) => "any user; only a platform administrator gets the report",
        ("Top", _) => "a tenant administrator; in the tenant `default`, a platform administrator",
        (_, Policy::Public) => "anyone",
        (_, Policy::Authenticated) => "any user",
        (_, Policy::KeyScoped) => "a user with permission on the keys",
        (_, Policy::TenantAdmin) => "a tenant administrator",
        (_, Policy::PlatformAdmin) => "a platform administrator",
    }
}

const CALLERS: [&str; 5] = [
    "**Anyone** is whoever can connect. The listener may still require a client certificate.",
    "**Any user** has authenticated with a certificate or a token.",
    "**A user with permission on the keys** has roles that cover all keys that the request reads or writes. For a lease, \
     these are its keys. In profile `strict`, leases also have owners: see [the differences](../../docs/DIFFERENCES.md#leases).",
    "**A tenant administrator** has the role `root` in the tenant of the connection.",
    "**A platform administrator** has the role `root` or `holdfast:platform-admin` in the tenant `default`: see \
     [tenants](../../docs/tenants.md).",
];

#[test]
fn the_reference_page_of_rpcs_is_current() {
    let mut page = generated_page("RPCs, and who may call them");
    page += &paragraph(
        "The server refuses every RPC that is not listed here. A path of the [JSON gateway](../../docs/gateway.md) has the rule \
         of its RPC. With authentication on, these are the callers:",
    );
    page.extend(CALLERS.map(item));
    let mut service = "";
    for (path, policy) in POLICIES {
        let rpc = Rpc::from_path(path).unwrap();
        if std::mem::replace(&mut service, rpc.service()) != service {
            page += &format!(
                "\n## {service}\n\n| RPC | streams | who may call it |\n| --- | --- | --- |\n"
            );
        }
        let streams = match rpc.kind() {
            RpcKind::Unary => "no",
            RpcKind::ServerStream => "responses",
            RpcKind::BidiStream => "both ways",
        };
        page += &format!(
            "| `{}` | {streams} | {} |\n",
            rpc.method(),
            callers(rpc, *policy)
        );
    }
    page += "\n## HTTP pages\n\n";
    page += &paragraph(
        "In profile `etcd`, and on `--listen-metrics-urls`, all pages are open to anyone.",
    );
    page += "| path | who may read it |\n| --- | --- |\n";
    for (path, policy) in HTTP_POLICIES {
        let readers = match policy {
            HttpPolicy::Public => "anyone",
            HttpPolicy::Authenticated => "any user",
        };
        page += &format!("| `{path}` | {readers} |\n");
    }
    compare("docs/reference/rpcs.md", &page);
}

/// Every metric, also those that appear only with a setting or after an event.
fn families() -> Vec<Family> {
    let mut families = families_registered_by(|| {
        let metrics = Metrics::new(true);
        metrics.register_backups();
        metrics.register_traces();
        let _ = metrics.render(&Gauges {
            tenants: vec![TenantGauges::default()],
            ..Gauges::default()
        });
    });
    families.sort();
    families
}

#[test]
fn the_reference_page_of_metrics_is_current() {
    let mut page = generated_page("Metrics");
    page += &paragraph(
        "`/metrics` serves these in the text format of Prometheus. A metric with labels may appear only after its first \
         event. `holdfast_backup_*` needs `--backup-url`, `holdfast_traces_*` needs `--enable-distributed-tracing`, and \
         `grpc_server_handling_seconds` needs `--metrics=extensive`. \
         A histogram has the series `_bucket`, `_sum` and `_count`.",
    );
    let section_of = |family: &Family| match family.name.split('_').next() {
        Some("holdfast") => "Holdfast's own",
        Some("etcd" | "grpc") => "With etcd's names",
        _ => "The process",
    };
    let families = families();
    for section in ["With etcd's names", "Holdfast's own", "The process"] {
        page += &format!("## {section}\n\n");
        for family in families.iter().filter(|one| section_of(one) == section) {
            let labels = match family.labels.is_empty() {
                true => String::new(),
                false => format!(" by `{}`", family.labels.join("`, `")),
            };
            let (name, kind, help) = (&family.name, &family.kind, escape(&family.help));
            page += &item(&format!("**`{name}`** ({kind}{labels}): {help}"));
        }
        page.push('\n');
    }
    compare("docs/reference/metrics.md", &page);
}

/// Detects a metric that is registered by code that [`families`] does not call.
#[test]
fn every_metric_in_the_sources_is_on_the_page() {
    let known: Vec<String> = families().into_iter().map(|family| family.name).collect();
    let crates = fs::read_dir(repository()).unwrap().flatten();
    let mut waiting: Vec<PathBuf> = crates.map(|one| one.path().join("src")).collect();
    let mut checked = 0;
    while let Some(path) = waiting.pop() {
        waiting.extend(
            fs::read_dir(&path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|one| one.path()),
        );
        let source = fs::read_to_string(&path).unwrap_or_default();
        let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
        if !code.contains("Registrar") || path.ends_with("tests.rs") {
            continue;
        }
        let is_name = |text: &&str| {
            (text.starts_with("holdfast_") || text.starts_with("etcd_")) && !text.contains(' ')
        };
        for name in code.split('"').filter(is_name) {
            assert!(known.iter().any(|one| one == name), "{name} in {path:?}");
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
}
