//! The black-box tests in `tests/blackbox/encryption/` use a real Vault and a real plugin.

use super::*;
use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::rsa::{KeySize, PrivateDecryptingKey};
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::{fs, net::TcpListener, path::PathBuf, sync::mpsc, thread};
use tempfile::{TempDir, tempdir};

const KEY: [u8; 32] = [0; 32];
const PLAINTEXT: &str = r#"{"data":{"plaintext":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="}}"#;
const LATEST: &str = r#"{"data":{"latest_version":1}}"#;
const WRONG_KEY: &str = r#"{"errors":["cipher: message authentication failed"]}"#;

fn write(folder: &TempDir, name: &str, text: &str) -> PathBuf {
    let path = folder.path().join(name);
    fs::write(&path, text).unwrap();
    path
}

/// Writes one key for each digit.
fn key_file(folder: &TempDir, digits: &[&str]) -> RootKeys {
    let text: String = digits.iter().map(|digit| digit.repeat(64) + "\n").collect();
    RootKeys::new(&[KeySource::File(write(folder, "key", &text))])
}

fn forged(provider: Provider, key_id: &str, payload: &[u8]) -> Vec<u8> {
    let (key_id, payload) = (key_id.to_owned(), payload.to_vec());
    WrappedKey {
        provider,
        key_id,
        payload,
    }
    .encode()
    .unwrap()
}

fn wrapped_by_vault() -> Vec<u8> {
    forged(Provider::Vault, "transit/a version 1", b"vault:v1:AAAA")
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T, KmsError>, is_transient: bool, reason: &str) {
    let error = outcome.map(|_| ()).unwrap_err();
    let message = error.to_string();
    assert!(
        message.contains(reason) && !message.contains("secret"),
        "{message}"
    );
    assert_eq!(error.is_transient(), is_transient, "{message}");
}

/// A server that gives these responses in order. Also returns the requests that it gets.
fn fake_vault(
    folder: &TempDir,
    parameters: &str,
    responses: &[(u16, &str)],
) -> (RootKeys, mpsc::Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let source = format!(
        "vault:http://{}/transit/a?token-file={}{parameters}",
        listener.local_addr().unwrap(),
        write(folder, "token", "secret\n").display()
    );
    let headers = "connection: close\r\nlocation: /elsewhere";
    let responses: Vec<_> = responses
        .iter()
        .map(|(status, body)| format!("HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}"))
        .collect();
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for response in responses {
            let (mut stream, _) = listener.accept().unwrap();
            let (mut reader, mut request) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut request).unwrap() > 2 {}
            let length = request
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let length: u64 = length.unwrap_or("0").parse().unwrap();
            reader.take(length).read_to_string(&mut request).unwrap();
            // The test may ignore the request, and the client a part of the response.
            let _ = sender.send(request);
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (RootKeys::new(&[source.parse().unwrap()]), requests)
}

#[test]
fn the_first_line_wraps_and_all_lines_unwrap() {
    let folder = tempdir().unwrap();
    let keys = key_file(&folder, &["1"]);
    let old = [keys.wrap(&KEY).unwrap()];
    assert_eq!(keys.is_current(&old[0]), Ok(true));
    // A rotation adds a new first line. The old key unwraps until its line is removed.
    key_file(&folder, &["2", "1"]);
    assert_eq!(keys.is_current(&old[0]), Ok(false));
    assert_eq!(*keys.unwrap_key(&old).unwrap(), KEY);
    key_file(&folder, &["2"]);
    assert_fails(
        keys.unwrap_key(&old),
        false,
        "file key 997d11a8c321c9e3 is needed",
    );
    assert_fails(
        keys.unwrap_key(&old),
        false,
        "/key: the file has only dc10339dc5d49de9",
    );
    assert_fails(
        RootKeys::new(&[]).unwrap_key(&old),
        false,
        "no key was given",
    );
}

#[test]
fn the_format_is_stable_and_every_change_is_detected() {
    let folder = tempdir().unwrap();
    let keys = key_file(&folder, &["1"]);
    let wrapped = keys.wrap(&KEY).unwrap();
    assert_eq!(&wrapped[..20], b"\x01\x01\x10\x00997d11a8c321c9e3");
    // From `openssl enc -id-aes256-wrap-pad`.
    assert_eq!(
        hex::encode(&wrapped[20..]),
        "fdb27c56b56399eecbd17da13d691a290e1df50f61dc558f5bc6c5ec35ddb94e65f0d7200dedbc2d"
    );
    for at in 0..wrapped.len() {
        let mut changed = wrapped.clone();
        changed[at] ^= 1;
        assert_fails(
            keys.unwrap_key(&[changed, wrapped[..at].to_vec()]),
            false,
            "is needed",
        );
    }
    assert_eq!(
        describe(&forged(Provider::Plugin, "a\n\x1bb", b"x")),
        "kms key a b"
    );
}

#[test]
fn a_mounted_secret_is_read_and_invalid_files_are_refused() {
    let folder = tempdir().unwrap();
    let wrap = |path: PathBuf| RootKeys::new(&[KeySource::File(path)]).wrap(&KEY);
    let link = folder.path().join("link");
    symlink(write(&folder, "key", &"1".repeat(64)), &link).unwrap();
    for mode in [0o440, 0o644] {
        fs::set_permissions(&link, fs::Permissions::from_mode(mode)).unwrap();
        wrap(link.clone()).unwrap();
    }
    for text in ["", &("1".repeat(64) + "\nsecret")] {
        assert_fails(wrap(write(&folder, "key", text)), false, "64 hexadecimal");
    }
    assert_fails(wrap("/dev/zero".into()), false, "regular file");
    assert_fails(wrap(folder.path().join("none")), false, "No such file");
}

