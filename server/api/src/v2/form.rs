//! The fields of a request, from its body and its query.

use crate::v2::error::{Error, ErrorCode};
use http::Method;
use http::header::CONTENT_TYPE;
use http::request::Parts;

/// The API has 14 fields.
const FIELDS_MAX: usize = 256;

/// Names and values. The first one of a name counts, and the body precedes the query.
#[derive(Default)]
pub(crate) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

impl Form {
    pub(crate) fn of(head: &Parts, body: &[u8]) -> Result<Form, Error> {
        let mut form = Form::default();
        if has_form_body(head) {
            form.add(body)?;
        }
        form.add(head.uri.query().unwrap_or_default().as_bytes())?;
        Ok(form)
    }

    fn add(&mut self, encoded: &[u8]) -> Result<(), Error> {
        let invalid = |cause: &str| Error::new(ErrorCode::InvalidForm, cause);
        // Some proxies split at semicolons, and would see other fields than the server.
        if encoded.contains(&b';') {
            return Err(invalid("invalid semicolon separator in query"));
        }
        let fields = encoded.split(|byte| *byte == b'&');
        for field in fields.filter(|field| !field.is_empty()) {
            if self.0.len() == FIELDS_MAX {
                return Err(invalid(&format!("more than {FIELDS_MAX} fields")));
            }
            let mut parts = field.splitn(2, |byte| *byte == b'=');
            let mut next = || unescape(parts.next().unwrap_or_default(), b' ');
            self.0.push((next()?, next()?));
        }
        Ok(())
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        let field = self.0.iter().find(|(given, _)| given == name.as_bytes());
        field.map(|(_, value)| value.as_slice())
    }

    /// A boolean in one of Go's spellings.
    pub(crate) fn boolean(&self, name: &str) -> Result<Option<bool>, Error> {
        let parse =
            |value| holdfast_runtime::go_syntax::parse_bool(&String::from_utf8_lossy(value));
        let parsed = self.get(name).map(parse).transpose();
        parsed.map_err(|_| invalid_value(ErrorCode::InvalidField, name))
    }

    pub(crate) fn flag(&self, name: &str) -> Result<bool, Error> {
        Ok(self.boolean(name)?.unwrap_or(false))
    }

    /// A decimal number without a sign; 0 if the field is missing.
    pub(crate) fn number(&self, name: &str, code: ErrorCode) -> Result<u64, Error> {
        let Some(value) = self.get(name) else {
            return Ok(0);
        };
        let text = str::from_utf8(value).ok();
        let digits = text.filter(|text| !text.starts_with('+'));
        let number = digits.and_then(|digits| digits.parse().ok());
        number.ok_or_else(|| invalid_value(code, name))
    }
}

fn invalid_value(code: ErrorCode, name: &str) -> Error {
    match name {
        "prevExist" | "refresh" => Error::new(code, format!("invalid value for {name}")),
        _ => Error::new(code, format!("invalid value for \"{name}\"")),
    }
}

fn has_form_body(head: &Parts) -> bool {
    let kind = head.headers.get(CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()?.split(';').next());
    [Method::PUT, Method::POST].contains(&head.method)
        && kind.is_some_and(|kind| {
            kind.trim()
                .eq_ignore_ascii_case("application/x-www-form-urlencoded")
        })
}

/// Decodes percent escapes. A plus sign becomes `plus`.
pub(crate) fn unescape(encoded: &[u8], plus: u8) -> Result<Vec<u8>, Error> {
    let mut decoded = Vec::with_capacity(encoded.len());
    let mut bytes = encoded.iter().copied().enumerate();
    while let Some((at, byte)) = bytes.next() {
        let mut digit = || char::from(bytes.next()?.1).to_digit(16);
        decoded.push(match byte {
            b'+' => plus,
            b'%' => match digit().zip(digit()) {
                Some((high, low)) => (high * 16 + low) as u8,
                None => {
                    let escape = String::from_utf8_lossy(&encoded[at..encoded.len().min(at + 3)]);
                    let cause = format!("invalid URL escape \"{escape}\"");
                    return Err(Error::new(ErrorCode::InvalidForm, cause));
                }
            },
            byte => byte,
        });
    }
    Ok(decoded)
}
