//! The authorization decision. A request lists the access it requires, and gets all of it or none.

use crate::role::Role;
use crate::state::BindingError;
use crate::{
    AuthState, Caller, Duty, Grants, KeyRange, Policy, RequiredAccess, RequiredRole, User, Verb,
    bounds, is_built_in,
};
use std::cell::OnceCell;
use std::ops::Bound;
use std::sync::Arc;

/// Up to this many roles of an external caller are tried one by one for each key. More roles are
/// merged first, because a transaction can have thousands of keys.
const ROLES_TRIED_MAX: usize = 16;

/// Why a request is refused. The messages are etcd's, so that clients recognise them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The caller is not authenticated, but the request requires it.
    #[error("etcdserver: user name is empty")]
    Unidentified,
    /// The token is invalid or no longer valid.
    #[error("etcdserver: invalid auth token")]
    InvalidToken,
    /// The caller's roles do not grant the access.
    #[error("etcdserver: permission denied")]
    NotPermitted,
    /// The certificate and the token name different users. The client sees this message: otherwise
    /// its operator would look for a missing role.
    #[error("etcdserver: permission denied: certificate and token name different users")]
    Disagree,
    /// The client selected its tenant only by host name, and authentication is off in that tenant,
    /// or the request would turn it off. Any client can use a host name, so a tenant without
    /// authentication admits only clients whose certificates name it.
    #[error(
        "etcdserver: permission denied: without authentication, a tenant is open only to clients with a certificate that names it"
    )]
    NeedsCertificate,
    /// The tenant has revoked the connection's certificate.
    #[error("etcdserver: permission denied: the client certificate is revoked")]
    Revoked,
}

impl From<BindingError> for Denied {
    fn from(error: BindingError) -> Denied {
        match error {
            BindingError::IssuerChanged => Denied::InvalidToken,
            BindingError::Unbound | BindingError::Revoked | BindingError::TooLarge => {
                Denied::NotPermitted
            }
        }
    }
}

/// A request that may be carried out, with its caller. For client requests, only
/// [`AuthState::authorize`] creates this value.
#[derive(Clone, Debug)]
pub struct Authorized<T> {
    request: T,
    caller: Caller,
}

impl<T> Authorized<T> {
    /// The request.
    pub fn request(&self) -> &T {
        &self.request
    }

    /// Returns the request, without its caller.
    pub fn into_request(self) -> T {
        self.request
    }

    /// The caller that made the request.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }
}

/// What an authenticated caller may do in one auth state. It borrows the state, so it cannot
/// outlive it.
#[derive(Debug)]
pub struct Access<'a> {
    source: GrantSource<'a>,
    /// Whether administrators of this tenant also administer the platform.
    administers_platform: bool,
}

/// Where a caller's permissions come from.
#[derive(Debug)]
enum GrantSource<'a> {
    /// Authentication is off, or the caller is the server itself.
    Everything,
    User(&'a Arc<User>),
    /// A caller without a user record.
    External {
        /// The caller's roles that exist, by name.
        roles: Vec<(&'a str, &'a Role)>,
        /// The union of these roles, computed when it is first needed.
        merged_grants: OnceCell<Grants>,
    },
}

/// How recent a token must be.
#[derive(Clone, Copy)]
enum TokenFreshness {
    /// For requests: the user has not changed since the token was issued.
    Request,
    /// For streams: the password has not changed. Their permissions are checked again after each
    /// change.
    Stream,
}

