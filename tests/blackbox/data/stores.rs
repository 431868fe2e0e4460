//! The continuous backup in each kind of store (`docs/reference/backup-stores.md`).

use super::{
    archive::{restored_platform, wait_for_revision},
    ctl,
    point_in_time::{minio, minio_command},
};
use aws_lc_rs::hmac;
use base64::{Engine, prelude::BASE64_STANDARD};
use holdfast_harness::{
    Bucket, PATIENCE, Running, Server, ServerOptions, eventually, free_port, holdfast_only,
    outcome, require_program,
    wire::{get, put, random_value},
};
use holdfast_proto::etcdserverpb::PutRequest;
use std::{fs, process::Command};

/// With so many values of 1 MiB, a full backup has three parts.
const VALUES: usize = 13;

/// A backup URL with its variables and its key.
struct Store {
    folder: tempfile::TempDir,
    flags: String,
    variables: Vec<(&'static str, String)>,
}

impl Store {
    fn new(scheme: &str, variables: &[(&'static str, &str)]) -> Store {
        let folder = tempfile::tempdir().unwrap();
        let key = holdfast_certs::backup_key_in(folder.path()).unwrap();
        Store {
            folder,
            flags: format!(
                "--backup-url={scheme}://backups/a --backup-key-file={}",
                key.display()
            ),
            variables: variables
                .iter()
                .map(|&(name, value)| (name, value.into()))
                .collect(),
        }
    }

    fn s3(endpoint: &str) -> Store {
        let [id, key] =
            ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "minioadmin"));
        Store::new("s3", &[("AWS_ENDPOINT", endpoint), id, key])
    }

    fn command(&self, arguments: &str) -> Command {
        let mut command = ctl(self.folder.path(), &format!("{arguments} {}", self.flags));
        command.envs(self.variables.iter().cloned());
        command
    }

    /// Backs up `values` MiB, writes until the store `has_deleted` an object, and restores.
    async fn check_round_trip(&self, values: usize, has_deleted: impl Fn() -> bool) {
        let mut options = ServerOptions::new().idle_neighbour();
        let mut server = Server::start_with(options.clone());
        let (raw, value) = (server.raw().await, random_value(1 << 20));
        for number in 0..values {
            let request = PutRequest {
                value: value.clone(),
                ..put(&number.to_string(), "")
            };
            raw.put(request).await.unwrap();
        }
        // The backup begins now, so that one object has all values.
        server.kill();
        for (name, value) in &self.variables {
            options = options.env(name, value);
        }
        options = self.flags.split(' ').fold(options, ServerOptions::flag);
        let options = options
            .flag("--backup-interval=100ms")
            .flag("--backup-full-interval=2s")
            .flag("--backup-retention-age=2s");
        server.restart_with(options);
        let raw = server.raw().await;
        eventually(3 * PATIENCE, "an expired object is deleted", async || {
            raw.put(put("small", "")).await.unwrap();
            has_deleted().then_some(())
        })
        .await;
        let revision = raw.revision().await;
        wait_for_revision(|| self.command("backup list --tenant=inside"), revision).await;
        eventually(3 * PATIENCE, "all tenants have a backup", async || {
            outcome(&mut self.command("backup verify")).ok()
        })
        .await;
        drop(server);
        let restored =
            restored_platform(self.folder.path(), &mut self.command("restore cluster")).unwrap();
        let raw = restored.raw().await;
        assert!(raw.revision().await >= revision);
        for number in 0..values {
            assert!(raw.range(get(&number.to_string())).await.unwrap().kvs[0].value == value);
        }
    }

