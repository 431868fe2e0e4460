//! The Tenants service: platform administrators create, change and remove tenants.

use super::Connection;
use super::call::Call;
use super::kv::unexpected;
use holdfast_api::status;
use holdfast_auth::{KeyRange, RequiredAccess, RequiredRole, Verb};
use holdfast_authn::unix_now;
use holdfast_certs::CaCertificate;
use holdfast_connections::answer_body::Reply;
use holdfast_metrics::Rpc;
use holdfast_proto::admin as pb;
use holdfast_storage::TenantId;
use holdfast_tenant::{
    Answer, ClientCa, Command, DEFAULT_LIMITS, TenantChange, TenantError, TenantLimit,
    TenantLimits, TenantMode, TenantRecord,
};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;
use tonic::{Request, Status};

/// Tenants in one response.
const PAGE: usize = 1_000;
/// How long a deleted tenant can be restored by default: a day.
const GRACE_SECS: u64 = 86_400;
/// The longest grace period: ten years. A longer one is probably a wrong unit.
const GRACE_SECS_MAX: u64 = 10 * 366 * 86_400;

/// Access to the list of tenants.
struct LookAtTenants;

impl RequiredAccess for LookAtTenants {
    fn required_role(&self) -> RequiredRole<'_> {
        RequiredRole::PlatformAdmin
    }

    fn required_access(&self, _: &mut dyn FnMut(Verb, &KeyRange)) {}
}

