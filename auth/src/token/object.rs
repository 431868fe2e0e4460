//! A JSON object without duplicate members. With duplicates, one parser could check the first value
//! and another one use the second. RFC 7519, 4 permits refusing them.

use super::TokenError;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;
use std::{collections::BTreeMap, fmt};

/// Latest time in a token: the end of the year 9999, in seconds since 1970. It prevents overflows.
const MAX_TIME: u64 = 253_402_300_799;

/// The members of an object.
pub(super) struct JsonObject(BTreeMap<String, Value>);

impl JsonObject {
    /// Parses one object, with no data after it.
    pub(super) fn read(json: &[u8]) -> Result<JsonObject, TokenError> {
        serde_json::from_slice(json).map_err(|_| TokenError::Malformed)
    }

    pub(super) fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// The claim that a setting names: the member of exactly this name, or else a nested one, such
    /// as `realm_access.roles`. Names on each level may contain dots, as URLs do.
    pub(super) fn claim(&self, path: &str) -> Option<&Value> {
        find_nested(&|name| self.get(name), path)
    }

    /// A required string.
    pub(super) fn text(&self, name: &'static str) -> Result<&str, TokenError> {
        let value = self.get(name).and_then(Value::as_str);
        value.ok_or(TokenError::Claim(name))
    }

    /// A required non-negative integer, without fraction or exponent.
    pub(super) fn number(&self, name: &'static str) -> Result<u64, TokenError> {
        let value = self.get(name).and_then(Value::as_u64);
        value.ok_or(TokenError::Claim(name))
    }

    /// Like [`JsonObject::number`], but the member may be missing. `null` is still an error.
    pub(super) fn optional_number(&self, name: &'static str) -> Result<Option<u64>, TokenError> {
        self.get(name).map(|_| self.number(name)).transpose()
    }

    /// A required time in seconds, without the fraction that RFC 7519, 2 permits.
    pub(super) fn time(&self, name: &'static str) -> Result<u64, TokenError> {
        self.get(name)
            .and_then(Value::as_f64)
            .filter(|seconds| (0.0..=MAX_TIME as f64).contains(seconds))
            .map(|seconds| seconds as u64)
            .ok_or(TokenError::Claim(name))
    }

    /// Like [`JsonObject::time`], but the member may be missing. `null` is still an error.
    pub(super) fn optional_time(&self, name: &'static str) -> Result<Option<u64>, TokenError> {
        self.get(name).map(|_| self.time(name)).transpose()
    }
}

/// Looks up a dotted path, trying the longest member name first. Visits each value at most once.
fn find_nested<'a>(member: &dyn Fn(&str) -> Option<&'a Value>, path: &str) -> Option<&'a Value> {
    member(path).or_else(|| {
        path.rmatch_indices('.').find_map(|(dot, _)| {
            let inner = member(&path[..dot])?.as_object()?;
            find_nested(&|name| inner.get(name), &path[dot + 1..])
        })
    })
}

impl<'de> Deserialize<'de> for JsonObject {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<JsonObject, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = JsonObject;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonObject, A::Error> {
        let mut members = BTreeMap::new();
        while let Some(name) = map.next_key::<String>()? {
            if members.insert(name, map.next_value()?).is_some() {
                return Err(A::Error::custom("duplicate member"));
            }
        }
        Ok(JsonObject(members))
    }
}
