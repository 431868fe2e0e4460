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
    } else {
        let (_, domain) = tenant.host_name.split_once('.').unwrap_or_default();
        format!(
            "Clients need no certificate at {name}.{domain} and {}\n",
            tenant.host_name
        )
    }
}
