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

/// More roles are merged at once, because a transaction can have thousands of keys.
const ROLES_TRIED_MAX: usize = 16;

/// Why a request is refused. The messages are etcd's, so that clients recognise them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Denied {
    /// The RPC has no policy row.
    #[error("etcdserver: permission denied")]
    NoPolicy,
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
    /// Only a host name led the client to its tenant, and authentication is off there or would be.
    /// Then certificates alone restrict who may use the tenant.
    #[error(
        "etcdserver: permission denied: without authentication, a tenant is open only to clients with a certificate that names it"
    )]
    NeedsCertificate,
}

impl From<BindingError> for Denied {
    fn from(error: BindingError) -> Denied {
        match error {
            BindingError::IssuerChanged => Denied::InvalidToken,
            BindingError::Unbound | BindingError::TooLarge => Denied::NotPermitted,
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
    by: By<'a>,
    /// Whether administrators of this tenant also administer the platform.
    administers_platform: bool,
}

#[derive(Debug)]
enum By<'a> {
    /// Authentication is off, or the caller is the server itself.
    Everything,
    User(&'a Arc<User>),
    External {
        /// The caller's roles that exist, by name.
        roles: Vec<(&'a str, &'a Role)>,
        together: OnceCell<Grants>,
    },
}

/// How recent a token must be.
#[derive(Clone, Copy)]
enum Freshness {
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
    /// before a change of its user.
    pub fn access(&self, caller: &Caller) -> Result<Access<'_>, Denied> {
        self.resolve(caller, Freshness::Request)
    }

    /// Like [`AuthState::access`], for a stream that `caller` opened earlier. A change of the
    /// user's roles does not end the stream; the calling function must check what they grant now. A
    /// new password or the user's deletion ends it.
    ///
    /// # Errors
    /// The same as [`AuthState::access`].
    pub fn stream_access(&self, caller: &Caller) -> Result<Access<'_>, Denied> {
        self.resolve(caller, Freshness::Stream)
    }

    fn resolve(&self, caller: &Caller, freshness: Freshness) -> Result<Access<'_>, Denied> {
        let administers_platform = self.administers_platform || *caller == Caller::Server;
        if !self.is_enabled() {
            return Ok(Access {
                by: By::Everything,
                administers_platform,
            });
        }
        let by = match caller {
            Caller::Server => By::Everything,
            Caller::Anonymous => return Err(Denied::Unidentified),
            Caller::User { id, token } => {
                let user = self.user_by_id(*id).ok_or(Denied::NotPermitted)?;
                let stale = token.is_some_and(|token| {
                    let now = self.epochs(user);
                    token.credential != now.credential
                        || (matches!(freshness, Freshness::Request) && token.epoch != now.epoch)
                });
                if stale {
                    return Err(Denied::InvalidToken);
                }
                By::User(user)
            }
            Caller::External { subject, .. } if subject.is_empty() => {
                return Err(Denied::Unidentified);
            }
            Caller::External { subject, .. }
                if matches!(freshness, Freshness::Stream) && self.user(subject).is_some() =>
            {
                // A user with this name was created meanwhile, and its own roles apply.
                return Err(Denied::InvalidToken);
            }
            Caller::External { roles, .. } if roles.len() > bounds::ROLES_PER_USER => {
                return Err(Denied::NotPermitted);
            }
            Caller::External { roles, .. } => By::External {
                roles: roles
                    .iter()
                    // The issuer chooses these names, but only administrators grant built-in roles.
                    .filter(|name| !is_built_in(name))
                    .filter_map(|name| self.role_entry(name))
                    .collect(),
                together: OnceCell::new(),
            },
            Caller::Oidc(caller) => {
                let roles = self.bound_roles(caller).map_err(Denied::from)?;
                return Ok(self.access_of_roles(roles));
            }
        };
        Ok(Access {
            by,
            administers_platform,
        })
    }

    pub(crate) fn access_of_roles<'a>(&self, roles: Vec<(&'a str, &'a Role)>) -> Access<'a> {
        Access {
            by: By::External {
                roles,
                together: OnceCell::new(),
            },
            administers_platform: self.administers_platform,
        }
    }

    /// Grants all that `request` requires, or refuses it: checks the RPC's policy, the required
    /// role and the required access.
    ///
    /// While authentication is off, every request with a policy is granted. While it is on, a
    /// public request that requires no access is granted to every caller.
    ///
    /// # Errors
    /// [`Denied`].
    pub fn authorize<T: RequiredAccess>(
        &self,
        caller: &Caller,
        policy: Option<Policy>,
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
        policy: Option<Policy>,
        request: T,
        refuse: impl FnOnce(Denied, &T) -> E,
    ) -> Result<Authorized<T>, E> {
        let decide = || {
            let policy = policy.ok_or(Denied::NoPolicy)?;
            if policy != Policy::Public || asks_for_something(&request) {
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
        let mut caller = caller.clone();
        if let By::User(user) = self.stream_access(&caller)?.by
            && let Caller::User {
                token: Some(token), ..
            } = &mut caller
        {
            *token = self.epochs(user);
        }
        self.authorize(&caller, Some(policy), request)
    }
}

fn asks_for_something(request: &impl RequiredAccess) -> bool {
    let mut asks = request.required_role() != RequiredRole::Any;
    request.required_access(&mut |_, _| asks = true);
    asks
}

impl Access<'_> {
    /// Whether the caller is an administrator of the tenant.
    pub fn is_admin(&self) -> bool {
        match &self.by {
            By::Everything => true,
            By::User(user) => user.is_root(),
            By::External { .. } => false,
        }
    }

    /// Whether the caller is an administrator of the platform.
    pub fn is_platform_admin(&self) -> bool {
        let has_role = match &self.by {
            By::Everything => true,
            By::User(user) => user.is_administrator(),
            By::External { .. } => false,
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
        match &self.by {
            By::Everything => false,
            By::User(user) => user.roles.contains(role),
            By::External { roles, .. } => roles.iter().any(|(held, _)| *held == role),
        }
    }

    /// The names of the caller's roles. It has none while authentication is off.
    pub fn roles(&self) -> Vec<&str> {
        match &self.by {
            By::Everything => Vec::new(),
            By::User(user) => user.roles.iter().map(AsRef::as_ref).collect(),
            By::External { roles, .. } => roles.iter().map(|(name, _)| *name).collect(),
        }
    }

    /// The user, if the caller has a user record and authentication is on.
    pub fn user(&self) -> Option<&Arc<User>> {
        match &self.by {
            By::User(user) => Some(user),
            By::Everything | By::External { .. } => None,
        }
    }

    /// Whether `verb` is granted on every key of `keys`. An empty range is always granted.
    pub fn allows(&self, verb: Verb, keys: &KeyRange) -> bool {
        match &self.by {
            By::Everything => true,
            By::User(user) => user.grants().allows(verb, keys),
            By::External { roles, .. } => {
                // One role is enough for most requests. Merging the roles is expensive, so do it
                // only if no single role is enough.
                let by_one = || {
                    roles
                        .iter()
                        .any(|(_, role)| role.grants().allows(verb, keys))
                };
                (roles.len() <= ROLES_TRIED_MAX && by_one())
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
        match &self.by {
            By::Everything => None,
            By::User(user) => Some(user.grants()),
            By::External { roles, together } => Some(
                together.get_or_init(|| Grants::union(roles.iter().map(|(_, role)| role.grants()))),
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
        if !self.has_required_role(policy.required_role())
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
