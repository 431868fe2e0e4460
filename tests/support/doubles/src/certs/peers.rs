//! Members of a cluster for tests.

use std::path::{Path, PathBuf};

use holdfast_certs::{Ca, IssueError, Issued, LOOPBACK_HOSTS, LeafRequest, PeerTlsSettings};

/// A CA for members, with the files of some of them: `peer-ca.crt`, and for each
/// `member-<name>.crt` and `.key`.
#[derive(Debug)]
pub struct TestPeers {
    /// The CA.
    pub ca: Ca,
    dir: PathBuf,
}

impl TestPeers {
    /// Creates a CA, and a valid certificate for each of these members.
    ///
    /// # Errors
    ///
    /// The library cannot make them, or a file cannot be written.
    pub fn new(dir: &Path, names: &[&str]) -> Result<Self, IssueError> {
        let peers = Self {
            ca: Ca::create("test peer CA", Ca::VALIDITY)?,
            dir: dir.to_owned(),
        };
        peers.ca.own_pair().write(dir, "peer-ca")?;
        for name in names {
            peers.add(name, &LeafRequest::member(name, LOOPBACK_HOSTS))?;
        }
        Ok(peers)
    }

    /// Issues any certificate and writes it as that of the member `name`.
    ///
    /// # Errors
    ///
    /// See [`Ca::issue`]; or a file cannot be written.
    pub fn add(&self, name: &str, request: &LeafRequest) -> Result<Issued, IssueError> {
        let issued = self.ca.issue(request)?;
        issued.write(&self.dir, &format!("member-{name}"))?;
        Ok(issued)
    }

    /// The certificate of the CA.
    #[must_use]
    pub fn ca_cert(&self) -> PathBuf {
        self.dir.join("peer-ca.crt")
    }

    /// Certificate and key of a member.
    #[must_use]
    pub fn pair(&self, name: &str) -> (PathBuf, PathBuf) {
        let path = |end| self.dir.join(format!("member-{name}.{end}"));
        (path("crt"), path("key"))
    }

    /// The settings of profile `strict`, for the member `name`.
    #[must_use]
    pub fn settings(&self, name: &str) -> PeerTlsSettings {
        let (cert, key) = self.pair(name);
        PeerTlsSettings::named(cert, key, self.ca_cert(), name)
    }
}
