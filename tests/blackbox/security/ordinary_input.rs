//! A security action takes effect or fails, also with the files of other tools and with typing
//! errors.

use crate::data::{ctl_of, run};
use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use holdfast_harness::{
    Server, holdfast_only, outcome,
    security::{Site, TlsServer, holdfastctl},
};
use std::{fs, process::Command};

/// The platform's root, in the folder of a site.
struct Administrator<'a> {
    site: &'a Site,
    server: TlsServer<'a>,
}

impl<'a> Administrator<'a> {
    fn of(site: &'a Site) -> Self {
        let server = site.strict(&[]);
        Administrator { site, server }
    }

    fn run(&self, arguments: &str) -> String {
        run(self.site, &self.server, "default", arguments)
    }

    #[track_caller]
    fn fails(&self, arguments: &str, cause: &str) {
        let error = outcome(&mut ctl_of(self.site, &self.server, "default", arguments));
        let error = error.unwrap_err();
        assert!(error.contains(cause), "{arguments}: {error}");
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.site.path(name), text).unwrap();
    }

    /// Whether a certificate of root is served. Any refusal must be for a revocation.
    fn serves(&self, certificate: &Issued) -> bool {
        certificate.write(&self.site.path(""), "shown").unwrap();
        let mut get = ctl_of(self.site, &self.server, "default", "get k");
        let result = outcome(get.args(["--cert=shown.crt", "--key=shown.key"]));
        let result = result.inspect_err(|error| assert!(error.contains("revoked"), "{error}"));
        result.is_ok()
    }
}

fn root_of(ca: &TestCa) -> Issued {
    ca.issue(&TestLeaf::client("root")).unwrap()
}

fn first_block(pem: &str) -> &str {
    pem.split_inclusive("-----END CERTIFICATE-----\n")
        .next()
        .unwrap()
}

#[test]
fn a_list_of_cfssl_revokes_its_certificates_or_the_command_fails() {
    holdfast_only!();
    let site = Site::new();
    let admin = Administrator::of(&site);
    let write_list = |ca: &TestCa, name: &str, revoked: &Issued| {
        let list = TestCrl::of(&[revoked]).signed_like_cfssl(&ca.itself(), name);
        admin.write("list.crl", &list.unwrap());
    };
    let stolen = root_of(&site.ca);
    assert!(admin.serves(&stolen));
    write_list(&site.ca, "the clients' CA", &stolen);
    let printed = admin.run("cert revoke --crl list.crl");
    assert!(printed.contains(&format!("Matches certificate {}", stolen.serial_hex)));
    assert!(!admin.serves(&stolen));
    admin.run("cert unrevoke --crl list.crl");
    assert!(admin.serves(&stolen));

    // The members know an intermediate CA only from its clients.
    let team = site.ca.intermediate("team").unwrap();
    let [unseen, seen, innocent] = [(); 3].map(|()| root_of(&team));
    write_list(&team, "team", &unseen);
    admin.fails("cert revoke --crl list.crl --allow-unknown", "--issuer");
    admin.fails(
        "cert revoke --crl list.crl --allow-unknown --issuer ca.crt",
        "no CA",
    );
    admin.write("team.crt", team.cert_pem());
    admin.run("cert revoke --crl list.crl --allow-unknown --issuer team.crt");
    assert!(!admin.serves(&unseen));
    assert!(admin.serves(&seen));
    write_list(&team, "team", &seen);
    admin.run("cert revoke --crl list.crl");
    assert!(!admin.serves(&seen));
    assert!(admin.serves(&innocent));

    // A later certificate of a CA may have another name than its clients and its list have.
    let branch = site.ca.intermediate("branch").unwrap();
    let client = root_of(&branch);
    let later = TestLeaf {
        is_ca: true,
        key_pem: Some(branch.itself().key_pem.to_string()),
        ..TestLeaf::client("Branch")
    };
    admin.write("later.crt", &site.ca.issue(&later).unwrap().cert_pem);
    branch
        .write_revocation_list(&site.path(""), "list", &TestCrl::of(&[&client]))
        .unwrap();
    admin.run("cert revoke --crl list.crl --allow-unknown --issuer later.crt");
    assert!(!admin.serves(&client));
}

