//! The files that the quick start and `dev-cluster` create. They are for development and tests:
//! the keys of the CAs are stored unencrypted beside the certificates.

use std::path::{Path, PathBuf};

use crate::{
    ca_directory::CaDirectory,
    error::{IssueError, Warning},
    issue::{LOOPBACK_HOSTS, LeafRequest, pair_paths},
    named_user::SpiffeId,
};

const CA: &str = "ca";
const SERVER: &str = "server";
const ROOT: &str = "client-root";
const ANYONE: &str = "client-anyone";
const PEER_CA: &str = "peer-ca";
/// Maximum length of a member name, so that its file names have at most 255 bytes.
const MAX_NAME_BYTES: usize = 200;

/// The files of the development CA, which serves both sides of client connections.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DevCertificates {
    /// The CA certificate.
    pub ca_cert: PathBuf,
    /// The CA's key.
    pub ca_key: PathBuf,
    /// Certificate for localhost, 127.0.0.1 and ::1.
    pub server_cert: PathBuf,
    /// Its key.
    pub server_key: PathBuf,
    /// Client certificate for the user `root`.
    pub client_cert: PathBuf,
    /// Its key.
    pub client_key: PathBuf,
    /// Client certificate without a user name: it allows the connection, and users log in with
    /// their passwords.
    pub anyone_cert: PathBuf,
    /// Its key.
    pub anyone_key: PathBuf,
    /// Problems that were found and repaired at opening.
    pub warnings: Vec<Warning>,
}

impl DevCertificates {
    /// Creates what is missing in `dir`, and renews certificates that are damaged or end within 30
    /// days. The CA itself is created once, for 10 years, and then kept.
    ///
    /// # Errors
    ///
    /// The directory cannot be used; the CA is damaged, has expired, or is missing although its
    /// certificates exist; a certificate is not from this CA; a certificate must be issued, but the
    /// CA's key is missing.
    pub fn open_or_create(dir: &Path) -> Result<Self, IssueError> {
        let directory = CaDirectory {
            dir,
            ca_name: CA,
            ca_title: "Holdfast development CA",
            leaves: vec![
                (SERVER.to_owned(), LeafRequest::server(LOOPBACK_HOSTS)),
                (ROOT.to_owned(), LeafRequest::client("root")),
                (ANYONE.to_owned(), LeafRequest::client("")),
            ],
        };
        let warnings = directory.create_or_renew()?;
        let (ca_cert, ca_key) = pair_paths(dir, CA);
        let (server_cert, server_key) = pair_paths(dir, SERVER);
        let (client_cert, client_key) = pair_paths(dir, ROOT);
        let (anyone_cert, anyone_key) = pair_paths(dir, ANYONE);
        Ok(Self {
            ca_cert,
            ca_key,
            server_cert,
            server_key,
            client_cert,
            client_key,
            anyone_cert,
            anyone_key,
            warnings,
        })
    }
}

/// The files of the development CA for members. They may share the directory of
/// [`DevCertificates`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DevPeerCertificates {
    /// The CA certificate, for `--peer-trusted-ca-file`.
    pub ca_cert: PathBuf,
    /// The certificate and the key of each member, in the order of the given names.
    pub members: Vec<(PathBuf, PathBuf)>,
    /// Problems that were found and repaired at opening.
    pub warnings: Vec<Warning>,
}

impl DevPeerCertificates {
    /// Like [`DevCertificates::open_or_create`], for `peer-ca.crt` and each `member-<name>.crt`.
    /// The certificates are valid for localhost, 127.0.0.1 and ::1.
    ///
    /// # Errors
    ///
    /// As there, or a name is not valid in a SPIFFE id (letters, digits, `.`, `-` and `_`).
    pub fn open_or_create(dir: &Path, names: &[&str]) -> Result<Self, IssueError> {
        let leaves = names.iter().map(|name| member(name));
        let directory = CaDirectory {
            dir,
            ca_name: PEER_CA,
            ca_title: "Holdfast development peer CA",
            leaves: leaves.collect::<Result<_, _>>()?,
        };
        let warnings = directory.create_or_renew()?;
        let leaves = directory.leaves.iter();
        Ok(Self {
            ca_cert: pair_paths(dir, PEER_CA).0,
            members: leaves.map(|(name, _)| pair_paths(dir, name)).collect(),
            warnings,
        })
    }
}

/// The name of a member's files, and the content of its certificate.
fn member(name: &str) -> Result<(String, LeafRequest), IssueError> {
    let request = LeafRequest::member(name, LOOPBACK_HOSTS);
    let is_id = |uri: &String| SpiffeId::parse(uri).is_ok();
    if name.contains('/') || name.len() > MAX_NAME_BYTES || !request.uris.iter().all(is_id) {
        return Err(IssueError::Request(format!(
            "member name {:?} must have 1 to {MAX_NAME_BYTES} letters, digits, '.', '-' and '_', and not be dots alone",
            name.chars().take(MAX_NAME_BYTES).collect::<String>()
        )));
    }
    Ok((format!("member-{name}"), request))
}
