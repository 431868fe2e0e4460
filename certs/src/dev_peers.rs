//! The CA of the members of a development cluster. It is separate from the CA of clients, so the
//! members' listener accepts no client certificate, whatever names that has.

use std::{
    fmt, fs,
    net::IpAddr,
    path::{Path, PathBuf},
    time::SystemTime,
};

use crate::{
    dev_authority::{CaFiles, DirectoryCa},
    durable_file::{self, PRIVATE_MODE},
    error::{IssueError, Warning},
    identity::LeafNames,
    issue::{LeafRequest, YEAR},
    key_material::Side,
    named_user::SpiffeId,
};

const CA: CaFiles = CaFiles {
    cert: "peer-ca.crt",
    key: "peer-ca.key",
    title: "Holdfast development peer CA",
};
/// File name prefix of the members' files.
const MEMBER: &str = "member-";
/// Maximum length of a member name, so that its file names have at most 255 bytes.
const MAX_NAME_BYTES: usize = 200;

/// A CA for members in a directory, which may be that of a [`crate::DevCa`]. For development and
/// tests: its key is stored unencrypted beside the certificates.
pub struct DevPeerCa {
    authority: DirectoryCa,
    warnings: Vec<Warning>,
}

/// The files of a member.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DevMemberFiles {
    /// The certificate, for both directions.
    pub cert: PathBuf,
    /// Its key.
    pub key: PathBuf,
}

impl DevPeerCa {
    /// Opens the CA in `dir` (`peer-ca.crt`, `peer-ca.key`), or creates it once (ECDSA P-256, 10
    /// years).
    ///
    /// # Errors
    ///
    /// The directory cannot be used; the CA is damaged or has expired, or is missing although its
    /// certificates still exist.
    pub fn open_or_create(dir: &Path) -> Result<Self, IssueError> {
        let mut warnings = Vec::new();
        let orphan = || {
            let entries = fs::read_dir(dir).ok()?.flatten();
            let mut names = entries.filter_map(|entry| entry.file_name().into_string().ok());
            names
                .find(|name| name.starts_with(MEMBER) && name.ends_with(".crt"))
                .map(|name| dir.join(name))
        };
        let authority = DirectoryCa::open_or_create(dir, CA, orphan, &mut warnings)?;
        Ok(Self {
            authority,
            warnings,
        })
    }

    /// The CA's certificate, for `--peer-trusted-ca-file`.
    pub fn ca_cert(&self) -> PathBuf {
        self.authority.cert_file()
    }

    /// Problems that were found and repaired at opening.
    pub fn warnings(&self) -> &[Warning] {
        &self.warnings
    }

    /// Returns the certificate of the member `name` (`member-<name>.crt`, `.key`). Issues it if it
    /// is missing or damaged, ends within 30 days, or lacks one of `hosts`. It is always valid for
    /// localhost, 127.0.0.1 and ::1.
    ///
    /// # Errors
    ///
    /// The name is not valid in a SPIFFE id (letters, digits, `.`, `-` and `_`), or a host is not
    /// valid in a certificate; the certificate is not from this CA (it is not overwritten, because
    /// somebody put it there); the CA's key is needed, but missing.
    pub fn member(&self, name: &str, hosts: &[&str]) -> Result<DevMemberFiles, IssueError> {
        let request = request(name, hosts)?;
        let names = [format!("{MEMBER}{name}.crt"), format!("{MEMBER}{name}.key")];
        let [cert, key] = names.each_ref().map(String::as_str);
        let dir = &self.authority.dir;
        durable_file::remove_leftovers(dir, &[cert, key])?;
        let sides = [Side::Server, Side::Client];
        let found = self
            .authority
            .usable_leaf_names((cert, key), &sides, SystemTime::now())?;
        if !found.is_some_and(|found| covers(&found, &request)) {
            self.authority.issue(&request)?.write_as(dir, cert, key)?;
        }
        durable_file::restrict_permissions(&dir.join(key), PRIVATE_MODE, &mut Vec::new())?;
        let [cert, key] = names.map(|name| dir.join(name));
        Ok(DevMemberFiles { cert, key })
    }
}

impl fmt::Debug for DevPeerCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DevPeerCa")
            .field("dir", &self.authority.dir)
            .finish_non_exhaustive()
    }
}

fn request(name: &str, hosts: &[&str]) -> Result<LeafRequest, IssueError> {
    let uri = format!("spiffe://holdfast/member/{name}");
    let is_one_segment = !name.contains('/') && SpiffeId::parse(&uri).is_ok();
    if !is_one_segment || name.len() > MAX_NAME_BYTES {
        return Err(IssueError::Request(format!(
            "member name {:?} must have 1 to {MAX_NAME_BYTES} letters, digits, '.', '-' and '_', and not be dots alone",
            name.chars().take(MAX_NAME_BYTES).collect::<String>()
        )));
    }
    let mut all = vec!["localhost", "127.0.0.1", "::1"];
    for host in hosts {
        if !all.contains(host) {
            all.push(host);
        }
    }
    Ok(LeafRequest {
        common_name: name.to_owned(),
        hosts: all.into_iter().map(str::to_owned).collect(),
        uris: vec![uri],
        server_auth: true,
        client_auth: true,
        validity: YEAR,
    })
}

/// Whether an existing certificate has the requested URI and all requested hosts.
fn covers(found: &LeafNames, request: &LeafRequest) -> bool {
    let has = |host: &String| match host.parse::<IpAddr>() {
        Ok(address) => found.ip_sans.contains(&address),
        Err(_) => found.dns_sans.contains(host),
    };
    found.uri_sans == request.uris && request.hosts.iter().all(has)
}
