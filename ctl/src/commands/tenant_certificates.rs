//! Whether the clients of a tenant need a certificate.

use holdfast_proto::admin::{Tenant, TenantSetOptionalCertificatesRequest};

use super::{Context, failed, tenant_lookup::show};
use crate::{Failure, cli::Certificates};

/// `tenant set-certificates`.
pub(super) async fn set(context: &Context<'_>, certificates: Certificates) -> Result<(), Failure> {
    let request = TenantSetOptionalCertificatesRequest {
        certificates_optional: certificates == Certificates::Optional,
    };
    let response = context
        .client
        .tenant_set_optional_certificates(&request)
        .await?;
    let tenant = response.tenant.unwrap_or_default();
    let message = describe(&tenant);
    show(context, Some(tenant), &message)
}

/// Fails if the server has ignored `--certificates optional`, because its release lacks the field.
pub(super) fn check_adopted(tenant: &Tenant, wanted: Option<Certificates>) -> Result<(), Failure> {
    if wanted == Some(Certificates::Optional) && !tenant.certificates_optional_by_platform {
        return Err(failed(
            "the server has done all but --certificates, which it does not know: upgrade the cluster, and run `holdfastctl tenant update --certificates optional`",
        ));
    }
    Ok(())
}

/// What holds now, and who must act next.
pub(super) fn describe(tenant: &Tenant) -> String {
    let name = &tenant.name;
    if !tenant.certificates_optional_by_platform && !tenant.certificates_optional_by_tenant {
        "Clients need a certificate\n".to_owned()
    } else if !tenant.certificates_optional_by_platform {
        format!(
            "Clients need a certificate until the platform runs `holdfastctl tenant update {name} --certificates optional`\n"
        )
    } else if !tenant.certificates_optional_by_tenant {
        "Clients need a certificate until the tenant's root runs `holdfastctl tenant set-certificates optional`\n".to_owned()
    } else if let Some((_, domain)) = tenant.host_name.split_once('.') {
        format!(
            "Clients need no certificate at {name}.{domain} and {}\n",
            tenant.host_name
        )
    } else {
        "Clients need a certificate until the members have --tenant-domain\n".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_consents_open_a_tenant_only_at_its_host_names() {
        let mut tenant = Tenant {
            name: "acme".to_owned(),
            certificates_optional_by_platform: true,
            certificates_optional_by_tenant: true,
            ..Tenant::default()
        };
        assert!(describe(&tenant).contains("until the members have --tenant-domain"));
        tenant.host_name = "0a1b.etcd.test".to_owned();
        assert!(describe(&tenant).contains("no certificate at acme.etcd.test and 0a1b.etcd.test"));
    }
}
