//! The conventions of etcd's container images (docs/operations/install.md, "In place of etcd's
//! image").

use std::ffi::OsString;
use std::io;

use holdfast_config::{Outcome, load};

use crate::{Input, check};

const IMAGE: &str = "HOLDFAST_IMAGE=true";
const NONE: &str = "ALLOW_NONE_AUTHENTICATION=yes";
const PASSWORD: &str = "ETCD_ROOT_PASSWORD=hunter2";
const LISTEN: &str = "ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379";
const ADVERTISE: &str = "ETCD_ADVERTISE_CLIENT_URLS=http://etcd:2379";
const UNDECIDED: &str = "error: say who may use this server";
const PLAINTEXT: &str = "would serve plaintext to other machines";

#[track_caller]
fn expect(args: &str, env: &[&str], expected: &[&str]) {
    let file = "";
    check(Input { args, env, file }, expected);
}

/// Loads with one path that exists. Returns root's password and the name, or the error.
fn with_file(env: &[&str], path: &str, content: &str) -> String {
    let env = env.iter().filter_map(|pair| pair.split_once('='));
    let env = env.map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let loaded = load("etcd".as_ref(), Vec::new(), env, |wanted| {
        let found = (wanted.to_str() == Some(path)).then(|| content.into());
        found.ok_or(io::ErrorKind::NotFound.into())
    });
    match loaded {
        Ok(Outcome::Serve(config)) => {
            let password = config.root_password.as_ref().map(|secret| secret.expose());
            format!("{} {}", password.unwrap_or("-"), config.name)
        }
        Ok(other) => panic!("{other:?}"),
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn a_written_http_url_permits_plaintext_only_in_the_image_and_only_as_etcd() {
    let permitted = [
        "\nallow-plaintext true # default of the image",
        "has no TLS",
    ];
    expect("", &[IMAGE, LISTEN, ADVERTISE], &permitted);
    expect("", &[LISTEN, ADVERTISE, NONE], &[PLAINTEXT]);
    expect("holdfast", &[IMAGE, LISTEN, ADVERTISE, NONE], &[PLAINTEXT]);
    expect(
        "--profile=strict",
        &[IMAGE, LISTEN, ADVERTISE],
        &[PLAINTEXT],
    );
    expect("--allow-plaintext=false", &[IMAGE, NONE], &[PLAINTEXT]);
    let closed = ["\nallow-plaintext false", "!HOLDFAST_IMAGE", "a.etcd"];
    expect("--name=a", &[IMAGE], &closed);
}

#[test]
fn the_image_refuses_to_start_without_a_choice_of_authentication() {
    expect("", &[IMAGE], &[UNDECIDED]);
    expect("", &[IMAGE, ADVERTISE, "ETCD_ROOT_PASSWORD="], &[UNDECIDED]);
    for empty in ["ETCD_ROOT_PASSWORD=", "ETCD_ROOT_PASSWORD_FILE="] {
        expect("", &[IMAGE, LISTEN, ADVERTISE, empty], &[UNDECIDED]);
    }
    let no = "ALLOW_NONE_AUTHENTICATION=no";
    expect("", &[IMAGE, LISTEN, ADVERTISE, no], &[UNDECIDED]);
    // Bitnami's data directory exists, but no variable selects it.
    let lost = with_file(&[IMAGE, LISTEN, ADVERTISE], "/bitnami/etcd/data", "");
    assert!(lost.starts_with(UNDECIDED), "{lost}");
}

#[test]
fn allow_none_authentication_selects_bitnamis_defaults() {
    let defaults = [
        "\nlisten-client-urls http://0.0.0.0:2379 # default of the image",
        "\ndata-dir /bitnami/etcd/data",
        "\ninitial-auth false",
        "\nlisten-peer-urls http://localhost:2380",
    ];
    expect("", &[IMAGE, NONE], &defaults);
    expect("--data-dir=/d", &[IMAGE, NONE, LISTEN], &["\ndata-dir /d"]);
}

#[test]
fn a_root_password_enables_authentication_and_does_not_permit_plaintext() {
    expect("", &[IMAGE, PASSWORD], &["would send it without TLS"]);
    let enabled = ["\ninitial-auth true", "!hunter2", "!is not a setting"];
    for consent in [LISTEN, ADVERTISE, NONE, "HOLDFAST_ALLOW_PLAINTEXT=true"] {
        expect("", &[IMAGE, PASSWORD, consent], &enabled);
    }
    let secure = ["https://0.0.0.0:2379", "\nallow-plaintext false"];
    expect("--cert-file=c --key-file=k", &[IMAGE, PASSWORD], &secure);
}

#[test]
fn a_password_file_that_is_missing_or_empty_does_not_open_the_server() {
    let env = [IMAGE, NONE, "ETCD_ROOT_PASSWORD_FILE=/secret"];
    assert_eq!(with_file(&env, "/secret", "hunter2\n"), "hunter2 default");
    assert!(with_file(&env, "/secret", "\n").contains("the file is empty"));
    assert!(with_file(&env, "/other", "").starts_with("error: ETCD_ROOT_PASSWORD_FILE"));
}

#[test]
fn bitnamis_other_sources_are_read_or_refused_but_never_ignored() {
    let file = "/opt/bitnami/etcd/conf/etcd.yaml";
    assert_eq!(with_file(&[IMAGE, NONE], file, "name: a"), "- a");
    for variable in ["ETCD_CFG_CERT_FILE=c", "ETCD_START_FROM_SNAPSHOT=yes"] {
        expect("", &[IMAGE, NONE, variable], &["is not supported"]);
    }
    let harmless = "ETCD_START_FROM_SNAPSHOT=no";
    expect("", &[IMAGE, NONE, harmless], &["!error"]);
}