    /// Checks that `backup list` fails with `expected` if the environment `variable` has `value`.
    #[track_caller]
    fn check_refusal(&self, variable: &str, value: &str, expected: &str) {
        let output = outcome(self.command("backup list").env(variable, value)).unwrap_err();
        assert!(output.contains(expected), "{output}");
    }
}

#[tokio::test]
async fn a_store_that_needs_equal_parts_gets_a_large_backup_and_is_read_without_writes() {
    holdfast_only!();
    let (endpoint, bucket) = Bucket::start();
    let store = Store::s3(&endpoint);
    store.check_round_trip(VALUES, || true).await;
    assert_eq!(bucket.lock().unwrap().max_parts, 3);
    bucket.lock().unwrap().is_read_only = true;
    // This exceeds the retries of one request.
    bucket.lock().unwrap().failing_downloads = 5;
    for arguments in [
        "backup verify",
        "backup export --tenant=neighbour --output=neighbour.db",
        "restore cluster --data-dir=data",
    ] {
        outcome(&mut store.command(arguments)).unwrap();
    }
}

#[tokio::test]
async fn plain_http_required_checksums_and_single_deletes_need_no_variables() {
    holdfast_only!();
    let (endpoint, bucket) = Bucket::start();
    bucket.lock().unwrap().needs_checksums = true;
    let store = Store::s3(&endpoint);
    store
        .check_round_trip(0, || bucket.lock().unwrap().deletions > 0)
        .await;
}

#[test]
fn an_invalid_variable_of_a_store_is_named() {
    holdfast_only!();
    let store = Store::s3("http://127.0.0.1:1");
    store.check_refusal("AWS_ALLOW_HTTP", "false", "but AWS_ALLOW_HTTP is false");
    store.check_refusal("AWS_ENDPOINT", "minio:9000", "AWS_ENDPOINT must be a URL");
    Store::new("az", &[]).check_refusal("AZURE_STORAGE_ACCOUNT_NAME", "", "AZURE_*");
}

#[tokio::test]
#[ignore = "slow: uploads three parts"]
async fn a_backup_is_restored_from_the_api_of_google_cloud_storage() {
    holdfast_only!();
    let (endpoint, bucket) = Bucket::start();
    // The sandbox does not permit this file.
    let file = tempfile::NamedTempFile::new().unwrap();
    let account =
        r#"{"private_key":"","private_key_id":"","client_email":"","disable_oauth":true}"#;
    fs::write(&file, account).unwrap();
    let account = ("GOOGLE_SERVICE_ACCOUNT", file.path().to_str().unwrap());
    let store = Store::new("gs", &[("GOOGLE_BASE_URL", &endpoint), account]);
    store
        .check_round_trip(VALUES, || bucket.lock().unwrap().deletions > 0)
        .await;
}

fn curl(method: &str, url: &str) -> Command {
    let mut command = Command::new(require_program("curl"));
    command.args(["-fsS", "--noproxy", "*", "-X", method, url]);
    command
}

#[tokio::test]
#[ignore = "needs Azurite"]
async fn a_backup_is_restored_from_azure_blob_storage() {
    holdfast_only!();
    let (folder, port) = (tempfile::tempdir().unwrap(), free_port().to_string());
    let (secret, key) = ([7; 32], BASE64_STANDARD.encode([7; 32]));
    let azurite = Running::start(
        Command::new(require_program("azurite-blob"))
            .current_dir(&folder)
            .env("AZURITE_ACCOUNTS", format!("account:{key}"))
            .args([
                "--disableTelemetry",
                "--inMemoryPersistence",
                "--blobPort",
                &port,
            ]),
    );
    azurite.wait_for_line("successfully listens");
    let endpoint = format!("http://127.0.0.1:{port}/account");
    let store = Store::new(
        "az",
        &[
            ("AZURE_STORAGE_ENDPOINT", &endpoint),
            ("AZURE_STORAGE_ACCOUNT_NAME", "account"),
            ("AZURE_STORAGE_ACCOUNT_KEY", &key),
        ],
    );
    store.check_refusal("AZURE_STORAGE_ACCOUNT_KEY", &key, "create the bucket");
    // Azure's "Shared Key" signs eleven headers, which are absent here, and the sorted query.
    let request = |method: &str, query: &str| {
        let parameters = query.replace('=', ":").replace('&', "\n");
        let text = format!(
            "{method}{}/account/account/backups\n{parameters}",
            "\n".repeat(12)
        );
        let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), text.as_bytes());
        let header = format!(
            "Authorization: SharedKey account:{}",
            BASE64_STANDARD.encode(signature)
        );
        outcome(curl(method, &format!("{endpoint}/backups?{query}")).args(["-H", &header])).unwrap()
    };
    request("PUT", "restype=container");
    let has_deleted = || {
        azurite.output.contains("comp=batch")
            && !request("GET", "comp=list&restype=container").contains("/000000000001<")
    };
    store.check_round_trip(VALUES, has_deleted).await;
    store.check_refusal("AZURE_STORAGE_ACCOUNT_KEY", "AAAA", "check the credentials");
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_backup_is_restored_from_a_bucket_with_object_lock() {
    holdfast_only!();
    let folder = tempfile::tempdir().unwrap();
    let (_minio, port) = minio(folder.path()).await;
    let endpoint = format!("http://127.0.0.1:{port}");
    let request = |method: &str, query: &str, arguments: &[&str]| {
        let mut command = curl(method, &format!("{endpoint}/backups{query}"));
        command.args([
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
            "-u",
            "minioadmin:minioadmin",
        ]);
        outcome(
            command
                .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
                .args(arguments),
        )
        .unwrap()
    };
    request("DELETE", "", &[]);
    request("PUT", "", &["-H", "x-amz-bucket-object-lock-enabled: true"]);
    let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
        <DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention>\
        </Rule></ObjectLockConfiguration>";
    request(
        "PUT",
        "?object-lock=",
        &["-H", "content-type: text/xml", "-d", lock],
    );
    let has_deleted = || request("GET", "?versions=", &[]).contains("<DeleteMarker>");
    Store::s3(&endpoint)
        .check_round_trip(VALUES, has_deleted)
        .await;
}

#[tokio::test]
#[ignore = "needs MinIO"]
async fn a_self_signed_certificate_of_a_store_works_or_is_explained() {
    holdfast_only!();
    for (is_ca, expected) in [("TRUE", "have CA:FALSE"), ("FALSE", "create the bucket")] {
        let address = format!("127.0.0.1:{}", free_port());
        let store = Store::s3(&format!("https://{address}"));
        let create = format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout private.key \
             -out public.crt -subj /CN=store -addext subjectAltName=IP:127.0.0.1 \
             -addext basicConstraints=CA:{is_ca}"
        );
        outcome(
            Command::new("openssl")
                .current_dir(&store.folder)
                .args(create.split(' ')),
        )
        .unwrap();
        let _minio =
            Running::start(minio_command(store.folder.path(), &address).args(["--certs-dir", "."]));
        let health = format!("https://{address}/minio/health/cluster");
        eventually(3 * PATIENCE, "MinIO is ready", async || {
            outcome(curl("GET", &health).arg("-k")).ok()
        })
        .await;
        store.check_refusal("SSL_CERT_FILE", "public.crt", expected);
    }
}
