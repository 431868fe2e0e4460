//! Tests of `cert create-client` and `create-fleet`, which need no server.

use std::{fs, path::Path, process::Output};

use holdfast_certs::{Ca, DevCertificates, certificates_in};

use super::{check, holdfastctl, listing, read, run, text};

/// Writes the CA of the tenant `acme` as `tenant create --out` does.
fn write_ca(dir: &Path) {
    let ca = Ca::for_tenant("acme").expect("a CA");
    ca.own_pair().write(dir, "client-ca").expect("new files");
}

fn create(out: &Path, flags: &[&str]) -> Output {
    let own = ["cert", "create-client", "--out", text(out)];
    run(&[&own[..], flags].concat())
}

#[test]
fn a_further_client_gets_a_certificate() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path();
    write_ca(dir);
    let output = create(dir, &["--tenant=acme", "--user=alice"]);
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    check(&output, 0, &printed, "");
    assert!(
        printed.starts_with("Certificate of alice until "),
        "{printed}"
    );
    let files = format!("{0}/client-alice.crt and {0}/client-alice.key\n", text(dir));
    assert!(printed.ends_with(&files), "{printed}");
    let files = listing(dir);
    assert!(files.contains(&("client-alice.key".to_owned(), 0o600)));
    assert!(certificates_in(&dir.join("client-alice.crt")).is_ok());

    // The CA can be in another directory. ETCDCTL_USER is about the connection, not this user.
    let other = root.path().join("other");
    let flags = ["--tenant=acme", "--ca-dir", text(dir), "-w", "json"];
    let arguments = [
        &["cert", "create-client", "--out", text(&other)],
        &flags[..],
    ]
    .concat();
    let output = holdfastctl(&arguments)
        .env("ETCDCTL_USER", "admin:secret")
        .output()
        .expect("the binary runs");
    assert_eq!(output.status.code(), Some(128));
    assert!(!other.exists());
    let output = create(
        &other,
        &[&flags[..], &["--user=bob", "--validity=1h"]].concat(),
    );
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(
        printed.starts_with("{\"user\":\"bob\",\"cert_file\":"),
        "{printed}"
    );
    assert_eq!(listing(&other).len(), 2);
}

#[test]
fn wrong_names_and_existing_files_are_refused() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path();
    write_ca(dir);
    fs::write(dir.join("client-old.key"), "old").expect("a new file");
    let before = listing(dir);
    let missing = "cert create-client needs the name of a user, or --no-user";
    let exists = format!(
        "{}/client-old.key already exists; give --renew to replace it",
        text(dir)
    );
    let other = format!(
        "{}/client-ca.crt is the CA of tenant \"acme\", not of \"umbrella\". If that is the tenant's previous name, give it as --tenant",
        text(dir)
    );
    let of_tenant = format!(
        "{}/client-ca.crt is the CA of a tenant: give --tenant \"acme\"",
        text(dir)
    );
    let slash = "the user \"a/b\" cannot be part of a file name: it is empty, or has a slash or a control character";
    let ca_files = "the files of a user \"ca\" would have the names of the CA's";
    let validity = "the validity of a certificate must be between 1 second and 100 years";
    for (flags, code, error) in [
        (&["--tenant=acme"][..], 128, missing),
        (&["--user=a"], 128, &of_tenant),
        (&["--tenant=acme", "--renew", "ca"], 128, ca_files),
        (&["--tenant=acme", "--user=a/b"], 128, slash),
        (&["--tenant=umbrella", "--user=a"], 128, &other),
        (&["--tenant=acme", "--user=old"], 1, &exists),
        (&["--tenant=acme", "--user=a", "--validity=0s"], 1, validity),
    ] {
        let output = create(dir, flags);
        check(&output, code, "", &format!("Error: {error}\n"));
    }
    assert_eq!(listing(dir), before);
}

#[test]
fn the_ca_of_the_quick_start_signs_unless_there_is_another() {
    let root = tempfile::tempdir().expect("a directory");
    DevCertificates::open_or_create(&root.path().join("holdfast-keys")).expect("a CA");
    for (line, expected) in [
        ("create-client a", "holdfast-keys/ca.crt"),
        ("show certs/client-a.crt", "Holdfast development CA"),
        ("create-client b --ca-dir=holdfast-keys", "Wrote"),
        ("create-client c --ca-dir=other", "does not exist"),
        ("create-ca", "Wrote"),
        ("create-client c", "certs/server-ca.crt"),
        ("show certs/client-c.crt", "Holdfast client CA"),
    ] {
        let mut command = holdfastctl(&["cert"]);
        command.args(line.split(' ')).current_dir(root.path());
        let output = command.output().expect("the binary runs");
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        assert!(printed.contains(expected), "{line}: {printed}");
    }
}