/// The Tenants service.
impl Connection {
    pub(super) async fn tenant_create(
        self: &Arc<Self>,
        request: Request<pb::TenantCreateRequest>,
    ) -> Result<Reply<pb::TenantCreateResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantCreate, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let change = TenantChange::Create {
                name: wire.name,
                limits: limits(&wire.limits)?,
                client_cas: self.client_cas(&wire.client_ca_pem)?,
                now: unix_now(),
            };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantCreateResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_list(
        self: &Arc<Self>,
        request: Request<pb::TenantListRequest>,
    ) -> Result<Reply<pb::TenantListResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantList, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            self.linearizable().await?;
            call.authorize(LookAtTenants).await?;
            let registry = self.node().tenants.registry();
            let mut found: Vec<(TenantId, Arc<TenantRecord>)> = Vec::new();
            let mut more = false;
            if wire.name.is_empty() {
                let limit = usize::try_from(wire.limit).ok().filter(|limit| *limit > 0);
                let limit = limit.map_or(PAGE, |limit| limit.min(PAGE));
                let mut rest = registry.after(&wire.after);
                found.extend(
                    rest.by_ref()
                        .take(limit)
                        .map(|(id, record)| (id, record.clone())),
                );
                more = rest.next().is_some();
            } else if wire.name == DEFAULT_LIMITS {
                found.push((TenantId(0), Arc::new(registry.default_limits_record())));
            } else {
                let (id, record) = registry
                    .named(&wire.name)
                    .ok_or_else(|| status::refused(&TenantError::NotFound.into()))?;
                found.push((id, record.clone()));
            }
            drop(registry);
            let tenants = found.iter().map(|(id, record)| self.shown(*id, record));
            Ok(pb::TenantListResponse {
                tenants: tenants.collect(),
                more,
            })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_update(
        self: &Arc<Self>,
        request: Request<pb::TenantUpdateRequest>,
    ) -> Result<Reply<pb::TenantUpdateResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantUpdate, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let reset = wire.reset_limits.iter().map(|name| limit(name));
            let change = TenantChange::Limit {
                name: wire.name,
                set: limits(&wire.limits)?,
                reset: reset.collect::<Result<_, Status>>()?,
            };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantUpdateResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_rename(
        self: &Arc<Self>,
        request: Request<pb::TenantRenameRequest>,
    ) -> Result<Reply<pb::TenantRenameResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantRename, request).await;
        call.entry()
            .object(&format!("{}, {}", wire.name, wire.new_name));
        call.run(async {
            let change = TenantChange::Rename {
                name: wire.name,
                new_name: wire.new_name,
                now: unix_now(),
            };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantRenameResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_set_mode(
        self: &Arc<Self>,
        request: Request<pb::TenantSetModeRequest>,
    ) -> Result<Reply<pb::TenantSetModeResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantSetMode, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let mode = match pb::TenantMode::try_from(wire.mode) {
                Ok(pb::TenantMode::Active) => TenantMode::Active,
                Ok(pb::TenantMode::ReadOnly) => TenantMode::ReadOnly,
                Ok(pb::TenantMode::Frozen) => TenantMode::Frozen,
                Ok(pb::TenantMode::Unspecified) | Err(_) => {
                    return Err(Status::invalid_argument("etcdserver: unknown tenant mode"));
                }
            };
            let change = TenantChange::SetMode {
                name: wire.name,
                mode,
            };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantSetModeResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_delete(
        self: &Arc<Self>,
        request: Request<pb::TenantDeleteRequest>,
    ) -> Result<Reply<pb::TenantDeleteResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantDelete, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            call.check_policy().await?;
            let grace = match wire.grace_seconds {
                None => GRACE_SECS,
                Some(seconds) => u64::try_from(seconds)
                    .ok()
                    .filter(|seconds| *seconds <= GRACE_SECS_MAX)
                    .ok_or_else(|| {
                        Status::invalid_argument(format!(
                            "etcdserver: the grace period must be between 0 and {GRACE_SECS_MAX} seconds"
                        ))
                    })?,
            };
            let change = TenantChange::Delete {
                name: wire.name,
                force: wire.force,
                purged_at: unix_now().saturating_add(grace),
            };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantDeleteResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_undelete(
        self: &Arc<Self>,
        request: Request<pb::TenantUndeleteRequest>,
    ) -> Result<Reply<pb::TenantUndeleteResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantUndelete, request).await;
        call.entry().object(&wire.name);
        call.run(async {
            let change = TenantChange::Undelete { name: wire.name };
            let tenant = Some(self.change_tenant(&call, Command::Tenant(change)).await?);
            Ok(pb::TenantUndeleteResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    pub(super) async fn tenant_set_client_cas(
        self: &Arc<Self>,
        request: Request<pb::TenantSetClientCasRequest>,
    ) -> Result<Reply<pb::TenantSetClientCasResponse>, Status> {
        let (call, wire) = self.begin(Rpc::TenantSetClientCas, request).await;
        call.run(async {
            call.check_policy().await?;
            let command = Command::SetClientCas(self.client_cas(&wire.client_ca_pem)?);
            let tenant = Some(self.change_tenant(&call, command).await?);
            Ok(pb::TenantSetClientCasResponse { tenant })
        })
        .await
        .map(Reply::new)
    }

    async fn change_tenant(
        self: &Arc<Self>,
        call: &Call<'_>,
        command: Command,
    ) -> Result<pb::Tenant, Status> {
        let command = call.authorize(command).await?;
        match self.commit(call, command).await? {
            Answer::Tenant(id, record) => {
                self.node().until_tenants_known().await;
                Ok(self.shown(id, &record))
            }
            _ => Err(unexpected()),
        }
    }

    /// Checks the client CAs of a tenant.
    fn client_cas(&self, pem: &str) -> Result<Vec<ClientCa>, Status> {
        if pem.is_empty() {
            return Ok(Vec::new());
        }
        let cas = CaCertificate::parse_all(pem.as_bytes(), SystemTime::now())
            .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")))?;
        // Otherwise the certificates of the platform's administrators would belong to the tenant.
        let is_of_platform = |ca: &CaCertificate| {
            let (tls, own) = (self.tls.as_ref(), self.certificate.as_ref());
            let is_callers = own.is_some_and(|own| own.is_below(&ca.key_sha256));
            tls.is_some_and(|tls| tls.tls.rests_on(ca))
                || is_callers && self.tenant.id == TenantId::DEFAULT
        };
        if let Some(ca) = cas.iter().find(|ca| is_of_platform(ca)) {
            return Err(Status::failed_precondition(format!(
                "etcdserver: the CA {:?} is one of --trusted-ca-file, above one of them, or above your certificate: a tenant needs a CA of its own",
                ca.subject
            )));
        }
        if self.tenant.id != TenantId::DEFAULT {
            self.check_own_cas(&cas)?;
        }
        let cas = cas.into_iter().map(|ca| ClientCa {
            key_sha256: ca.key_sha256,
            issuer_sha256: ca.issuer_sha256,
            certificate: ca.der.into(),
        });
        Ok(cas.collect())
    }

    /// Checks that a tenant adds only CAs that were made for it. Certificates are public, and the
    /// holder of a CA's key may be another tenant.
    fn check_own_cas(&self, cas: &[CaCertificate]) -> Result<(), Status> {
        let registry = self.node().tenants.registry();
        let record = registry.get(self.tenant.id);
        let known = record.map_or(&[][..], |record| &record.client_cas);
        let name = self.tenant.name();
        let is_own = |ca: &&CaCertificate| {
            known.iter().any(|own| own.key_sha256 == ca.key_sha256) || ca.is_made_for(&name)
        };
        match cas.iter().find(|ca| !is_own(ca)) {
            None => Ok(()),
            Some(ca) => Err(Status::failed_precondition(format!(
                "etcdserver: the CA {:?} must be self-signed and have the organization (O) {name:?}, as proof that it was made for this tenant",
                ca.subject
            ))),
        }
    }

    /// A tenant as administrators see it.
    fn shown(&self, id: TenantId, record: &TenantRecord) -> pb::Tenant {
        let seconds = |at: u64| i64::try_from(at).unwrap_or(i64::MAX);
        let mode = match record.mode {
            TenantMode::Active => pb::TenantMode::Active,
            TenantMode::ReadOnly => pb::TenantMode::ReadOnly,
            TenantMode::Frozen => pb::TenantMode::Frozen,
        };
        let limits = record.limits.iter();
        let traffic = self.node().traffic.find(id);
        let (connections, counts) = traffic
            .map(|traffic| (traffic.connections(), traffic.counts()))
            .unwrap_or_default();
        let usage = self.node().tenants.get(id).map(|tenant| pb::TenantUsage {
            keys: tenant.keys() as i64,
            bytes: tenant.size_bytes() as i64,
            revision: tenant.revision(),
            leases: tenant.lease_count() as i64,
            watch_streams: tenant.watch_stream_count() as i64,
            users: tenant.auth().users().len() as i64,
            connections: connections as i64,
            requests: counts.all_requests() as i64,
            received_bytes: counts.received_bytes as i64,
            sent_bytes: counts.sent_bytes as i64,
            units: self.node().accounts.units_of(id) as i64,
        });
        let pems = record.client_cas.iter();
        pb::Tenant {
            name: record.name.clone(),
            id: id.0,
            mode: mode as i32,
            created_at_unix: seconds(record.created_at),
            purged_at_unix: record.purged_at.map_or(0, seconds),
            limits: limits
                .map(|(limit, value)| {
                    let value = i64::try_from(*value).unwrap_or(i64::MAX);
                    (limit.name().to_owned(), value)
                })
                .collect(),
            client_ca_pem: pems
                .map(|ca| holdfast_certs::certificate_pem(&ca.certificate))
                .collect(),
            usage,
        }
    }
}

fn limit(name: &str) -> Result<TenantLimit, Status> {
    TenantLimit::from_name(name).ok_or_else(|| {
        let known: Vec<&str> = TenantLimit::ALL.iter().map(|limit| limit.name()).collect();
        Status::invalid_argument(format!(
            "etcdserver: unknown limit {name:?}: the limits are {}",
            known.join(", ")
        ))
    })
}

fn limits(wire: &HashMap<String, i64>) -> Result<TenantLimits, Status> {
    let checked = wire.iter().map(|(name, value)| {
        let value = u64::try_from(*value).map_err(|_| {
            Status::invalid_argument(format!("etcdserver: limit {name:?} must not be negative"))
        })?;
        let limit = limit(name)?;
        if !limit.values().contains(&value) {
            let (least, most) = limit.values().into_inner();
            return Err(Status::invalid_argument(format!(
                "etcdserver: limit {name:?} must be between {least} and {most}"
            )));
        }
        Ok((limit, value))
    });
    checked.collect()
}
