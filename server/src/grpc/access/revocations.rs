//! The RPCs `Revoke`, `Unrevoke` and `ListRevocations`, for a tenant's list of revoked credentials.
//! A *target* is one certificate, all certificates of a user up to a time, or a subject of an
//! OpenID Connect issuer.

use super::AccessService;
use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::{background_failed, refuse};
use crate::calls::work::ReadCost;
use crate::calls::writer::TenantWriter;
use crate::grpc::requirements::PolicyOnly;
use crate::grpc::tenants::certificates::trusted_cas;
use bytes::Bytes;
use holdfast_api::grpc::access_spec::revocation_to_wire;
use holdfast_auth::{AuthChange, AuthError, AuthState, Revocation, RevocationTarget, bounds};
use holdfast_connections::response_body::EncodedResponse;
use holdfast_login::unix_now;
use holdfast_node::admission::detached::detached;
use holdfast_proto::admin as pb;
use holdfast_runtime::shares::Resource;
use holdfast_state::{Command, DEFAULT_TENANT, Refusal};
use holdfast_storage::TenantId;
use prost::Message;
use std::sync::Arc;
use tonic::Status;

/// The longest description that fits into the object of an audit record.
const DESCRIPTION_BYTES_MAX: usize = 2_000;
/// The most that an entry of the list takes in a response.
const ENTRY_BYTES_MAX: u64 = 1_400;

/// A `RevokeRequest` or an `UnrevokeRequest` whose targets are decoded only after authorization. An
/// empty one has two bytes in the request, and over a hundred in memory.
#[derive(Message)]
pub(crate) struct EncodedTargets {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    targets: Vec<Bytes>,
    #[prost(bool, tag = "2")]
    force: bool,
    #[prost(bool, tag = "3")]
    allow_unknown: bool,
    #[prost(string, tag = "4")]
    tenant_uid: String,
}

impl EncodedTargets {
    fn parse(&self, auth: &AuthState, now: u64) -> Result<Vec<RevocationTarget>, Status> {
        if self.targets.len() > bounds::REVOCATIONS_PER_CHANGE {
            return Err(invalid("one request may have at most 1,000 targets"));
        }
        let parse = |encoded: &Bytes| {
            let wire = pb::RevocationTarget::decode(encoded.clone());
            from_wire(
                wire.map_err(|_| invalid("a target cannot be decoded"))?,
                auth,
                now,
            )
        };
        self.targets.iter().map(parse).collect()
    }
}

fn invalid(rule: &'static str) -> Status {
    refuse(Refusal::Auth(AuthError::InvalidRevocation(rule)))
}

fn from_wire(
    wire: pb::RevocationTarget,
    auth: &AuthState,
    now: u64,
) -> Result<RevocationTarget, Status> {
    // Whether the target has fields of a certificate, of a user, and of a subject.
    let kinds = (
        !wire.serial.is_empty() || !wire.ca_name_sha256.is_empty(),
        !wire.user.is_empty() || wire.issued_before_unix != 0,
        !wire.subject.is_empty() || !wire.issuer.is_empty(),
    );
    let target = match kinds {
        (true, false, false) => RevocationTarget::Certificate {
            serial: wire.serial.into(),
            issuer: match wire.ca_name_sha256.len() {
                0 | 32 => wire.ca_name_sha256[..].try_into().ok(),
                _ => return Err(invalid("ca_name_sha256 must be empty or have 32 bytes")),
            },
        },
        (false, true, false) => RevocationTarget::User {
            name: wire.user.into(),
            issued_before: match wire.issued_before_unix {
                // Without a time, revoke all certificates up to and including this second.
                0 => now + 1,
                time if time <= now + 1 => time,
                // With stolen credentials, an attacker could otherwise revoke all future
                // certificates of the user.
                _ => return Err(invalid("its time must not be in the future")),
            },
        },
        (false, false, true) => {
            // The client may give the issuer's name or its URL. The list stores the URL.
            let named = auth.issuers().find(|(name, _)| ***name == *wire.issuer);
            RevocationTarget::Subject {
                issuer_url: named
                    .map_or(&*wire.issuer, |(_, issuer)| &issuer.url)
                    .into(),
                subject: wire.subject.into(),
            }
        }
        _ => return Err(invalid("a target must have the fields of exactly one kind")),
    };
    target
        .check()
        .map_err(|error| refuse(Refusal::Auth(error)))?;
    Ok(target)
}

