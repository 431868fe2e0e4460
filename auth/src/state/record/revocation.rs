//! The record of a revocation. Its key is `v` and the id (u64, big-endian).
//!
//! After the format byte, it has the kind (u8), two fields (u16 length and bytes each), the time of
//! the revocation (u64), and the administrator (u16 length and text).
//!
//! | kind | first field | second field |
//! | --- | --- | --- |
//! | 1 | serial number, as text | hash of the issuer's name, or empty |
//! | 2 | user | issued before (u64) |
//! | 3 | issuer's URL | subject |

use super::{FORMAT, REVOCATION, RecordError};
use crate::{Revocation, RevocationId, RevocationTarget, bounds};
use bytes::{BufMut, Bytes};
use holdfast_runtime::codec::{ByteReader, ByteWriter};

const CERTIFICATE: u8 = 1;
const USER: u8 = 2;
const SUBJECT: u8 = 3;
const INVALID: RecordError = RecordError::Field("revocation");

pub(in crate::state) fn key(id: RevocationId) -> Bytes {
    [&[REVOCATION][..], &id.0.to_be_bytes()].concat().into()
}

pub(in crate::state) fn encode(id: RevocationId, revocation: &Revocation) -> (Bytes, Bytes) {
    (key(id), [vec![FORMAT], revocation.encode()].concat().into())
}

/// `name` is the key without its first byte.
pub(super) fn decode(
    name: &[u8],
    fields: &mut &[u8],
) -> Result<(RevocationId, Revocation), RecordError> {
    let revocation = Revocation::decode(std::mem::take(fields))?;
    let id = revocation.target.id();
    (name == id.0.to_be_bytes())
        .then_some((id, revocation))
        .ok_or(INVALID)
}

impl Revocation {
    /// Encodes a revocation with a valid target, as in its record but without the format byte.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, first, second): (u8, &str, &[u8]) = match &self.target {
            RevocationTarget::Certificate { serial, issuer } => (
                CERTIFICATE,
                serial,
                issuer.as_ref().map_or(&[], |hash| hash),
            ),
            RevocationTarget::User {
                name,
                issued_before,
            } => (USER, name, &issued_before.to_le_bytes()),
            RevocationTarget::Subject {
                issuer_url,
                subject,
            } => (SUBJECT, issuer_url, subject.as_bytes()),
        };
        let mut out = vec![kind];
        for field in [first.as_bytes(), second] {
            out.put_blob_u16(field);
        }
        out.put_u64_le(self.revoked_at);
        // Truncate the name: while authentication is off, it comes unchecked from a certificate.
        let by = &self.revoked_by;
        out.put_blob_u16(&by.as_bytes()[..by.floor_char_boundary(bounds::NAME_BYTES)]);
        out
    }

    /// The inverse of [`Revocation::encode`].
    ///
    /// # Errors
    /// [`RecordError`] for any other bytes.
    pub fn decode(bytes: &[u8]) -> Result<Revocation, RecordError> {
        let text = |bytes| std::str::from_utf8(bytes).map_err(|_| INVALID);
        let mut fields = bytes;
        let kind = fields.take_u8()?;
        let (first, mut second) = (
            text(fields.take_blob_u16()?)?.into(),
            fields.take_blob_u16()?,
        );
        let target = match (kind, second.len()) {
            (CERTIFICATE, 0 | 32) => RevocationTarget::Certificate {
                serial: first,
                issuer: second.try_into().ok(),
            },
            (USER, 8) => RevocationTarget::User {
                name: first,
                issued_before: second.take_u64_le()?,
            },
            (SUBJECT, _) => RevocationTarget::Subject {
                issuer_url: first,
                subject: text(second)?.into(),
            },
            _ => return Err(INVALID),
        };
        let (revoked_at, by) = (fields.take_u64_le()?, text(fields.take_blob_u16()?)?);
        fields.check_end()?;
        if target.check().is_err() || by.len() > bounds::NAME_BYTES {
            return Err(INVALID);
        }
        Ok(Revocation {
            target,
            revoked_at,
            revoked_by: by.into(),
        })
    }
}