#[test]
fn the_root_of_a_tenant_gets_certificates_of_its_tenant_unless_it_names_another_ca() {
    let root = tempfile::tempdir().expect("a directory");
    DevCertificates::open_or_create(&root.path().join("holdfast-keys")).expect("a CA");
    let assert_prints = |line: &str, expected: &str| {
        let mut command = holdfastctl(&["cert"]);
        command.envs([
            ("ETCDCTL_CERT", "acme/client.crt"),
            ("ETCDCTL_KEY", "acme/client.key"),
        ]);
        let output = command
            .args(line.split(' '))
            .current_dir(root.path())
            .output()
            .expect("the binary runs");
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        assert!(printed.contains(expected), "{line}: {printed}");
    };
    assert_prints("create-ca --tenant=acme --out=acme", "Certificate of root");
    assert_prints("create-client alice bob", "acme/client-bob.crt");
    assert_prints("show acme/client-alice.crt", "O=acme");
    assert_prints("create-client carol --out=other", "other/client-carol.crt");
    assert_prints("show other/client-carol.crt", "O=acme");
    assert_prints("create-client carl --tenant=acme", "acme/client-carl.crt");
    assert_prints("create-client carl --tenant=other", "--ca-dir or --out");
    // `--ca-dir` selects the platform's CA.
    assert_prints(
        "create-client dave --ca-dir=holdfast-keys",
        "holdfast-keys/ca.crt",
    );
    // Without the key of the tenant's CA, the command does not fall back to another CA.
    fs::remove_file(root.path().join("acme/client-ca.key")).expect("the key");
    assert_prints(
        "create-client eve",
        "Your certificate is of tenant \"acme\"",
    );
}

#[test]
fn the_ca_of_a_dev_cluster_is_found_in_its_default_directory_or_beside_the_callers_certificate() {
    let root = tempfile::tempdir().expect("a directory");
    for (dir, line) in [
        ("holdfast-dev", "a"),
        (
            "x",
            "b --cert=x/certs/client-root.crt --key=x/certs/client-root.key",
        ),
    ] {
        fs::create_dir(root.path().join(dir)).expect("a directory");
        DevCertificates::open_or_create(&root.path().join(dir).join("certs")).expect("a CA");
        let mut command = holdfastctl(&["cert", "create-client"]);
        command.args(line.split(' ')).current_dir(root.path());
        let output = command.output().expect("the binary runs");
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(
            printed.contains(&format!("{dir}/certs/ca.crt")),
            "{output:?}"
        );
    }
}

#[test]
fn a_renewal_for_root_replaces_the_certificate_of_a_tenants_directory() {
    let root = tempfile::tempdir().expect("a directory");
    let dir = root.path();
    run(&["cert", "create-ca", "--tenant=acme", "--out", text(dir)]);
    let replaces = |flags: &[&str], file: &str| {
        let before = read(&dir.join(file));
        let output = create(dir, &[&["--tenant=acme"], flags].concat());
        assert!(output.status.success(), "{output:?}");
        read(&dir.join(file)) != before
    };
    assert!(replaces(&["--renew", "root"], "client.crt"));
    assert!(!replaces(&["--renew", "alice"], "client.crt"));
    // Without `--renew`, root gets a second certificate. A renewal then replaces both.
    assert!(!replaces(&["root"], "client.crt"));
    assert!(replaces(&["--renew", "root"], "client-root.crt"));
    assert!(replaces(&["--renew", "root"], "client.key"));
}

#[test]
fn all_clusters_of_a_fleet_get_the_ca_of_the_first_command() {
    let dir = tempfile::tempdir().unwrap();
    let succeeds = |flags: &[&str]| {
        let own = ["cert", "create-fleet", "--out", text(dir.path())];
        run(&[&own[..], flags].concat()).status.success()
    };
    // A renewal does not create the CA.
    assert!(!succeeds(&["--renew", "east=a"]));
    assert!(succeeds(&["east=a,b"]));
    let ca = fs::read(dir.path().join("fleet-ca.crt")).unwrap();
    assert!(succeeds(&["west=c"]));
    // An existing certificate is replaced only with `--renew`.
    assert!(!succeeds(&["east"]));
    assert!(succeeds(&["--renew", "east"]));
    for folder in ["east", "west"].map(|name| dir.path().join(name)) {
        assert_eq!(fs::read(folder.join("fleet-ca.crt")).unwrap(), ca);
        assert!(listing(&folder).contains(&("fleet.key".to_owned(), 0o600)));
        assert!(!folder.join("fleet-ca.key").exists());
    }
}

#[test]
fn no_private_key_is_written_where_files_are_ephemeral() {
    let dir = tempfile::tempdir().unwrap();
    for line in [
        "tenant create acme --out acme",
        "cert create-ca",
        "cert create-client alice",
        "cert create-fleet east=a",
    ] {
        let mut command = holdfastctl(&line.split(' ').collect::<Vec<_>>());
        command.env("HOLDFASTCTL_EPHEMERAL", "1");
        let output = command.current_dir(dir.path()).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains("Tenant object"), "{line}: {printed}");
        assert_eq!(output.status.code(), Some(1));
        assert!(listing(dir.path()).is_empty());
    }
}

#[test]
fn revocations_are_not_refused_where_files_are_ephemeral() {
    for line in [
        "cert revoke --serial 1",
        "cert unrevoke --serial 1",
        "cert list-revoked",
    ] {
        let mut command = holdfastctl(&line.split(' ').collect::<Vec<_>>());
        // The CA file is read only after the check for new keys.
        command.args(["--endpoints=https://127.0.0.1:1", "--cacert=missing.crt"]);
        let output = command.env("HOLDFASTCTL_EPHEMERAL", "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains("missing.crt"), "{line}: {printed}");
    }
}
