//! The RPC `Top`: the resource usage of tenants and accounts on this member.

use super::AdminService;
use crate::calls::call::Call;
use crate::grpc::requirements::RoleOnly;
use holdfast_auth::{Caller, Duty, RequiredRole};
use holdfast_node::Node;
use holdfast_node::admission::accounts::{AccountEntry, UNAUTHENTICATED};
use holdfast_proto::admin as pb;
use holdfast_runtime::shares::{Pool, Resource};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use std::cmp::Reverse;
use tonic::Status;

/// Maximum rows in each list of a response.
const ROWS_MAX: usize = 1_000;

impl AdminService<'_> {
    pub(crate) async fn top(
        &self,
        call: &Call<'_>,
        wire: pb::TopRequest,
    ) -> Result<pb::TopResponse, Status> {
        let shows_all_tenants = self.tenant.id == TenantId::DEFAULT;
        let role = match shows_all_tenants {
            true => RequiredRole::PlatformMonitor,
            false => RequiredRole::Duty(Duty::Monitoring),
        };
        call.authorize(RoleOnly(role)).await?;
        let order = pb::TopOrder::try_from(wire.order)
            .map_err(|_| Status::invalid_argument("etcdserver: unknown order of accounts"))?;
        let rows = match wire.limit {
            0 => ROWS_MAX,
            limit => ROWS_MAX.min(limit as usize),
        };
        let node = self.node;
        let tenants = match shows_all_tenants {
            true => node.admission.accounts.tenants(),
            false => vec![Some(self.tenant.id)],
        };
        let mut top = pb::TopResponse {
            member_id: node.identity.member,
            ..pb::TopResponse::default()
        };
        for tenant in tenants {
            add_tenant(node, tenant, &mut top);
        }
        for list in [&mut top.tenants, &mut top.accounts] {
            list.sort_unstable_by(|a, b| sort_key(a, order).cmp(&sort_key(b, order)));
            list.truncate(rows);
        }
        Ok(top)
    }
}

fn sort_key(usage: &pb::AccountUsage, order: pb::TopOrder) -> impl Ord {
    let first = match order {
        pb::TopOrder::Units => usage.units_per_second,
        pb::TopOrder::Requests => usage.requests_per_second,
        pb::TopOrder::Memory => usage.memory_bytes,
        pb::TopOrder::Watches => usage.watches,
        pb::TopOrder::Leases => usage.leases,
    };
    (
        Reverse((first, usage.memory_bytes)),
        &usage.tenant,
        &usage.name,
    )
}

/// Adds a tenant and its accounts to `top`. The `id` `None` stands for unauthenticated clients.
fn add_tenant(node: &Node, id: Option<TenantId>, top: &mut pb::TopResponse) {
    let entries = node.admission.accounts.entries(id);
    let tenant = id.and_then(|id| node.state.tenants.get(id));
    // Skip a tenant that has no accounts, or that was removed meanwhile.
    let Some(first) = entries.first().filter(|_| id.is_some() == tenant.is_some()) else {
        return;
    };
    let tenant = tenant.as_deref();
    let name = tenant.map_or_else(|| UNAUTHENTICATED.into(), Tenant::name);
    let accounts: Vec<_> = entries
        .iter()
        .map(|entry| usage(entry, tenant, &name))
        .collect();
    let sum = |value: fn(&pb::AccountUsage) -> u64| accounts.iter().map(value).sum();
    top.tenants.push(pb::AccountUsage {
        tenant: name.to_string(),
        weight: first.account.tenant().weight().get(),
        requests_per_second: sum(|usage| usage.requests_per_second),
        units_per_second: sum(|usage| usage.units_per_second),
        throttled_per_second: sum(|usage| usage.throttled_per_second),
        memory_bytes: sum(|usage| usage.memory_bytes),
        streams: sum(|usage| usage.streams),
        watches: sum(|usage| usage.watches),
        leases: tenant.map_or(0, |tenant| tenant.leases.count()) as u64,
        ..pb::AccountUsage::default()
    });
    top.accounts.extend(accounts);
}

fn usage(entry: &AccountEntry, tenant: Option<&Tenant>, tenant_name: &str) -> pb::AccountUsage {
    let (account, holdings) = (&entry.account, entry.account.holdings());
    let lease_tenant = tenant.filter(|_| entry.caller != Caller::Anonymous);
    pb::AccountUsage {
        tenant: tenant_name.to_owned(),
        class: account.class().label().to_owned(),
        name: account.name().to_owned(),
        weight: account.flow().user_weight.get(),
        requests_per_second: entry.rates.requests,
        units_per_second: entry.rates.units,
        throttled_per_second: entry.rates.throttled,
        memory_bytes: holdings.in_pool(Pool::Memory),
        streams: holdings.of(Resource::Streams) + holdings.of(Resource::KeepAliveStreams),
        watches: holdings.of(Resource::Watches),
        leases: lease_tenant.map_or(0, |tenant| tenant.leases.count_of(&entry.caller)) as u64,
    }
}
