//! Reads and prints the records of tenants.

use holdfast_proto::admin::{Tenant, TenantGetOwnRequest, TenantListRequest};

use super::Context;
use crate::{Exit, Failure, connect::Retry, go_syntax::quote, output::Answer};

/// Tenants in one response, the maximum of the API.
const PAGE_TENANTS: i64 = 1000;

pub(super) async fn own(context: &Context<'_>) -> Result<Tenant, Failure> {
    let response = context.client.call(Retry::Safe, |link| async move {
        link.tenants().tenant_get_own(TenantGetOwnRequest {}).await
    });
    Ok(response.await?.tenant.unwrap_or_default())
}

pub(super) async fn one(context: &Context<'_>, name: &str) -> Result<Tenant, Failure> {
    let (tenants, _) = page(context, name, "").await?;
    let found = tenants.into_iter().find(|tenant| tenant.name == name);
    found.ok_or_else(|| {
        let name = quote(name.as_bytes());
        Failure::new(Exit::Error, format!("tenant {name} does not exist"))
    })
}

pub(super) async fn all(context: &Context<'_>) -> Result<Vec<Tenant>, Failure> {
    let mut tenants: Vec<Tenant> = Vec::new();
    loop {
        let last = tenants.last().map(|tenant| tenant.name.clone());
        let after = last.unwrap_or_default();
        let (next, more) = page(context, "", &after).await?;
        tenants.extend(next);
        if !more {
            return Ok(tenants);
        }
        // Otherwise a faulty server could keep this loop running forever.
        if tenants.last().is_none_or(|last| last.name <= after) {
            let text = format!(
                "the server repeats its list of tenants after {}",
                quote(after.as_bytes())
            );
            return Err(Failure::new(Exit::Error, text));
        }
    }
}

/// One page of the list, and whether there are more.
async fn page(
    context: &Context<'_>,
    name: &str,
    after: &str,
) -> Result<(Vec<Tenant>, bool), Failure> {
    let response = context
        .client
        .call(Retry::Safe, |link| {
            let request = TenantListRequest {
                name: name.to_owned(),
                after: after.to_owned(),
                limit: PAGE_TENANTS,
            };
            async move { link.tenants().tenant_list(request).await }
        })
        .await?;
    Ok((response.tenants, response.more))
}

pub(super) fn show(
    context: &Context<'_>,
    tenant: Option<Tenant>,
    said: &str,
) -> Result<(), Failure> {
    context.show(Answer::Tenant {
        tenant: &tenant.unwrap_or_default(),
        said: Some(said),
    })
}
