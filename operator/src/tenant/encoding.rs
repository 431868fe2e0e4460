//! The two stored forms of a binding: the owner in the tenant's record, and a Secret.

use super::binding::{Binding, KeyPair, TENANT_LABEL};
use crate::context::Context;
use crate::error::Result;
use crate::objects::{self, CLUSTER_LABEL};
use holdfast_proto::admin as pb;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;

/// Marks the Secrets of bindings. Its value is the namespace of the Tenant.
pub(super) const BINDING_LABEL: &str = "holdfast.io/binding";
const BINDING_ENTRY: &str = "binding.json";
/// An owner has at most 32 KiB, while a namespace can have any number of labels.
const SEALED_LABELS_MAX_BYTES: usize = 4096;

pub(super) fn to_secret(binding: &Binding) -> Result<Secret> {
    let labels = [
        (BINDING_LABEL, &*binding.namespace),
        (TENANT_LABEL, &*binding.tenant_name),
    ];
    let mut metadata = objects::metadata(&binding.secret_name, &labels);
    metadata.annotations = Some([(CLUSTER_LABEL.to_owned(), binding.cluster.clone())].into());
    let mut rest = binding.clone();
    let ca = std::mem::take(&mut rest.ownership.ca);
    let json = serde_json::to_string(&rest)?;
    let texts = [
        (BINDING_ENTRY, &*json),
        ("ca.crt", &ca.cert_pem),
        ("ca.key", &ca.key_pem),
    ];
    Ok(objects::secret(metadata, &texts))
}

pub(super) fn from_secret(secret: &Secret) -> Result<Binding> {
    let mut binding: Binding = serde_json::from_str(objects::text(secret, BINDING_ENTRY)?)?;
    binding.secret_name = secret.name_any();
    binding.ownership.ca = KeyPair {
        cert_pem: objects::text(secret, "ca.crt")?.to_owned(),
        key_pem: objects::text(secret, "ca.key")?.to_owned(),
    };
    Ok(binding)
}

/// The binding without what describes objects of this Kubernetes cluster.
pub(super) fn durable_part(binding: &Binding) -> Binding {
    let mut part = Binding {
        server_cas_digest: None,
        awaits_all_clusters: false,
        ..binding.clone()
    };
    let mut bytes = 0;
    part.namespace_labels.retain(|key, value| {
        bytes += key.len() + value.len() + r#""":"","#.len();
        bytes <= SEALED_LABELS_MAX_BYTES
    });
    part
}

/// With the UID in the purpose, an owner that is copied to another tenant is invalid there.
fn purpose(record: &pb::Tenant) -> String {
    format!("binding of tenant {}", record.uid)
}

pub(super) fn to_owner(
    context: &Context,
    binding: &Binding,
    record: &pb::Tenant,
) -> Result<pb::TenantOwner> {
    let json = serde_json::to_vec(&durable_part(binding))?;
    Ok(pb::TenantOwner {
        name: binding.path(),
        data: context.seal(&purpose(record), &json)?.into(),
    })
}

/// `None` if the record has no owner that this fleet has sealed.
pub(super) fn from_record(context: &Context, record: &pb::Tenant) -> Option<Binding> {
    let json = context.unseal(&purpose(record), &record.owner.as_ref()?.data);
    serde_json::from_slice(&json.ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{api::tenant::SecretFormat, tenant::binding::PastRollback};

    #[test]
    fn a_binding_without_the_optional_fields_keeps_its_secret_address_and_ca() {
        let json = r#"{"namespace":"a","namespaceUid":"1","name":"b",
            "tenantName":"tenant-a-b-0000000000000001","cluster":"main","uid":"7",
            "reserved":{"bytes":1,"connections":2},"namespaceLabels":{},"clusterSelector":{},
            "serviceType":null,"isReleased":false,"secrets":["b"],"hasDataStore":false,
            "previousCaPem":null,"restore":null,"activeMove":null,
            "departures":[{"cluster":"old","atUnix":5}]}"#;
        let texts = [(BINDING_ENTRY, json), ("ca.crt", "c"), ("ca.key", "k")];
        let secret = objects::secret(objects::metadata("tenant-12ab", &[]), &texts);
        let binding = from_secret(&secret).unwrap();
        assert_eq!(binding.service_name(), "tenant-a-b-0000000000000001");
        assert_eq!(binding.secret_name, "tenant-12ab");
        assert_eq!(binding.ownership.ca.key_pem, "k");
        assert!(binding.serves("1"));
        assert!(from_secret(&to_secret(&binding).unwrap()).unwrap() == binding);
    }

    #[test]
    fn an_owner_in_the_format_of_0_2_0_keeps_its_purpose_and_all_fields() {
        let json = r#"{"namespace":"a","name":"b","tenantName":"c","secretName":"d",
            "hasDerivedAddress":true,"namespaceUid":"e","nextNamespaceUid":"f","adoptions":1,
            "isSetAside":true,"ca":{"certPem":"g","keyPem":"h"},"caGeneration":3,
            "previousCaPem":"i","retiringCa":[2,{"certPem":"j","keyPem":"k"}],
            "restore":{"cluster":"l","uid":"m","at":"n","requester":"o"},"moves":[["p","q"]],
            "awaitsAllClusters":true,"purgedAtUnix":4,"isDeletedByPolicy":true,"cluster":"r",
            "uid":"s","reserved":{"bytes":5,"connections":6},"namespaceLabels":{"t":"u"},
            "clusterSelector":{"v":"w"},"serviceType":"x","isReleased":true,"secrets":["y"],
            "hasDataStore":true,"serverCasDigest":"z",
            "activeMove":{"object":"A","reference":"B","source":"C","target":"D","switchedAtUnix":7},
            "departures":[{"cluster":"E","atUnix":8,"reference":"F"}]}"#;
        let read = serde_json::json!(serde_json::from_str::<Binding>(json).unwrap());
        let stored: serde_json::Value = json.parse().unwrap();
        for (field, value) in stored.as_object().unwrap() {
            assert_eq!(&read[field], value, "{field}");
        }
        let record = pb::Tenant {
            uid: "s".to_owned(),
            ..Default::default()
        };
        assert_eq!(purpose(&record), "binding of tenant s");
    }

    #[tokio::test]
    async fn the_largest_binding_fits_into_an_owner() {
        let mut binding = Binding::new(&"n".repeat(63), &"t".repeat(253), 1);
        let ca = KeyPair::generate(&binding.tenant_name, SecretFormat::Kamaji);
        let ca = ca.await.unwrap();
        binding.ownership.previous_ca_pem = Some(ca.cert_pem.clone());
        binding.ownership.retiring_ca = Some((1, ca.clone()));
        binding.ownership.ca = ca;
        for number in 0..1000 {
            let cluster = format!("{number:040}");
            binding
                .namespace_labels
                .insert(number.to_string(), String::new());
            binding
                .cluster_selector
                .insert(format!("{:0317}", number % 8), "v".repeat(63));
            binding.record_arrival(&cluster, i64::MAX, &"r".repeat(64));
            binding
                .ownership
                .remember_move(&format!("{number:016}"), &cluster);
            binding.ownership.remember_rollback(PastRollback {
                order: format!("{number:016}"),
                at_unix: u32::MAX.into(),
                is_complete: false,
            });
        }
        let bytes = serde_json::to_vec(&durable_part(&binding)).unwrap().len();
        assert!(bytes < 30 << 10, "{bytes}");
    }
}
