//! The fields of a protobuf message whose type is not known here, or that is too large to decode.

use prost::encoding::{DecodeContext, decode_key, skip_field};

/// Iterates over the number and the encoded value of each field. After an invalid field, it yields
/// `None` and ends.
pub(crate) fn fields(mut message: &[u8]) -> impl Iterator<Item = Option<(u32, &[u8])>> {
    std::iter::from_fn(move || {
        let mut rest = std::mem::take(&mut message);
        (!rest.is_empty()).then(|| {
            let (number, kind) = decode_key(&mut rest).ok()?;
            let value = rest;
            skip_field(kind, number, &mut rest, DecodeContext::default()).ok()?;
            message = rest;
            Some((number, &value[..value.len() - rest.len()]))
        })
    })
}
