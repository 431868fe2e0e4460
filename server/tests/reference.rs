//! The pages of settings and RPCs in docs/reference/ are made from the code.
//! `UPDATE_GOLDEN=1` rewrites them.

#![expect(
    clippy::unwrap_used,
    reason = "test code: a panic is the report of a failure"
)]

use holdfast_auth::{HTTP_POLICIES, HttpPolicy, Policy};
use holdfast_proto::{Rpc, rpc::Streaming};
use holdfast_runtime::terminal::markdown::{escape, generated_page, item, paragraph};
use std::{
    env, fs,
    path::{Path, PathBuf},
};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

#[track_caller]
fn assert_page_is_current(name: &str, page: &str) {
    let path = repository().join(name);
    let page = format!("{}\n", page.trim_end());
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "{name} is stale: run UPDATE_GOLDEN=1 cargo test reference"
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
    assert_page_is_current("docs/reference/settings.md", &page);
}

/// Who may call an RPC. Some handlers require more than the policy: see their `RequiredRole`.
fn callers(rpc: Rpc) -> String {
    let text = match (rpc.row().method, rpc.row().policy) {
        ("UserChangePassword", _) => "the user itself, or a tenant administrator",
        ("UserGet" | "GetUserLimits" | "CanI", _) => "the user itself, or `holdfast:auditor`",
        ("RoleGet" | "GetRoleLimits", _) => "a user with that role, or `holdfast:auditor`",
        ("AccessApply", _) => "a tenant administrator; for a dry run, `holdfast:auditor`",
        ("UserGrantRole" | "UserRevokeRole", _) => {
            "a tenant administrator; for the platform's role, a platform administrator"
        }
        ("Alarm", _) => "any user may list alarms; `holdfast:maintenance` may change them",
        ("Health", _) => "any user; only a platform monitor gets the report",
        ("Top", _) => "`holdfast:monitoring`; in the tenant `default`, a platform monitor",
        (_, Policy::Public) => "anyone",
        (_, Policy::Authenticated) => "any user",
        (_, Policy::KeyScoped) => "a user with permission on the keys",
        (_, Policy::TenantAdmin) => "a tenant administrator",
        (_, Policy::PlatformAdmin) => "a platform administrator",
        (_, Policy::PlatformMonitor) => "a platform monitor",
        (_, Policy::Duty(duty)) => return format!("`{}`", duty.role()),
    };
    text.to_owned()
}

const CALLERS: [&str; 6] = [
    "**Anyone** is whoever can connect. The listener may still require a client certificate.",
    "**Any user** has authenticated with a certificate or a token.",
    "**A user with permission on the keys** has roles that cover all keys that the request reads or writes. For a lease, \
     these are its keys. In profile `strict`, leases also have owners: see [the differences](../../docs/reference/differences.md#leases).",
    "**A tenant administrator** has the role `root` in the tenant of the connection. It may also do what a \
     [built-in role](../../docs/reference/access-file.md) in these tables may.",
    "**A platform administrator** has the role `root` or `holdfast:platform-admin` in the tenant `default`: see \
     [tenants](../../docs/operations/tenants.md).",
    "**A platform monitor** is a platform administrator, or has `holdfast:monitoring` in `default`.",
];

#[test]
fn the_reference_page_of_rpcs_is_current() {
    let mut page = generated_page("RPCs, and who may call them");
    page += &paragraph(
        "The server refuses every RPC that is not listed here. A path of the [JSON gateway](../../docs/reference/gateway.md) has the rule \
         of its RPC. With authentication on, these are the callers:",
    );
    page.extend(CALLERS.map(item));
    let mut service = "";
    let mut all = Rpc::ALL.to_vec();
    all.sort_by_key(|rpc| rpc.row().path);
    for rpc in all {
        if std::mem::replace(&mut service, rpc.row().service) != service {
            page += &format!(
                "\n## {service}\n\n| RPC | streams | who may call it |\n| --- | --- | --- |\n"
            );
        }
        let streams = match rpc.row().streaming {
            Streaming::Unary => "no",
            Streaming::ServerStream => "responses",
            Streaming::BidiStream => "both ways",
        };
        page += &format!(
            "| `{}` | {streams} | {} |\n",
            rpc.row().method,
            callers(rpc)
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
    // The links above resolve from this file. In the book, they must not leave its root.
    let page = page.replace("../../docs/", "../");
    assert_page_is_current("docs/reference/rpcs.md", &page);
}
