//! The identity file: which member of which cluster a data directory belongs to.

use super::DataDirError;
use std::{
    fmt::Write,
    io,
    path::{Path, PathBuf},
    str::FromStr,
};

const FIRST_LINE: &str = "holdfast-identity 2";

/// The rule set chosen at the cluster's bootstrap. It never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Password length, lease ownership and the like are enforced.
    Strict,
    /// Those rules are as in etcd.
    Etcd,
}

impl Profile {
    /// Its name in flags, files and answers.
    pub const fn as_str(self) -> &'static str {
        match self {
            Profile::Strict => "strict",
            Profile::Etcd => "etcd",
        }
    }
}

/// The name of a profile is unknown.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile {0:?}; known are strict and etcd")]
pub struct UnknownProfile(String);

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Profile, UnknownProfile> {
        match name {
            "strict" => Ok(Profile::Strict),
            "etcd" => Ok(Profile::Etcd),
            _ => Err(UnknownProfile(name.to_owned())),
        }
    }
}

/// The identity of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's id.
    pub cluster_id: u64,
    /// The member's id.
    pub member_id: u64,
    /// The member's name; no line breaks.
    pub name: String,
    /// The cluster's profile.
    pub profile: Profile,
    /// A random number from the creation of the directory. It distinguishes this directory from
    /// another one of the same member.
    pub instance: u64,
}

/// Why an identity could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file could not be read.
    #[error("{}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The file could not be written.
    #[error(transparent)]
    Write(DataDirError),
    /// The file is damaged.
    #[error("{} is damaged: {reason}; restore this file, or remove the member from the cluster and add it again as a new one", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: &'static str,
    },
    /// The name has a line break.
    #[error("a member's name must not contain line breaks")]
    BadName,
}

impl Identity {
    pub(super) fn encode(&self) -> Result<String, IdentityError> {
        if self.name.contains(['\n', '\r']) {
            return Err(IdentityError::BadName);
        }
        let mut text = format!(
            "{FIRST_LINE}\ncluster-id {:016x}\nmember-id {:016x}\nname {}\nprofile {}\ninstance {:016x}\n",
            self.cluster_id,
            self.member_id,
            self.name,
            self.profile.as_str(),
            self.instance,
        );
        let crc = crc32c::crc32c(text.as_bytes());
        // Writing to a String does not fail.
        let _ = writeln!(text, "crc32c {crc:08x}");
        Ok(text)
    }

    pub(super) fn read(path: &Path) -> Result<Option<Identity>, IdentityError> {
        let bytes = match std::fs::read(path) {
            Ok(bytes) => bytes,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => {
                return Err(IdentityError::Read {
                    path: path.to_owned(),
                    source,
                });
            }
        };
        Identity::decode(&bytes)
            .map(Some)
            .map_err(|reason| IdentityError::Damaged {
                path: path.to_owned(),
                reason,
            })
    }

    fn decode(bytes: &[u8]) -> Result<Identity, &'static str> {
        let text = std::str::from_utf8(bytes).map_err(|_| "it is not valid UTF-8")?;
        let at = text.rfind("crc32c ").ok_or("its checksum is missing")?;
        let (body, crc) = text.split_at(at);
        let expected = format!("crc32c {:08x}\n", crc32c::crc32c(body.as_bytes()));
        if crc != expected {
            return Err("its checksum does not match");
        }
        let mut lines = body.lines();
        if lines.next() != Some(FIRST_LINE) {
            return Err("its version is unknown");
        }
        let mut field = |name: &str| {
            lines
                .next()
                .and_then(|line| line.strip_prefix(name)?.strip_prefix(' '))
                .ok_or("a field is missing")
        };
        let id =
            |text| u64::from_str_radix(text, 16).map_err(|_| "an id is not a hexadecimal number");
        Ok(Identity {
            cluster_id: id(field("cluster-id")?)?,
            member_id: id(field("member-id")?)?,
            name: field("name")?.to_owned(),
            profile: field("profile")?
                .parse()
                .map_err(|_| "its profile is unknown")?,
            instance: id(field("instance")?)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_identity_round_trips_and_any_damage_is_detected() {
        let identity = Identity {
            cluster_id: 0xcdf8_181e_3275_8ad8,
            member_id: 1,
            name: "crc32c node é".to_owned(),
            profile: Profile::Strict,
            instance: 7,
        };
        let text = identity.encode().unwrap();
        assert_eq!(Identity::decode(text.as_bytes()).unwrap(), identity);
        for at in 0..text.len() {
            let mut bytes = text.as_bytes().to_vec();
            bytes[at] ^= 1;
            assert!(Identity::decode(&bytes).is_err(), "at {at}");
            assert!(Identity::decode(&text.as_bytes()[..at]).is_err());
        }
        let broken = Identity {
            name: "a\nb".to_owned(),
            ..identity
        };
        assert!(matches!(broken.encode(), Err(IdentityError::BadName)));
    }
}
