//! Parses the parts of a token: three parts in canonical base64url, two of them JSON objects.
//! Verifies no signature.

use super::{MAX_TOKEN_BYTES, TokenError, object::JsonObject};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;

/// A parsed token.
pub(super) struct ParsedToken<'a> {
    header: JsonObject,
    /// The claims. Before the signature is checked, only `iss` may be used, to select the issuer's
    /// keys.
    pub(super) claims: JsonObject,
    /// The whole token.
    pub(super) text: &'a str,
}

impl ParsedToken<'_> {
    pub(super) fn read(token: &str) -> Result<ParsedToken<'_>, TokenError> {
        if token.len() > MAX_TOKEN_BYTES {
            return Err(TokenError::TooLong);
        }
        let (message, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
        let (header, claims) = message.split_once('.').ok_or(TokenError::Malformed)?;
        let header = JsonObject::read(&decode(header)?)?;
        // Refuse any `crit`, even an empty or malformed one, since no extension is supported (RFC
        // 7515, 4.1.11).
        if header.get("crit").is_some() {
            return Err(TokenError::Critical);
        }
        decode(signature)?;
        Ok(ParsedToken {
            header,
            claims: JsonObject::read(&decode(claims)?)?,
            text: token,
        })
    }

    /// The `alg` of the header.
    pub(super) fn algorithm(&self) -> Result<&str, TokenError> {
        let name = self.header.get("alg").and_then(Value::as_str);
        name.ok_or(TokenError::Algorithm)
    }

    /// The `kid` of the header. Keys in or referenced by the header (`jwk`, `jku`, `x5c`, `x5u`)
    /// are ignored.
    pub(super) fn key_id(&self) -> Option<&str> {
        let id = self.header.get("kid").and_then(Value::as_str);
        id.filter(|id| !id.is_empty())
    }
}

/// Decodes base64url and accepts only the canonical encoding of RFC 7515: no padding, no stray
/// bits, no other characters. A fourth part is refused because of its dot.
fn decode(part: &str) -> Result<Vec<u8>, TokenError> {
    if part.is_empty() {
        return Err(TokenError::Malformed);
    }
    URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|_| TokenError::Malformed)
}