#[test]
fn a_recovery_key_unwraps_after_other_sources_have_failed() {
    let folder = tempdir().unwrap();
    let save = |tag: &str, der: &[u8]| {
        write(
            &folder,
            tag,
            &holdfast_runtime::input::pem::encode(tag, der),
        )
    };
    let pair = PrivateDecryptingKey::generate(KeySize::Rsa2048).unwrap();
    let public = save("PUBLIC KEY", pair.public_key().as_der().unwrap().as_ref());
    let private = save("PRIVATE KEY", pair.as_der().unwrap().as_ref());
    assert_fails(wrap_for_recovery(&private, &KEY), false, "a public RSA key");
    let wrapped = [
        forged(Provider::Plugin, "a", b"\x0a\x01x"),
        wrap_for_recovery(&public, &KEY).unwrap(),
    ];
    let sources = [
        KeySource::Plugin(folder.path().join("none")),
        KeySource::Recovery(private),
    ];
    assert_eq!(*RootKeys::new(&sources).unwrap_key(&wrapped).unwrap(), KEY);
    assert_fails(
        RootKeys::new(&sources[..1]).unwrap_key(&wrapped),
        true,
        "kms key a or recovery key",
    );
    assert_fails(
        RootKeys::new(&sources[1..]).wrap(&KEY),
        false,
        "only unwraps",
    );
}

#[tokio::test]
async fn requests_follow_the_configuration_alone_and_work_inside_a_runtime() {
    let folder = tempdir().unwrap();
    let responses = [
        (200, r#"{"auth":{"client_token":"issued"}}"#),
        (200, PLAINTEXT),
    ];
    let (keys, requests) = fake_vault(&folder, "&namespace=team&role=member", &responses);
    let wrapped = [forged(
        Provider::Vault,
        "other/b version 1",
        b"vault:v1:AAAA",
    )];
    assert_eq!(*keys.unwrap_key(&wrapped).unwrap(), KEY);
    for parts in [
        [
            "POST /v1/auth/kubernetes/login ",
            r#""jwt":"secret""#,
            r#""role":"member""#,
        ],
        [
            "POST /v1/transit/decrypt/a ",
            "x-vault-token: issued",
            "x-vault-namespace: team",
        ],
    ] {
        let request = requests.recv().unwrap();
        assert!(parts.iter().all(|part| request.contains(part)), "{request}");
    }
    fs::remove_file(folder.path().join("token")).unwrap();
    assert_fails(keys.unwrap_key(&wrapped), true, "token-file: No such file");
}

#[test]
fn outages_of_vault_are_transient_and_wrong_keys_are_not() {
    let folder = tempdir().unwrap();
    let long = " ".repeat(bounded::INPUT_BYTES_MAX + 1);
    for (status, body, is_transient, reason) in [
        (503, r#"{"errors":["Vault is sealed"]}"#, true, "sealed"),
        (
            403,
            r#"{"errors":["invalid token"]}"#,
            true,
            "invalid token",
        ),
        (404, "a proxy quotes the secret", true, "status 404"),
        (307, "", true, "redirects are not followed"),
        (400, WRONG_KEY, false, "authentication failed"),
        (200, r#"{"data":{"plaintext":"AAAA"}}"#, false, "32 bytes"),
        (200, long.as_str(), true, "longer than"),
        (200, "a maintenance page", true, "no valid"),
    ] {
        let (keys, _) = fake_vault(&folder, "", &[(status, body)]);
        assert_fails(keys.unwrap_key(&[wrapped_by_vault()]), is_transient, reason);
    }
}

#[test]
fn a_deleted_transit_key_is_not_created_and_its_successor_is_not_current() {
    let folder = tempdir().unwrap();
    let missing = (404, r#"{"errors":[]}"#);
    let responses = [missing, missing, (200, LATEST), (400, WRONG_KEY)];
    let (keys, requests) = fake_vault(&folder, "", &responses);
    assert_fails(keys.wrap(&KEY), false, "does not exist");
    assert_fails(
        keys.is_current(&wrapped_by_vault()),
        false,
        "does not exist",
    );
    assert!(
        requests
            .try_iter()
            .all(|request| request.starts_with("GET "))
    );
    // The key was created again with the same name and version, so it cannot unwrap.
    assert_eq!(keys.is_current(&wrapped_by_vault()), Ok(false));
}

#[test]
fn a_wrapped_key_is_returned_only_if_it_unwraps() {
    let folder = tempdir().unwrap();
    let ciphertext = r#"{"data":{"ciphertext":"vault:v1:AAAA"}}"#;
    let responses = [(200, LATEST), (200, ciphertext), (200, PLAINTEXT)];
    let (keys, _) = fake_vault(&folder, "", &responses.repeat(2));
    assert_eq!(keys.wrap(&KEY), Ok(wrapped_by_vault()));
    // This Vault always decrypts to `KEY`.
    assert_fails(keys.wrap(&[1; 32]), false, "another key");
}
