//! `holdfastctl` as the administrators and jobs of a tenant use it.

use holdfast_tests::security::{Secured, Site, holdfastctl};
use holdfast_tests::{CTL_TIMEOUTS, holdfast_only, outcome};
use std::process::Command;

/// A caller is the path of its certificate and key, without their extensions.
const PLATFORM: &str = "root";
const ROOT: &str = "acme/client";

/// A server with the tenant `acme`.
struct Acme<'a> {
    site: &'a Site,
    server: Secured<'a>,
}

impl<'a> Acme<'a> {
    fn create(site: &'a Site, flags: &str) -> Self {
        site.client("root").write(&site.path(""), PLATFORM).unwrap();
        let server = site.strict(&[]);
        let acme = Acme { site, server };
        acme.says(PLATFORM, &format!("tenant create acme --out=acme {flags}"));
        acme
    }

    fn run(&self, caller: &str, arguments: &str) -> Result<String, String> {
        let endpoint = format!("https://127.0.0.1:{}", self.server.port);
        outcome(
            Command::new(holdfastctl())
                .envs(CTL_TIMEOUTS)
                .env("ETCDCTL_ENDPOINTS", endpoint)
                .env("ETCDCTL_CACERT", "ca.crt")
                .env("ETCDCTL_CERT", format!("{caller}.crt"))
                .env("ETCDCTL_KEY", format!("{caller}.key"))
                .current_dir(self.site.path(""))
                .args(arguments.split_whitespace()),
        )
    }

    #[track_caller]
    fn says(&self, caller: &str, arguments: &str) -> String {
        self.run(caller, arguments).expect(arguments)
    }

    #[track_caller]
    fn refuses(&self, caller: &str, arguments: &str, parts: &[&str]) {
        let said = self.run(caller, arguments).expect_err(arguments);
        for part in parts {
            assert!(said.contains(part), "{arguments}: no {part:?} in {said}");
        }
    }

    fn anyone(&self) -> &'static str {
        self.says(
            ROOT,
            "cert create-client --tenant=acme --no-user --out=acme",
        );
        "acme/client-anyone"
    }
}

#[test]
fn a_tenants_certificate_without_a_user_permits_a_login() {
    holdfast_only!();
    let site = Site::new();
    let acme = Acme::create(&site, "");
    let anyone = acme.anyone();
    acme.says(ROOT, "user add alice:long-enough-password");
    acme.says(anyone, "--user=alice:long-enough-password user get alice");
    acme.refuses(anyone, "user get alice", &["user name is empty"]);
}
