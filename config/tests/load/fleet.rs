//! The settings for moves of tenants.

use std::path::Path;

use crate::{Input, check_args, config};

const FLAGS: [&str; 4] = [
    "--listen-fleet-url=https://10.0.0.1:2382",
    "--fleet-cert-file=/f/crt",
    "--fleet-key-file=/f/key",
    "--fleet-trusted-ca-file=/f/ca",
];

#[test]
fn the_fleet_settings_are_read_and_their_files_are_known_to_the_sandbox() {
    assert_eq!(config(Input::default()).fleet, None);
    let loaded = config(Input {
        args: &FLAGS[1..].join(" "),
        env: &["HOLDFAST_LISTEN_FLEET_URL=https://localhost:2382"],
        ..Input::default()
    });
    let fleet = loaded.fleet.clone().unwrap();
    assert_eq!(fleet.listen.to_string(), "127.0.0.1:2382");
    let files = [fleet.cert_file, fleet.key_file, fleet.trusted_ca_file];
    assert_eq!(files, ["/f/crt", "/f/key", "/f/ca"].map(Path::new));
    let readable = loaded.input_files();
    assert!(files.iter().all(|file| readable.contains(file)));
}

#[test]
fn the_fleet_needs_all_settings_one_https_url_and_a_ca_of_its_own() {
    let all = FLAGS.join(" ");
    for flag in FLAGS {
        let (name, _) = flag.split_once('=').unwrap();
        check_args(&all.replace(flag, ""), &[&format!("it needs {name}")]);
    }
    for start in ["http://", "https://10.0.0.2:2382,https://"] {
        check_args(&all.replace("https://", start), &["expected one https URL"]);
    }
    for name in ["--trusted-ca-file", "--peer-trusted-ca-file"] {
        check_args(
            &format!("{all} {name}=/f/ca"),
            &[&format!("it is also {name}")],
        );
    }
}