impl AuthState {
    /// Determines what this caller may do now.
    ///
    /// # Errors
    /// [`Denied`] if authentication is on and the caller is anonymous, unknown, or has a token from
    /// before a change of its user. In any case if its certificate is revoked.
    pub fn access(&self, caller: &Caller) -> Result<Access<'_>, Denied> {
        self.resolve(caller, TokenFreshness::Request)
    }

    /// Like [`AuthState::access`], for a stream that `caller` opened earlier. A change of the
    /// user's roles does not end the stream; the calling function must check what they grant now. A
    /// new password or the user's deletion ends it.
    ///
    /// # Errors
    /// The same as [`AuthState::access`].
    pub fn stream_access(&self, caller: &Caller) -> Result<Access<'_>, Denied> {
        self.resolve(caller, TokenFreshness::Stream)
    }

    /// Finds where the caller's permissions come from, and refuses revoked or outdated credentials.
    fn resolve(&self, caller: &Caller, freshness: TokenFreshness) -> Result<Access<'_>, Denied> {
        self.check_certificate(caller)?;
        let administers_platform = self.administers_platform || *caller == Caller::Server;
        if !self.is_enabled() {
            return Ok(Access {
                source: GrantSource::Everything,
                administers_platform,
            });
        }
        let source = match caller {
            Caller::Server => GrantSource::Everything,
            Caller::Certified(_) => return self.resolve(caller.principal(), freshness),
            Caller::Anonymous => return Err(Denied::Unidentified),
            Caller::User { id, token } => {
                let user = self.user_by_id(*id).ok_or(Denied::NotPermitted)?;
                // A new password (`credential`) invalidates a token everywhere. A change of the
                // user's roles (`epoch`) invalidates it only for new requests.
                let is_stale = token.is_some_and(|token| {
                    let current = self.epochs(user);
                    token.credential != current.credential
                        || (matches!(freshness, TokenFreshness::Request)
                            && token.epoch != current.epoch)
                });
                if is_stale {
                    return Err(Denied::InvalidToken);
                }
                GrantSource::User(user)
            }
            Caller::External { subject, .. } if subject.is_empty() => {
                return Err(Denied::Unidentified);
            }
            Caller::External { subject, .. }
                if matches!(freshness, TokenFreshness::Stream) && self.user(subject).is_some() =>
            {
                // A user with this name was created meanwhile, and its own roles apply.
                return Err(Denied::InvalidToken);
            }
            Caller::External { roles, .. } if roles.len() > bounds::ROLES_PER_USER => {
                return Err(Denied::NotPermitted);
            }
            Caller::External { roles, .. } => GrantSource::External {
                roles: roles
                    .iter()
                    // The issuer chooses these names, but only administrators grant built-in roles.
                    .filter(|name| !is_built_in(name))
                    .filter_map(|name| self.role_entry(name))
                    .collect(),
                merged_grants: OnceCell::new(),
            },
            Caller::Oidc(caller) => {
                let roles = self.bound_roles(caller).map_err(Denied::from)?;
                return Ok(self.access_of_roles(roles));
            }
        };
        Ok(Access {
            source,
            administers_platform,
        })
    }

    /// The access of a caller that has these roles, but no user record.
    pub(crate) fn access_of_roles<'a>(&self, roles: Vec<(&'a str, &'a Role)>) -> Access<'a> {
        Access {
            source: GrantSource::External {
                roles,
                merged_grants: OnceCell::new(),
            },
            administers_platform: self.administers_platform,
        }
    }

    /// Grants all that `request` requires, or refuses it: checks the RPC's policy, the required
    /// role and the required access.
    ///
    /// While authentication is off, every request is granted. While it is on, a
    /// public request that requires no access is granted to every caller.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn authorize<T: RequiredAccess>(
        &self,
        caller: &Caller,
        policy: Policy,
        request: T,
    ) -> Result<Authorized<T>, Denied> {
        self.authorize_or(caller, policy, request, |denied, _| denied)
    }

    /// Like [`AuthState::authorize`], with an error that can describe the request.
    ///
    /// # Errors
    /// The result of `refuse`.
    pub fn authorize_or<T: RequiredAccess, E>(
        &self,
        caller: &Caller,
        policy: Policy,
        request: T,
        refuse: impl FnOnce(Denied, &T) -> E,
    ) -> Result<Authorized<T>, E> {
        let decide = || {
            if policy != Policy::Public || requires_role_or_keys(&request) {
                let access = self.access(caller)?;
                access.permits(policy, &request)?;
                access.check_empty_writes(&request)?;
            }
            Ok(())
        };
        decide().map_err(|denied| refuse(denied, &request))?;
        Ok(Authorized {
            request,
            caller: caller.clone(),
        })
    }

    /// Like [`AuthState::authorize`], for a step of a long call that `caller` started earlier: see
    /// [`AuthState::stream_access`]. The result is valid until the user changes again.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn authorize_on_stream<T: RequiredAccess>(
        &self,
        caller: &Caller,
        policy: Policy,
        request: T,
    ) -> Result<Authorized<T>, Denied> {
        // Give the caller the user's current epochs. With those of its token, a change of roles
        // since the stream began would fail the check below, and again when the command is applied.
        let caller = match (self.stream_access(caller)?.source, caller.principal()) {
            (GrantSource::User(user), Caller::User { id, token: Some(_) }) => Caller::User {
                id: *id,
                token: Some(self.epochs(user)),
            }
            .with_certificate(caller.certificate()),
            _ => caller.clone(),
        };
        self.authorize(&caller, policy, request)
    }
}

fn requires_role_or_keys(request: &impl RequiredAccess) -> bool {
    let mut is_required = request.required_role() != RequiredRole::Any;
    request.required_access(&mut |_, _| is_required = true);
    is_required
}

