//! Leases, users and roles of a backup, for a client that imports them into a running cluster.

use crate::file::Contents;
use crate::file::users::to_message;
use holdfast_auth::{
    Bindings, PLATFORM_ADMIN, ROOT, RevocationTarget, UserId, UserLimits, is_built_in,
};
use holdfast_proto::admin::{self, IssuerSpec, RoleBinding};
use holdfast_proto::authpb::Permission;

/// What each restore tells its user.
pub const LOST_REVOCATIONS_WARNING: &str = "Warning: revocations after this backup are lost. Each tenant must repeat those that `holdfastctl cert list-revoked` lacks, and any later replacement of its CA.";

/// A lease without its keys and its owner.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTimes {
    /// Its id.
    pub id: i64,
    /// The granted TTL.
    pub ttl_seconds: i64,
    /// The remaining time; 0, or more than the TTL, for the whole TTL.
    pub remaining_seconds: i64,
}

impl LeaseTimes {
    /// A lease with the longest TTL.
    pub fn endless(id: i64) -> LeaseTimes {
        LeaseTimes {
            id,
            ttl_seconds: i64::MAX,
            remaining_seconds: 0,
        }
    }
}

/// All users and roles.
#[derive(Default)]
pub struct Users {
    /// Whether authentication is enabled.
    pub is_enabled: bool,
    /// The auth revision.
    pub revision: u64,
    /// Ordered by name.
    pub users: Vec<User>,
    /// Ordered by name.
    pub roles: Vec<Role>,
    /// Ordered by name.
    pub issuers: Vec<IssuerSpec>,
    /// What the tenant has revoked, in an order in which a full list accepts all.
    pub revocations: Vec<admin::RevocationTarget>,
    /// What differs from the backup, in whole sentences.
    pub notes: Vec<String>,
}

/// A user.
pub struct User {
    /// Its name.
    pub name: String,
    /// In bcrypt's format or in that of PHC.
    pub password_hash: Option<String>,
    /// Its roles.
    pub roles: Vec<String>,
    /// Its own limits, by name.
    pub limits: Vec<(&'static str, i64)>,
}

/// A role.
pub struct Role {
    /// Its name.
    pub name: String,
    /// What it grants.
    pub permissions: Vec<Permission>,
    /// Its limits, by name.
    pub limits: Vec<(&'static str, i64)>,
}

impl Contents {
    /// The current revision, and the compacted one or 0.
    pub fn revisions(&self) -> (i64, i64) {
        (self.records.revision, self.records.compacted.unwrap_or(0))
    }

    /// The `writer_name` and `writer` with which a row of this writer is imported. A user has
    /// another id in the target. The number of any other caller is the same in all tenants.
    pub fn imported_writer(&self, writer: u64) -> (String, u64) {
        let Some(id) = UserId::of_writer(writer) else {
            return (String::new(), writer);
        };
        let user = self.records.auth.user_by_id(id);
        (
            user.map(|user| user.name.to_string()).unwrap_or_default(),
            0,
        )
    }

    /// All leases.
    pub fn leases(&self) -> Vec<LeaseTimes> {
        let all = self.records.leases.iter();
        all.map(|(id, lease)| LeaseTimes {
            id: *id,
            ttl_seconds: lease.ttl_secs,
            remaining_seconds: lease.checkpoint_secs,
        })
        .collect()
    }

    /// All users and roles, without the role of the platform's administrators.
    pub fn users(&self) -> Users {
        self.users_for(false)
    }

    /// All users and roles. Only `default` of the same platform keeps its administrators.
    pub fn users_for(&self, is_same_platform: bool) -> Users {
        let (auth, mut notes) = (&self.records.auth, self.notes.clone());
        let users = auth.users().map(|user| {
            if !is_same_platform && user.roles.contains(PLATFORM_ADMIN) {
                notes.push(format!(
                    "User {:?} does not get the role {PLATFORM_ADMIN}.",
                    user.name
                ));
            }
            let roles = user
                .roles
                .iter()
                .filter(|role| is_same_platform || &***role != PLATFORM_ADMIN);
            User {
                name: user.name.to_string(),
                password_hash: user.password.as_ref().map(|hash| hash.as_str().to_owned()),
                roles: roles.map(ToString::to_string).collect(),
                limits: by_name(user.limits),
            }
        });
        let roles = auth
            .roles()
            .filter(|(name, _)| *name == ROOT || !is_built_in(name));
        let roles = roles.map(|(name, role)| Role {
            name: name.to_owned(),
            permissions: role.permissions().map(to_message).collect(),
            limits: by_name(role.limits()),
        });
        let issuers = auth.issuers().map(|(name, issuer)| IssuerSpec {
            name: name.to_string(),
            url: issuer.url.to_string(),
            audience: issuer.audience.to_string(),
            subject_claim: issuer.subject_claim.to_string(),
            groups_claim: issuer.groups_claim.to_string(),
            subjects: bindings(&issuer.subjects),
            groups: bindings(&issuer.groups),
            keys: issuer.keys_text().to_owned(),
            require_uid: None,
        });
        let revocations = auth
            .revocations_for_copy()
            .into_iter()
            .map(|it| revocation_to_wire(&it.target))
            .collect();
        Users {
            issuers: issuers.collect(),
            revocations,
            is_enabled: auth.is_enabled(),
            revision: auth.revision(),
            users: users.collect(),
            roles: roles.collect(),
            notes,
        }
    }
}

/// A revocation's target as a message.
pub fn revocation_to_wire(target: &RevocationTarget) -> admin::RevocationTarget {
    let mut wire = admin::RevocationTarget::default();
    match target {
        RevocationTarget::Certificate { serial, issuer } => {
            wire.serial = serial.to_string();
            wire.ca_name_sha256 = issuer.iter().flatten().copied().collect();
        }
        RevocationTarget::User {
            name,
            issued_before,
        } => (wire.user, wire.issued_before_unix) = (name.to_string(), *issued_before),
        RevocationTarget::Subject {
            issuer_url,
            subject,
        } => (wire.issuer, wire.subject) = (issuer_url.to_string(), subject.to_string()),
    }
    wire
}

fn by_name(limits: UserLimits) -> Vec<(&'static str, i64)> {
    let all = limits.values();
    all.map(|(limit, value)| (limit.name(), i64::try_from(value).unwrap_or(i64::MAX)))
        .collect()
}

fn bindings(all: &Bindings) -> Vec<RoleBinding> {
    all.iter()
        .map(|(name, roles)| RoleBinding {
            name: name.to_string(),
            roles: roles.iter().map(ToString::to_string).collect(),
        })
        .collect()
}
