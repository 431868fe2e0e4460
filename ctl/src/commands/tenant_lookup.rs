//! Reads and prints the records of tenants.

use holdfast_proto::admin::{Tenant, TenantGetOwnRequest, TenantListRequest};

use super::Context;
use crate::{Exit, Failure, go_syntax::quote, output::CommandOutput};

/// Tenants in one response, the maximum of the API.
const PAGE_TENANTS: i64 = 1000;

/// Whose traffic the usage in a record covers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UsageScope {
    OneMember,
    AllMembers,
}

pub(super) async fn get_own(context: &Context<'_>) -> Result<Tenant, Failure> {
    get_own_with(context, UsageScope::OneMember).await
}

pub(super) async fn get_own_with(
    context: &Context<'_>,
    usage: UsageScope,
) -> Result<Tenant, Failure> {
    let request = TenantGetOwnRequest {
        all_members: usage == UsageScope::AllMembers,
    };
    let response = context.client.tenant_get_own(&request);
    Ok(response.await?.tenant.unwrap_or_default())
}

pub(super) async fn get_by_name(context: &Context<'_>, name: &str) -> Result<Tenant, Failure> {
    get_by_name_with(context, name, UsageScope::OneMember).await
}

pub(super) async fn get_by_name_with(
    context: &Context<'_>,
    name: &str,
    usage: UsageScope,
) -> Result<Tenant, Failure> {
    let (tenants, _) = page(context, name, "", usage).await?;
    let found = tenants.into_iter().find(|tenant| tenant.name == name);
    found.ok_or_else(|| {
        let name = quote(name.as_bytes());
        Failure::new(Exit::Error, format!("tenant {name} does not exist"))
    })
}

pub(super) async fn all(context: &Context<'_>, usage: UsageScope) -> Result<Vec<Tenant>, Failure> {
    let mut tenants: Vec<Tenant> = Vec::new();
    loop {
        let last = tenants.last().map(|tenant| tenant.name.clone());
        let after = last.unwrap_or_default();
        let (next, more) = page(context, "", &after, usage).await?;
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
    usage: UsageScope,
) -> Result<(Vec<Tenant>, bool), Failure> {
    let request = TenantListRequest {
        name: name.to_owned(),
        after: after.to_owned(),
        limit: PAGE_TENANTS,
        all_members: usage == UsageScope::AllMembers,
    };
    let response = context.client.tenant_list(&request).await?;
    Ok((response.tenants, response.more))
}

pub(super) fn show(
    context: &Context<'_>,
    tenant: Option<Tenant>,
    message: &str,
) -> Result<(), Failure> {
    context.show(CommandOutput::Tenant {
        tenant: &tenant.unwrap_or_default(),
        message: Some(message),
    })
}