impl Access<'_> {
    /// Whether the caller is an administrator of the tenant.
    pub fn is_admin(&self) -> bool {
        match &self.source {
            GrantSource::Everything => true,
            GrantSource::User(user) => user.is_root(),
            GrantSource::External { .. } => false,
        }
    }

    /// Whether the caller is an administrator of the platform.
    pub fn is_platform_admin(&self) -> bool {
        let has_role = match &self.source {
            GrantSource::Everything => true,
            GrantSource::User(user) => user.is_administrator(),
            GrantSource::External { .. } => false,
        };
        self.administers_platform && has_role
    }

    /// Whether the caller is an administrator of the tenant, or has the role of `duty`.
    pub fn has_duty(&self, duty: Duty) -> bool {
        self.is_admin() || self.has_role(duty.role())
    }

    /// Whether the caller may see the names, usage and health of all tenants.
    pub fn monitors_platform(&self) -> bool {
        self.is_platform_admin() || (self.administers_platform && self.has_duty(Duty::Monitoring))
    }

    fn has_role(&self, role: &str) -> bool {
        match &self.source {
            GrantSource::Everything => false,
            GrantSource::User(user) => user.roles.contains(role),
            GrantSource::External { roles, .. } => roles.iter().any(|(name, _)| *name == role),
        }
    }

    /// The names of the caller's roles. It has none while authentication is off.
    pub fn roles(&self) -> Vec<&str> {
        match &self.source {
            GrantSource::Everything => Vec::new(),
            GrantSource::User(user) => user.roles.iter().map(AsRef::as_ref).collect(),
            GrantSource::External { roles, .. } => roles.iter().map(|(name, _)| *name).collect(),
        }
    }

    /// The user, if the caller has a user record and authentication is on.
    pub fn user(&self) -> Option<&Arc<User>> {
        match &self.source {
            GrantSource::User(user) => Some(user),
            GrantSource::Everything | GrantSource::External { .. } => None,
        }
    }

    /// Whether `verb` is granted on every key of `keys`. An empty range is always granted.
    pub fn allows(&self, verb: Verb, keys: &KeyRange) -> bool {
        match &self.source {
            GrantSource::Everything => true,
            GrantSource::User(user) => user.grants().allows(verb, keys),
            GrantSource::External { roles, .. } => {
                // One role is enough for most requests. Merging the roles is expensive, so do it
                // only if no single role is enough.
                let is_granted_by_one_role = || {
                    roles
                        .iter()
                        .any(|(_, role)| role.grants().allows(verb, keys))
                };
                (roles.len() <= ROLES_TRIED_MAX && is_granted_by_one_role())
                    || self.grants().is_some_and(|all| all.allows(verb, keys))
            }
        }
    }

    /// The end of the granted range that contains `key`; `None` if `verb` is not granted on it.
    pub fn granted_until(&self, verb: Verb, key: &[u8]) -> Option<Bound<&[u8]>> {
        self.grants().map_or(Some(Bound::Unbounded), |grants| {
            grants.granted_until(verb, key)
        })
    }

    /// The union of the caller's permissions; `None` if it needs none.
    pub(crate) fn grants(&self) -> Option<&Grants> {
        match &self.source {
            GrantSource::Everything => None,
            GrantSource::User(user) => Some(user.grants()),
            GrantSource::External {
                roles,
                merged_grants,
            } => Some(
                merged_grants
                    .get_or_init(|| Grants::union(roles.iter().map(|(_, role)| role.grants()))),
            ),
        }
    }

    /// Checks the policy, the required role and the required access.
    ///
    /// # Errors
    /// [`Denied::NotPermitted`].
    pub fn permits(
        &self,
        policy: Policy,
        request: &(impl RequiredAccess + ?Sized),
    ) -> Result<(), Denied> {
        if !self.has_required_role(policy.into())
            || !self.has_required_role(request.required_role())
        {
            return Err(Denied::NotPermitted);
        }
        let mut granted = true;
        request.required_access(&mut |verb, keys| granted = granted && self.allows(verb, keys));
        if granted {
            Ok(())
        } else {
            Err(Denied::NotPermitted)
        }
    }

    /// Checks writes of empty ranges. They change nothing, but take room in the log, so the caller
    /// needs the permission to write at least their start.
    fn check_empty_writes(&self, request: &impl RequiredAccess) -> Result<(), Denied> {
        let mut granted = true;
        request.required_access(&mut |verb, keys| {
            if let KeyRange::Span { start, .. } = keys
                && verb == Verb::Write
                && keys.is_empty()
            {
                granted = granted && self.allows(verb, &KeyRange::Point(start.clone()));
            }
        });
        granted.then_some(()).ok_or(Denied::NotPermitted)
    }

    pub(crate) fn has_required_role(&self, required_role: RequiredRole<'_>) -> bool {
        let is_user = |name: &str| self.user().is_some_and(|user| *user.name == *name);
        match required_role {
            RequiredRole::Any => true,
            RequiredRole::Admin => self.is_admin(),
            RequiredRole::PlatformAdmin => self.is_platform_admin(),
            RequiredRole::PlatformMonitor => self.monitors_platform(),
            RequiredRole::Duty(duty) => self.has_duty(duty),
            RequiredRole::AdminOrUser(name) => self.is_admin() || is_user(name),
            RequiredRole::AuditorOrUser(name) => self.has_duty(Duty::Auditor) || is_user(name),
            RequiredRole::AuditorOrHolder(role) => {
                self.has_duty(Duty::Auditor) || self.has_role(role)
            }
        }
    }
}
