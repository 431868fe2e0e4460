//! A tenant's revocations hold on all members, and wherever the tenant goes.

use super::{
    client::Client,
    side::{Side, pair_with, succeeds},
};
use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestCrl, TestLeaf};
use holdfast_harness::{
    PATIENCE, RawWatch,
    access::serial,
    cluster::{ClusterOptions, Tenant},
    eventually, holdfast_only, outcome, register_ca, watch_key,
    wire::{get, put},
};
use std::fmt::Debug;
use tonic::{Code, Status};

const REVOKED: &str = "the client certificate is revoked";

async fn start(size: usize, options: ClusterOptions) -> (Side, TestCa) {
    let side = Box::pin(Side::start(
        size,
        options,
        &[&TestCa::new("fleet").unwrap()],
    ))
    .await;
    let ca = TestCa::new("acme").unwrap();
    create_acme(&side, &ca).await;
    (side, ca)
}

pub(super) async fn create_acme(side: &Side, ca: &TestCa) {
    let file = ca.write_cert(&side.path(""), "acme-ca").unwrap();
    side.run(
        Tenant::Default,
        &format!("tenant create acme --client-ca={}", file.display()),
    );
    Box::pin(register_ca(&side.admin(), "acme", ca))
        .await
        .unwrap();
}

pub(super) fn root_of(ca: &TestCa) -> Issued {
    ca.issue(&TestLeaf::client("root")).unwrap()
}

#[track_caller]
pub(super) fn run(client: &Client, arguments: &str) -> String {
    outcome(&mut client.ctl(arguments)).unwrap()
}

#[track_caller]
fn assert_fails(client: &Client, arguments: &str, expected: &str) {
    let error = outcome(&mut client.ctl(arguments)).unwrap_err();
    assert!(error.contains(expected), "{error}");
}

