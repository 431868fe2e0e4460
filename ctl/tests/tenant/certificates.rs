//! Tests of `cert create-client` and `create-fleet`, which need no server.

use std::{fs, path::Path, process::Output};

use holdfast_certs::{ClientCa, DevCa, certificates_in};

use super::{check, holdfastctl, listing, run, text};

/// Writes the CA of the tenant `acme` as `tenant create --out` does.
fn write_ca(dir: &Path) {
    let (_, ca) = ClientCa::create("acme").expect("a CA");
    fs::write(dir.join("client-ca.crt"), ca.cert_pem).expect("a new file");
    fs::write(dir.join("client-ca.key"), ca.key_pem).expect("a new file");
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
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    check(&output, 0, &said, "");
    assert!(said.starts_with("Certificate of alice until "), "{said}");
    let files = format!("{0}/client-alice.crt and {0}/client-alice.key\n", text(dir));
    assert!(said.ends_with(&files), "{said}");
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
    let said = String::from_utf8_lossy(&output.stdout);
    assert!(
        said.starts_with("{\"user\":\"bob\",\"cert_file\":"),
        "{said}"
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
    let missing =
        "cert create-client needs --tenant, --out, either --user or --no-user, and no arguments";
    let exists = format!(
        "{}/client-old.key already exists; use another directory, or move the file away",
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
    let slash = "--user \"a/b\": a slash or a control character cannot be used in a file name";
    let validity = "the validity of a certificate must be between 1 second and 100 years";
    for (flags, code, error) in [
        (&["--tenant=acme"][..], 128, missing),
        (&["--tenant=acme", "--user=a", "--no-user"], 128, missing),
        (&["--user=a"], 128, &of_tenant),
        (&["--tenant=acme", "--user=a", "b"], 128, missing),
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
    DevCa::open_or_create(&root.path().join("holdfast-keys")).expect("a CA");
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
        let said = [output.stdout, output.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains(expected), "{line}: {said}");
    }
}

#[test]
fn all_clusters_of_a_fleet_get_the_ca_of_the_first_command() {
    let dir = tempfile::tempdir().unwrap();
    let succeeds = |flags: &[&str]| {
        let own = ["cert", "create-fleet", "--out", text(dir.path())];
        run(&[&own[..], flags].concat()).status.success()
    };
    assert!(!succeeds(&["--renew", "east=a"]));
    assert!(succeeds(&["east=a,b"]));
    let ca = fs::read(dir.path().join("fleet-ca.crt")).unwrap();
    assert!(succeeds(&["west=c"]));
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
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(said.contains("Tenant object"), "{line}: {said}");
        assert_eq!(output.status.code(), Some(1));
        assert!(listing(dir.path()).is_empty());
    }
}
