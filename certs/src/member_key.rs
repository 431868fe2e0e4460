//! Proves which data directory is at the other end of a connection between members.
//!
//! A certificate is not enough: other clusters of the same CA have members of the same names, and
//! removed members keep their certificates. So each data directory has a key. Its holder signs a
//! value that only the two ends of one TLS session know (RFC 9266), so a signature is useless on
//! any other connection.

use std::{fmt, sync::Arc};

use aws_lc_rs::signature::{self, Ed25519KeyPair, KeyPair, UnparsedPublicKey};

use crate::{accept::ServerStream, client::ClientStream};

/// The prefix of everything that is signed: the key has no other purpose.
const PURPOSE: &[u8] = b"holdfast member key 1\0";
/// RFC 9266, section 2.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-Channel-Binding";

/// The public half of a member's key (Ed25519).
pub type MemberPublicKey = [u8; 32];

/// The key of a data directory. `Debug` does not show it.
#[derive(Clone)]
pub struct MemberKey {
    pair: Arc<Ed25519KeyPair>,
    public: MemberPublicKey,
}

/// A value that only the two ends of a connection know. All plaintext connections have the same
/// one, so a signature that was read there can be reused there.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct ChannelBinding([u8; 32]);

/// The statement that a member signs on a connection.
#[derive(Clone, Copy, Debug)]
pub struct MemberStatement {
    /// The connection.
    pub channel: ChannelBinding,
    /// Whether the signer opened the connection. This keeps the other end from sending the
    /// signature back as its own.
    pub is_dialler: bool,
    /// The cluster's id.
    pub cluster: u64,
    /// The member's id.
    pub member: u64,
}

impl MemberKey {
    /// Creates the key from a secret seed. `None` if the library refuses it, which it does for no
    /// seed of that length.
    pub fn from_seed(seed: &[u8; 32]) -> Option<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).ok()?;
        let public = pair.public_key().as_ref().try_into().ok()?;
        Some(Self {
            pair: Arc::new(pair),
            public,
        })
    }

    /// The public half.
    pub fn public(&self) -> MemberPublicKey {
        self.public
    }

    /// Signs a statement.
    pub fn sign(&self, statement: &MemberStatement) -> Vec<u8> {
        self.pair.sign(&statement.bytes()).as_ref().to_vec()
    }
}

impl fmt::Debug for MemberKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MemberKey")
    }
}

impl MemberStatement {
    /// Whether the holder of `key` signed this.
    pub fn is_signed_by(&self, key: &MemberPublicKey, signature: &[u8]) -> bool {
        UnparsedPublicKey::new(&signature::ED25519, key)
            .verify(&self.bytes(), signature)
            .is_ok()
    }

    fn bytes(&self) -> Vec<u8> {
        let mut bytes = PURPOSE.to_vec();
        bytes.push(u8::from(self.is_dialler));
        bytes.extend(self.channel.0);
        bytes.extend(self.cluster.to_be_bytes());
        bytes.extend(self.member.to_be_bytes());
        bytes
    }
}

impl ChannelBinding {
    /// The value of every connection without TLS.
    pub const PLAINTEXT: ChannelBinding = ChannelBinding([0; 32]);

    /// The value of a connection that this side opened. `None` before the handshake has ended.
    pub fn of_client<T>(stream: &ClientStream<T>) -> Option<Self> {
        let connection = stream.get_ref().1;
        Self::exported(|out| connection.export_keying_material(out, EXPORTER_LABEL, Some(b"")))
    }

    /// The value of a connection that this side accepted. `None` before the handshake has ended.
    pub fn of_server<T>(stream: &ServerStream<T>) -> Option<Self> {
        let connection = stream.get_ref().1;
        Self::exported(|out| connection.export_keying_material(out, EXPORTER_LABEL, Some(b"")))
    }

    fn exported(export: impl FnOnce([u8; 32]) -> Result<[u8; 32], rustls::Error>) -> Option<Self> {
        export([0; 32]).ok().map(Self)
    }
}

impl fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelBinding")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_verifies_only_its_own_statement() {
        let key = MemberKey::from_seed(&[7; 32]).unwrap();
        let right = MemberStatement {
            channel: ChannelBinding([1; 32]),
            is_dialler: true,
            cluster: 2,
            member: 3,
        };
        let signature = key.sign(&right);
        assert!(right.is_signed_by(&key.public(), &signature));
        let other = MemberKey::from_seed(&[8; 32]).unwrap();
        assert!(!right.is_signed_by(&other.public(), &signature));
        assert!(!right.is_signed_by(&key.public(), &signature[1..]));
        assert!(!right.is_signed_by(&key.public(), &[]));
        let others = [
            MemberStatement {
                channel: ChannelBinding::PLAINTEXT,
                ..right
            },
            MemberStatement {
                is_dialler: false,
                ..right
            },
            MemberStatement {
                cluster: 3,
                ..right
            },
            MemberStatement { member: 2, ..right },
        ];
        for other in others {
            assert!(!other.is_signed_by(&key.public(), &signature), "{other:?}");
        }
    }
}
