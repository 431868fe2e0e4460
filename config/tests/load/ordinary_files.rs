//! Files of settings as editors save them, and with the mistakes that people make in them.

use holdfast_config::{Outcome, load};
use std::io;

/// The output of `--print-config` with single spaces, or the error.
fn print_config(flag: &str, file: impl AsRef<[u8]>) -> Result<String, String> {
    let arguments = vec![format!("--{flag}=/file"), "--print-config".to_owned()];
    let loaded = load("etcd".as_ref(), arguments, [], |path| match path.to_str() {
        Some("/file") => Ok(file.as_ref().to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    });
    match loaded.map_err(|error| error.to_string())? {
        Outcome::PrintConfig(text) => Ok(Vec::from_iter(text.split_whitespace()).join(" ")),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_file_with_a_byte_order_mark_gives_the_same_settings() {
    for (flag, text) in [
        ("config-file", "name: zoë\nsnapshot-count: 7\n"),
        ("config-file", "{\"name\": \"zoë\"}"),
        ("env-file", "ETCD_NAME=zoë\nETCD_SNAPSHOT_COUNT=7\n"),
    ] {
        let clean = print_config(flag, text);
        assert!(clean.as_ref().unwrap().contains("name zoë"));
        let marked = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf_16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(print_config(flag, &marked), clean);
        assert_eq!(print_config(flag, utf_16), clean);
    }
}

#[test]
fn the_booleans_of_yaml_1_1_are_booleans_only_for_switches() {
    for (word, value) in [("yes", true), ("On", true), ("NO", false), ("off", false)] {
        let file = format!("strict-reconfig-check: {word}\nname: {word}\n");
        let printed = print_config("config-file", file).unwrap();
        assert!(printed.contains(&format!("strict-reconfig-check {value} # file")));
        assert!(printed.contains(&format!("name {word} # file")));
    }
}

#[test]
fn only_etcds_own_durations_are_nanoseconds_without_a_unit() {
    for key in ["backup-retention-age", "max-connection-age"] {
        let error = print_config("config-file", format!("{key}: 30")).unwrap_err();
        assert!(
            error.contains("\"30\"") && error.contains("unit is missing"),
            "{error}"
        );
    }
    let file = "max-connection-age: 0\ngrpc-keepalive-timeout: 3000000000";
    let printed = print_config("config-file", file).unwrap();
    assert!(
        printed.contains("grpc-keepalive-timeout 3000000000ns"),
        "{printed}"
    );
}

#[test]
fn a_secret_that_a_mistake_has_put_into_another_place_is_not_shown() {
    const SECRET: &str = "31415926535897932384626";
    for (flag, file, cause) in [
        ("config-file", "{discovery-password:SECRET}", "unknown key"),
        (
            "config-file",
            "name: a\n  discovery-password:SECRET",
            "another setting",
        ),
        (
            "config-file",
            "discovery-password: !!bool SECRET",
            "plain value",
        ),
        (
            "config-file",
            "log-level: info\n  SECRET",
            "expected one of",
        ),
        (
            "config-file",
            "name: -----BEGIN KEY----- SECRET",
            "not its contents",
        ),
        (
            "env-file",
            "ETCD_NAME=a AWS_SECRET_KEY=SECRET",
            "another setting",
        ),
        (
            "env-file",
            "ETCD_HEARTBEAT_INTERVAL=100VAULT_TOKEN=SECRET",
            "another setting",
        ),
        (
            "env-file",
            "ETCD_NAME='a\nVAULT_TOKEN=SECRET",
            "line 1 opens a quote",
        ),
    ] {
        let error = print_config(flag, file.replace("SECRET", SECRET)).unwrap_err();
        assert!(error.contains(cause) && !error.contains(SECRET), "{error}");
    }
}
