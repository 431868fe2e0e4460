//! Decodes watched objects one by one, so that a malformed object does not stop the watch.

use std::{borrow::Cow, fmt, sync::Arc};

use kube::{Resource, api::ObjectMeta};
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, IgnoredAny, MapAccess, Visitor},
};
use serde_json::{Map, Value, json};

/// A custom resource, or why it cannot be decoded. Lists and watches use `Api<Checked<K>>`.
///
/// kube's `DeserializeGuard` still decodes `managedFields`. A user can put a date there that is out
/// of the library's range, or nest fields deeper than the JSON parser allows.
#[derive(Debug, Clone)]
pub(crate) enum Checked<K> {
    Valid(Arc<K>),
    Invalid {
        metadata: Box<ObjectMeta>,
        status: Value,
        error: String,
    },
}

impl<K> Checked<K> {
    pub(crate) fn valid(&self) -> Option<&Arc<K>> {
        match self {
            Self::Valid(object) => Some(object),
            Self::Invalid { .. } => None,
        }
    }
}

/// The parts of an object as plain JSON, which can be decoded even if the spec is invalid.
#[derive(Deserialize)]
struct ObjectParts {
    #[serde(deserialize_with = "without_managed_fields")]
    metadata: Value,
    #[serde(default)]
    spec: Value,
    #[serde(default)]
    status: Value,
}

fn without_managed_fields<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
    struct Fields;

    impl<'de> Visitor<'de> for Fields {
        type Value = Value;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object's metadata")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
            let mut fields = Map::new();
            while let Some(key) = map.next_key::<String>()? {
                if key == "managedFields" {
                    map.next_value::<IgnoredAny>()?;
                } else {
                    fields.insert(key, map.next_value()?);
                }
            }
            Ok(fields.into())
        }
    }

    deserializer.deserialize_map(Fields)
}

impl<'de, K: DeserializeOwned> Deserialize<'de> for Checked<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ObjectParts {
            metadata,
            spec,
            status,
        } = ObjectParts::deserialize(deserializer)?;
        let object = json!({"metadata": metadata, "spec": spec, "status": status});
        Ok(match K::deserialize(object) {
            Ok(object) => Self::Valid(Arc::new(object)),
            Err(error) => Self::Invalid {
                metadata: Box::deserialize(metadata).map_err(serde::de::Error::custom)?,
                status,
                error: error.to_string(),
            },
        })
    }
}

impl<K: Serialize> Serialize for Checked<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Valid(object) => K::serialize(object, serializer),
            Self::Invalid {
                metadata, status, ..
            } => json!({"metadata": metadata, "status": status}).serialize(serializer),
        }
    }
}

impl<K: Resource<DynamicType = ()> + Clone> Resource for Checked<K> {
    type DynamicType = ();
    type Scope = K::Scope;

    fn kind((): &()) -> Cow<'_, str> {
        K::kind(&())
    }

    fn group((): &()) -> Cow<'_, str> {
        K::group(&())
    }

    fn version((): &()) -> Cow<'_, str> {
        K::version(&())
    }

    fn plural((): &()) -> Cow<'_, str> {
        K::plural(&())
    }

    fn meta(&self) -> &ObjectMeta {
        match self {
            Self::Valid(object) => object.meta(),
            Self::Invalid { metadata, .. } => metadata,
        }
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        match self {
            Self::Valid(object) => Arc::make_mut(object).meta_mut(),
            Self::Invalid { metadata, .. } => metadata,
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Service;
    use kube::{ResourceExt, api::WatchEvent};

    use super::*;

    fn watched(managed_fields: &str, spec: &str) -> Checked<Service> {
        let metadata = format!(r#"{{"name": "a", "managedFields": [{managed_fields}]}}"#);
        let object = format!(r#"{{"metadata": {metadata}, "spec": {spec}}}"#);
        match serde_json::from_str(&format!(r#"{{"type": "ADDED", "object": {object}}}"#)) {
            Ok(WatchEvent::Added(object)) => object,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_undecodable_object_keeps_its_name() {
        let object = watched("", r#"{"ports": 1}"#);
        assert!(object.valid().is_none());
        assert_eq!(object.name_any(), "a");
    }

    #[test]
    fn hostile_managed_fields_are_ignored() {
        let deep = format!("{}{{}}{}", r#"{"f:a":"#.repeat(1000), "}".repeat(1000));
        let entry = format!(r#"{{"time": "9999-12-31T23:59:59Z", "fieldsV1": {deep}}}"#);
        assert!(watched(&entry, "{}").valid().is_some());
    }
}