fn describe<'a>(targets: impl Iterator<Item = &'a RevocationTarget>) -> String {
    Vec::from_iter(targets.map(ToString::to_string)).join(", ")
}

/// Whether an `Unrevoke` of `wanted` removes an entry.
fn removes(wanted: &RevocationTarget, entry: &RevocationTarget) -> bool {
    use RevocationTarget::{Certificate, User};
    match (wanted, entry) {
        (
            Certificate { serial, issuer },
            Certificate {
                serial: listed,
                issuer: listed_issuer,
            },
        ) => {
            serial == listed
                && (issuer.is_none() || listed_issuer.is_none() || issuer == listed_issuer)
        }
        (User { name, .. }, User { name: listed, .. }) => name == listed,
        _ => wanted == entry,
    }
}

impl AccessService<'_> {
    pub(crate) async fn revoke(
        &self,
        call: &Call<'_>,
        wire: EncodedTargets,
    ) -> Result<EncodedResponse<pb::RevokeResponse>, Status> {
        call.check_policy().await?;
        self.connection.linearizable().await?;
        let (auth, identity, now) = (self.auth(), call.identity()?, unix_now());
        let targets = wire.parse(&auth, now)?;
        call.account().spend(targets.len() as u64);
        call.audit()
            .set_long_object(&match describe(targets.iter()) {
                all if all.len() <= DESCRIPTION_BYTES_MAX => all,
                _ => format!(
                    "{} and {} more",
                    describe(targets.iter().take(1)),
                    targets.len() - 1
                ),
            });
        self.check_targets(&auth, &targets, &wire)?;
        let changed = targets
            .iter()
            .filter(|target| !auth.has_revoked(target))
            .count();
        let revoked_by = identity.name.clone().unwrap_or_default();
        let entries = targets.into_iter().map(|target| Revocation {
            target,
            revoked_at: now,
            revoked_by: revoked_by.clone(),
        });
        let change = AuthChange::Revoke(entries.collect());
        let mut next = AuthState::clone(&auth);
        next.apply(&change)
            .map_err(|error| refuse(Refusal::Auth(error)))?;
        // Only the caller has proven that it has credentials, so it may be the last
        // administrator.
        if !wire.force && next.check_certificate(&identity.caller).is_err() {
            return Err(Status::failed_precondition(
                "etcdserver: this would revoke your own certificate, and could lock out the last administrator: connect with another one, which for --all-of must be newer than --issued-before, or confirm `cert revoke` with --force",
            ));
        }
        self.commit_list(call, change, changed).await
    }

    /// Checks that the tenant knows the CA, user or issuer of each target. A revocation in the
    /// wrong tenant, or with a misspelled name, would otherwise succeed without effect.
    fn check_targets(
        &self,
        auth: &AuthState,
        targets: &[RevocationTarget],
        wire: &EncodedTargets,
    ) -> Result<(), Status> {
        let Connection {
            tenant,
            tenant_name,
            certificate,
            ..
        } = &**self.connection;
        let record = self
            .connection
            .node()
            .state
            .tenants
            .registry()
            .get(tenant.id)
            .cloned();
        let record = record.ok_or_else(background_failed)?;
        let is_default = tenant.id == TenantId::DEFAULT;
        let uid = if is_default {
            DEFAULT_TENANT.to_owned()
        } else {
            record.uid.to_string()
        };
        // If the request names a tenant, that must be the caller's tenant.
        if !wire.tenant_uid.is_empty() && wire.tenant_uid != uid {
            return Err(Status::failed_precondition(format!(
                "etcdserver: the certificate names another tenant than {tenant_name}: revoke it as an administrator of its own"
            )));
        }
        // The known CAs are those that the tenant trusts, and those in the caller's chain.
        let trusted = trusted_cas(self.connection)?;
        let mut cas = Vec::from_iter(trusted.iter().map(|ca| ca.name_sha256));
        cas.extend(
            certificate
                .iter()
                .flat_map(|own| &own.serials)
                .map(|it| it.issuer_sha256),
        );
        for target in targets.iter().filter(|_| !wire.allow_unknown) {
            let (is_known, kind) = match target {
                RevocationTarget::Certificate { issuer, .. } => {
                    (issuer.is_none_or(|hash| cas.contains(&hash)), "CA")
                }
                RevocationTarget::User { name, .. } => (auth.user(name).is_some(), "user"),
                RevocationTarget::Subject { issuer_url, .. } => (
                    auth.issuers()
                        .any(|(_, issuer)| *issuer.url == **issuer_url),
                    "issuer",
                ),
            };
            if !is_known {
                return Err(Status::failed_precondition(format!(
                    "etcdserver: {target}: tenant {tenant_name} has no such {kind}. Use the credentials of the right tenant, or --allow-unknown for an intermediate CA or a deleted user"
                )));
            }
        }
        Ok(())
    }

    pub(crate) async fn unrevoke(
        &self,
        call: &Call<'_>,
        wire: EncodedTargets,
    ) -> Result<EncodedResponse<pb::RevokeResponse>, Status> {
        call.check_policy().await?;
        self.connection.linearizable().await?;
        let auth = self.auth();
        let targets = wire.parse(&auth, unix_now())?;
        // Removed entries leave no trace in the list, so the audit record must name each
        // target.
        let description = describe(targets.iter());
        if description.len() > DESCRIPTION_BYTES_MAX && targets.len() > 1 {
            return Err(invalid(
                "one audit record cannot name all targets; send fewer",
            ));
        }
        call.audit().set_long_object(&description);
        call.account().spend(auth.revocations().len() as u64);
        let find = move || {
            let listed = auth.revocations().map(|entry| &entry.target);
            let found = listed.filter(|entry| targets.iter().any(|wanted| removes(wanted, entry)));
            Arc::<[_]>::from_iter(found.map(RevocationTarget::id))
        };
        let ids = self
            .connection
            .run_blocking(Resource::ReadThreads, find)
            .await?;
        let changed = ids.len();
        if changed > bounds::REVOCATIONS_PER_CHANGE {
            return Err(invalid(
                "the targets match more than 1,000 entries; name their CAs",
            ));
        }
        self.commit_list(call, AuthChange::Unrevoke(ids), changed)
            .await
    }

    /// Commits a change of the revocation list. `changed` is the number of entries to report.
    async fn commit_list(
        &self,
        call: &Call<'_>,
        change: AuthChange,
        changed: usize,
    ) -> Result<EncodedResponse<pb::RevokeResponse>, Status> {
        let command = call.authorize_change(Command::Auth(change)).await?;
        let (connection, account) = (self.connection.clone(), call.account().clone());
        // Detached, because the write holds a permit that the tenant's other changes wait for, even
        // if this client stops reading.
        let written = detached(async move {
            TenantWriter::new(&connection)
                .write(&account, command)
                .await
                .map(drop)
        });
        written.await.ok_or_else(background_failed)??;
        Ok(self.reader.respond(pb::RevokeResponse {
            tenant: self.connection.tenant_name.to_string(),
            changed: changed as u64,
        }))
    }

    pub(crate) async fn list_revocations(
        &self,
        call: &Call<'_>,
        _: pb::ListRevocationsRequest,
    ) -> Result<EncodedResponse<pb::ListRevocationsResponse>, Status> {
        self.connection.linearizable().await?;
        call.authorize(PolicyOnly).await?;
        let auth = self.auth();
        let keys = auth.revocations().len() as u64;
        let read = move |connection: &Arc<Connection>| {
            let mut revocations = Vec::from_iter(auth.revocations().map(|entry| pb::Revocation {
                target: Some(revocation_to_wire(&entry.target)),
                revoked_at_unix: entry.revoked_at,
                revoked_by: entry.revoked_by.to_string(),
            }));
            revocations.sort_by_key(|entry| entry.revoked_at_unix);
            Ok(pb::ListRevocationsResponse {
                tenant: connection.tenant_name.to_string(),
                revocations,
            })
        };
        self.reader
            .read_list(
                ReadCost {
                    keys,
                    bytes: keys * ENTRY_BYTES_MAX,
                },
                read,
            )
            .await
    }
}