#[track_caller]
pub(super) fn assert_revoked<T: Debug>(result: Result<T, Status>) {
    let status = result.unwrap_err();
    assert!(
        status.code() == Code::PermissionDenied && status.message().ends_with(REVOKED),
        "{status}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_ends_the_calls_streams_and_connections_of_one_certificate_on_all_members() {
    holdfast_only!();
    let (side, ca) = start(3, ClusterOptions::new()).await;
    let (leaked, owner) = (root_of(&ca), Client::new(&side, 0, &root_of(&ca)));
    let root = owner.wait_accepted().await;
    let (mut kept, _) = RawWatch::on(&root, watch_key("a")).await;
    let mut thieves = Vec::new();
    for member in 0..3 {
        let client = Client::new(&side, member, &leaked);
        let raw = client.wait_accepted().await;
        thieves.push((RawWatch::on(&raw, watch_key("a")).await.0, raw, client));
    }
    root.revoke_credentials(vec![serial(&leaked.serial_hex)])
        .await
        .unwrap();
    root.put(put("a", "secret")).await.unwrap();
    for (watch, raw, _) in &mut thieves {
        assert_revoked(raw.range(get("a")).await);
        assert_revoked(raw.put(put("a", "forged")).await);
        assert_revoked(raw.keep_alive(1).await);
        let end = watch.next().await;
        assert!(
            end.events.is_empty() && end.cancel_reason.ends_with(REVOKED),
            "{end:?}"
        );
    }
    for (member, (_, _, client)) in thieves.iter().enumerate() {
        let is_closed = async || {
            side.cluster
                .member(member)
                .log()
                .contains("its certificate is revoked")
                .then_some(())
        };
        eventually(PATIENCE, "the connection is closed", is_closed).await;
        assert_revoked(
            client
                .connect()
                .await
                .unwrap()
                .authenticate("root", "a guess")
                .await,
        );
    }
    // The owner's watch, with another certificate of the same user, has continued.
    assert_eq!(kept.events(1).await.len(), 1);
    // Leading zeros and the case of a serial number do not matter.
    run(
        &owner,
        &format!(
            "cert unrevoke --serial=00{}",
            leaked.serial_hex.to_uppercase()
        ),
    );
    run(&thieves[2].2, "get a");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_that_would_lock_out_or_have_no_effect_needs_a_flag() {
    holdfast_only!();
    let (side, ca) = start(1, ClusterOptions::new()).await;
    let owner = Client::new(&side, 0, &root_of(&ca));
    owner.wait_accepted().await;
    let own = format!("cert revoke {}", owner.files[1].display());
    assert_fails(&owner, &own, "--force");
    assert_fails(&owner, "cert revoke --all-of=root", "--force");
    assert_fails(
        &owner,
        "cert revoke --all-of=root --force --issued-before=2999-01-01T00:00:00Z",
        "future",
    );
    assert_fails(&owner, "cert revoke --all-of=misspelled", "no such user");
    assert_fails(&owner, "cert revoke --subject=corp:ada", "no such issuer");
    assert_fails(&owner, "cert revoke acme-ca.crt", "is a root CA");
    let of_platform = outcome(&mut side.ctl(Tenant::Default, &own)).unwrap_err();
    assert!(
        of_platform.contains("tenant default has no such CA"),
        "{of_platform}"
    );
    // A read-only tenant must be able to revoke, because a thief could still read.
    side.run(Tenant::Default, "tenant suspend acme --mode=read-only");
    run(&owner, &format!("{own} --force"));
    assert_fails(&owner, "get a", REVOKED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_names_the_certificate_in_use_and_refuses_its_serial_in_decimal() {
    holdfast_only!();
    let (side, ca) = start(1, ClusterOptions::new()).await;
    let leaked = root_of(&ca);
    let [owner, thief] = [&root_of(&ca), &leaked].map(|issued| Client::new(&side, 0, issued));
    thief.wait_accepted().await;
    let hex = &leaked.serial_hex;
    let decimal = format!("cert revoke --serial={}", to_decimal(hex));
    assert_fails(&owner, &decimal, &format!("give --serial {hex}"));
    // No member knows a certificate that has not connected since its start.
    let unused = to_decimal(&root_of(&ca).serial_hex);
    let revoke_unused = format!("cert revoke --serial={unused}");
    assert_fails(&owner, &revoke_unused, "seems to be decimal");
    assert!(run(&owner, "cert list-revoked").contains("has no revocations"));

    for (serial, warning) in [
        ("abc", "match no client certificate"),
        ("255", "--serial ff"),
    ] {
        let output = owner
            .ctl(&format!("cert revoke --serial={serial}"))
            .output()
            .unwrap();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && errors.contains(warning),
            "{errors}"
        );
    }
    let output = run(&owner, &format!("cert revoke --serial={hex}"));
    let line = format!("Matches certificate {hex} of user \"root\"");
    assert!(output.contains(&line), "{output}");
    assert_fails(&thief, "get a", REVOKED);
}

fn to_decimal(hex: &str) -> String {
    // The least significant digit comes first.
    let mut digits = vec![0; 2 * hex.len()];
    for hex_digit in hex.chars() {
        let mut carry = hex_digit.to_digit(16).unwrap();
        for digit in &mut digits {
            carry += *digit * 16;
            (*digit, carry) = (carry % 10, carry / 10);
        }
    }
    let text: String = digits.iter().rev().map(u32::to_string).collect();
    text.trim_start_matches('0').to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_entries_of_a_crl_outlast_a_rollback_and_a_crash_and_a_restore_warns() {
    holdfast_only!();
    let (mut side, ca) = start(1, ClusterOptions::new()).await;
    let (leaked, intermediate) = (root_of(&ca), ca.intermediate("below").unwrap());
    let owner = Client::new(&side, 0, &root_of(&ca));
    let thieves = [&leaked, &root_of(&intermediate)].map(|issued| Client::new(&side, 0, issued));
    thieves[1]
        .wait_accepted()
        .await
        .put(put("a", "v"))
        .await
        .unwrap();
    run(&owner, "snapshot save before.db");
    let mut list = TestCrl::of(&[&leaked, &intermediate.itself()]);
    list.revoked
        .extend((1..=1_500).map(|number| format!("{number:x}")));
    ca.write_revocation_list(&side.path(""), "acme", &list)
        .unwrap();
    assert!(run(&owner, "cert revoke --crl=acme.crl").contains("1502 new"));
    run(&owner, "restore tenant acme --with-users before.db");
    side.crash();
    owner.wait_accepted().await;
    for thief in &thieves {
        assert_fails(thief, "get a", REVOKED);
    }
    // A rollback adds the snapshot's revocations, unless a flag says otherwise.
    run(&owner, "snapshot save after.db");
    run(&owner, "cert unrevoke --serial=1");
    for (flag, expected) in [(" --without-revocations", 1_501), ("", 1_502)] {
        run(
            &owner,
            &format!("restore tenant acme --with-users after.db{flag}"),
        );
        assert_eq!(run(&owner, "cert list-revoked").lines().count(), expected);
    }
    assert!(
        side.restore("snapshot restore after.db")
            .contains("revocations after this backup are lost")
    );
    assert_eq!(
        side.run(Tenant::Default, "cert list-revoked")
            .lines()
            .count(),
        1_502
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tenants_crl_in_the_members_file_locks_out_no_other_ca_and_moves_with_the_tenant() {
    holdfast_only!();
    let (ca, folder) = (TestCa::new("acme").unwrap(), tempfile::tempdir().unwrap());
    let (leaked, valid) = (root_of(&ca), root_of(&ca));
    let file = ca
        .write_revocation_list(folder.path(), "acme", &TestCrl::of(&[&leaked]))
        .unwrap();
    let with_list = ClusterOptions::new().flag(format!("--client-crl-file={}", file.display()));
    let (source, target) = pair_with(1, with_list, ClusterOptions::new()).await;
    create_acme(&source, &ca).await;
    // Another tenant does not depend on that list.
    succeeds(source.order(&format!("{} --dry-run", target.to()))).await;
    succeeds(source.order_for("acme", &target.to())).await;
    Client::new(&target, 0, &valid).wait_accepted().await;
    assert_fails(&Client::new(&target, 0, &leaked), "get a", REVOKED);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_cannot_hide_a_revoked_intermediate_ca_that_is_registered() {
    holdfast_only!();
    let (side, ca) = start(1, ClusterOptions::new()).await;
    let (owner, below) = (
        Client::new(&side, 0, &root_of(&ca)),
        ca.intermediate("below").unwrap(),
    );
    below.itself().write(&side.path(""), "below").unwrap();
    std::fs::write(
        side.path("both.crt"),
        [ca.cert_pem(), below.cert_pem()].concat(),
    )
    .unwrap();
    owner.wait_accepted().await;
    run(&owner, "tenant set-client-ca both.crt --ca-key=below.key");
    // The thief presents its certificate without the intermediate CA.
    let mut leaf = root_of(&below);
    leaf.cert_pem = leaf.cert_pem.replace(below.cert_pem(), "");
    let thief = Client::new(&side, 0, &leaf).wait_accepted().await;
    run(&owner, "cert revoke below.crt");
    assert_revoked(thief.range(get("a")).await);
}
