//! Encryption at rest.

#[cfg(feature = "all")]
mod key_service;
#[cfg(feature = "all")]
mod kms_plugin;
#[cfg(feature = "all")]
mod members;
#[cfg(feature = "all")]
mod passing_refusals;
#[cfg(feature = "all")]
mod rotation;
mod search;
#[cfg(feature = "all")]
mod unlocking;
#[cfg(feature = "all")]
mod vault;
#[cfg(feature = "all")]
mod wrapped_backups;

use holdfast_harness::wire::{get, put, values};
use holdfast_harness::{Raw, Server, ServerOptions};
use holdfast_proto::admin::{self as pb, admin_client::AdminClient};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::{NamedTempFile, TempDir};

/// A value without repetitions, so that compression cannot hide it from a search.
const VALUE: &str = "planted-Zq81xKw5Rm";

/// A file of root keys, of which the first is the current one. Each key is one repeated byte.
struct KeyFile {
    folder: TempDir,
    path: PathBuf,
}

impl KeyFile {
    fn new(keys: &[u8]) -> KeyFile {
        let folder = tempfile::tempdir().unwrap();
        let file = KeyFile {
            path: folder.path().join("root.key"),
            folder,
        };
        file.set(keys);
        file
    }

    fn set(&self, keys: &[u8]) {
        let lines: String = keys
            .iter()
            .map(|key| hex::encode([*key; 32]) + "\n")
            .collect();
        self.write("root.key", &lines);
    }

    /// Atomically replaces a private file in the same folder, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let (file, path) = (
            NamedTempFile::new_in(&self.folder).unwrap(),
            self.folder.path().join(name),
        );
        fs::write(&file, text).unwrap();
        file.persist(&path).unwrap();
        path.display().to_string()
    }

    fn flag(&self) -> String {
        format!("--encryption-key={}", self.path.display())
    }

    fn options(&self) -> ServerOptions {
        ServerOptions::new().flag(self.flag())
    }
}

async fn start_with_value(options: ServerOptions) -> Server {
    let server = Server::start_with(options);
    server.raw().await.put(put("k", VALUE)).await.unwrap();
    server
}

async fn check_value(raw: &Raw) {
    assert_eq!(values(&raw.range(get("k")).await.unwrap()), [VALUE]);
}

async fn status(admin: &Raw) -> pb::EncryptionStatusResponse {
    let mut client = AdminClient::new(admin.carrier.clone());
    client
        .encryption_status(pb::EncryptionStatusRequest {})
        .await
        .unwrap()
        .into_inner()
}

/// The contents of all files below a folder.
fn files(folder: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for path in folder
        .read_dir()
        .unwrap()
        .map(|entry| entry.unwrap().path())
    {
        if path.is_dir() {
            all.extend(files(&path));
        } else if let Ok(bytes) = fs::read(&path) {
            all.insert(path, bytes);
        }
    }
    all
}
