//! The fields of an issuer, in its record and in a batch: URL, audience and the two claims (u16
//! length and text each), subjects and groups (u16 count, then name and roles each, ascending).
//!
//! Two more texts precede these fields: an empty text as a marker (a URL is never empty), and the
//! declared keys. Issuers of format level 1 lack both, which encodes that `requires_uid` is false.

use super::{RecordError, decode_map, decode_role_names, encode_map, encode_role_names};
use crate::{Issuer, token::IssuerKeys};
use holdfast_runtime::codec::{ByteReader, ByteWriter};
use std::sync::Arc;

pub(super) fn encode_issuer(issuer: &Issuer, out: &mut Vec<u8>) {
    if issuer.requires_uid {
        out.put_blob_u16(b"");
        out.put_blob_u16(issuer.keys_text().as_bytes());
    }
    for text in issuer.settings() {
        out.put_blob_u16(text.as_bytes());
    }
    encode_map(&issuer.subjects, out, encode_role_names);
    encode_map(&issuer.groups, out, encode_role_names);
}

pub(super) fn decode_issuer(fields: &mut &[u8]) -> Result<Arc<Issuer>, RecordError> {
    let mut text =
        || str::from_utf8(fields.take_blob_u16()?).map_err(|_| RecordError::Field("issuer"));
    let (requires_uid, keys, url) = match text()? {
        "" => (true, IssuerKeys::new(text()?), text()?),
        url => (false, None, url),
    };
    Ok(Arc::new(Issuer {
        url: url.into(),
        audience: text()?.into(),
        subject_claim: text()?.into(),
        groups_claim: text()?.into(),
        subjects: decode_map(fields, decode_role_names)?,
        groups: decode_map(fields, decode_role_names)?,
        keys,
        requires_uid,
    }))
}