#[test]
fn a_chain_revokes_its_clients_and_a_ca_is_revoked_only_from_a_file_of_its_own() {
    holdfast_only!();
    let site = Site::new();
    let admin = Administrator::of(&site);
    let team = site.ca.intermediate("team").unwrap();
    let [first, second, innocent] = [(); 3].map(|()| root_of(&team));
    let root_ca = site.ca.cert_pem();
    let team_ca = first_block(team.cert_pem());
    let leaked = [&first, &second].map(|leaf| first_block(&leaf.cert_pem));
    admin.write(
        "chain.pem",
        &[team_ca, leaked[0], root_ca, leaked[1]].concat(),
    );
    assert!(admin.serves(&first));
    let printed = admin.run("cert revoke chain.pem");
    for leaf in [&first, &second] {
        assert!(printed.contains(&format!("Certificate {} (CN=root)", leaf.serial_hex)));
        assert!(!admin.serves(leaf));
    }
    admin.write("cas.pem", &[team_ca, root_ca].concat());
    admin.fails("cert revoke cas.pem", "only that CA");
    assert!(admin.serves(&innocent));

    admin.write("team.pem", team_ca);
    let printed = admin.run("cert revoke team.pem");
    assert!(printed.contains("(CN=team), with all certificates below it"));
    assert!(!admin.serves(&innocent));
}

#[test]
fn a_search_with_a_typing_error_fails_instead_of_finding_nothing() {
    holdfast_only!();
    let site = Site::new();
    let admin = Administrator::of(&site);
    admin.run("del k");
    for (condition, cause) in [
        ("--rpc=DeleteRange", "the nearest is KV/DeleteRange"),
        ("--rpc=Kv/*", "no RPC matches"),
        ("--outcome=refused", "expected ok, denied"),
        ("--certificate=1267650600228229401496703205376", "give 1000"),
        ("--since=2027-13-01", "expected a time"),
        ("--until=2027-1", "expected a time"),
    ] {
        admin.fails(&format!("tenant audit {condition}"), cause);
    }
    for flag in ["rpc", "outcome", "since", "until", "key-name", "key-prefix"] {
        admin.fails(&format!("tenant audit --{flag}="), "a value is required");
    }
    assert_eq!(
        admin.run("tenant audit --rpc=KV/Delete*").lines().count(),
        1
    );
    assert_eq!(
        admin.run("tenant audit --principal=nobody --key-name=nothing"),
        ""
    );
}

#[test]
fn a_member_does_not_start_with_a_typing_error_in_its_audit_rules() {
    holdfast_only!();
    let site = Site::new();
    for (rule, cause) in [
        ("{outcome: , level: none}", "is empty"),
        ("{rpc: Auth/AddUser, level: keys}", "no RPC matches"),
    ] {
        fs::write(site.path("rules"), format!("rules: [{rule}]")).unwrap();
        let flag = format!("--audit-rules-file={}", site.path("rules").display());
        let exit = Server::refusal(holdfast_harness::ServerOptions::platform().flag(flag));
        assert!(exit.logged(cause), "{exit:?}");
    }
}

#[test]
fn the_client_reads_its_files_from_pipes() {
    holdfast_only!();
    let site = Site::new();
    let admin = Administrator::of(&site);
    admin.run("put k through-pipes");
    let with_pipes = |command: &str| {
        let files = "--cacert <(cat ca.crt) --cert <(cat root.crt) --key <(cat root.key)";
        let script = format!(
            "$0 --endpoints=127.0.0.1:{} {files} {command}",
            admin.server.port
        );
        let mut shell = Command::new("bash");
        shell
            .envs(holdfast_harness::CTL_TIMEOUTS)
            .current_dir(site.path(""));
        outcome(shell.args(["-c", &script]).arg(holdfastctl())).unwrap()
    };
    assert!(with_pipes("get k").contains("through-pipes"));
    // This command reads --cacert a second time.
    with_pipes("tenant create acme --out acme");
    let copied = fs::read_to_string(site.path("acme/server-ca.crt")).unwrap();
    assert_eq!(copied, site.ca.cert_pem());
}
