//! Identifies the caller of a request by client certificate, token or both, and by the tenant's
//! users.

use crate::key_in_use::KeyInUse;
use crate::token_uses::TokenUse;
use crate::tokens::{GoodToken, Keys, Tokens};
use holdfast_auth::token::{CLOCK_LEEWAY_SECONDS, Claims, OidcToken, TokenError, Verified};
use holdfast_auth::{Access, AuthState, Caller, Denied, PasswordHash, TokenEpochs};
use holdfast_state::Tenant;
use holdfast_storage::TenantId;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Maximum age of a login that counts as just now. Clients log in right before the call, and clocks
/// differ.
const FRESH_LOGIN_SECONDS: u64 = 60;

/// Returns the token of a request. etcd's clients send it as `token`, the gateway's as
/// `authorization`.
///
/// # Errors
/// [`Denied::InvalidToken`] if it is not visible ASCII.
pub fn token_of(headers: &HeaderMap) -> Result<Option<&str>, Denied> {
    static TOKEN: http::HeaderName = http::HeaderName::from_static("token");
    let value = match headers.get(&TOKEN) {
        Some(value) => value,
        None => match headers.get(AUTHORIZATION) {
            Some(value) => value,
            None => return Ok(None),
        },
    };
    let text = value.to_str().map_err(|_| Denied::InvalidToken)?;
    Ok(Some(text.strip_prefix("Bearer ").unwrap_or(text)))
}

/// How a caller was authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum How {
    /// Not authenticated.
    Nothing,
    /// By the client certificate.
    Certificate,
    /// By a token of this cluster.
    Token,
    /// By a token of the external issuer, or of one of the tenant's.
    External,
}

/// A caller, with its name for the audit log.
#[derive(Clone, Debug)]
pub struct Identified {
    /// The caller, for authorization.
    pub caller: Caller,
    /// Name in the audit log, if there is one.
    pub name: Option<Arc<str>>,
    /// How the caller was authenticated.
    pub how: How,
    /// When the token expires, in seconds since 1970; `None` without a token.
    pub expires_at: Option<u64>,
    /// Present if each use extends the token's lifetime.
    pub(crate) used: Option<Arc<TokenUse>>,
    /// When the user logged in with a password, in seconds since 1970, by the clock of the member
    /// that issued the token.
    pub(crate) logged_in_at: Option<u64>,
    /// The key that signed the token.
    pub key: Option<Arc<KeyInUse>>,
    /// See [`ConnectionIdentity::by_host_name`].
    by_host_name: bool,
}

impl Identified {
    /// Whether the token has expired.
    pub fn has_expired(&self) -> bool {
        match &self.used {
            Some(used) => !used.is_alive(unix_now()),
            None => self.expires_at.is_some_and(|at| unix_now() >= at),
        }
    }

    /// Whether the user logged in with a password just now.
    pub fn has_just_logged_in(&self) -> bool {
        self.logged_in_at
            .is_some_and(|at| unix_now().abs_diff(at) <= FRESH_LOGIN_SECONDS)
    }

    fn has_lost_its_key(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.is_withdrawn())
    }
}

/// The authentication state of a connection.
pub struct ConnectionIdentity {
    /// User name from the client certificate.
    certified: Option<Arc<str>>,
    /// Whether a token is sufficient regardless of the certificate. In typical etcd deployments,
    /// all clients share one certificate, and each has a password.
    token_wins: bool,
    /// Whether only a host name led the client to its tenant.
    by_host_name: bool,
    /// The caller while authentication is off.
    unchecked: Arc<Identified>,
    /// The last authenticated caller: avoids verifying the same token for each request.
    last: Mutex<Option<Last>>,
}

struct Last {
    /// The auth revision at which the caller was authenticated.
    auth_revision: u64,
    /// The token, and the keys at the time of its verification.
    token: Option<(Box<str>, Keys)>,
    who: Arc<Identified>,
}

impl Identified {
    /// Returns what this caller may do now on an open stream. A stream outlives its token while the
    /// key, the user and the password are unchanged. External callers have no user record, so their
    /// streams end when the token expires.
    ///
    /// # Errors
    /// The stream must end.
    pub fn stream_access<'a>(&self, auth: &'a AuthState) -> Result<Access<'a>, Denied> {
        self.check(auth)?;
        let has_ended = self.stream_end().is_some_and(|at| unix_now() >= at);
        if auth.is_enabled() && (has_ended || self.has_lost_its_key()) {
            return Err(Denied::InvalidToken);
        }
        let access = auth.stream_access(&self.caller)?;
        let is_administrator = access.is_admin() || access.is_platform_admin();
        if auth.is_enabled() && self.how == How::External && is_administrator {
            // The user has become an administrator, which an external issuer cannot authenticate.
            return Err(Denied::NotPermitted);
        }
        Ok(access)
    }

    /// Refuses a caller that only a host name has led to its tenant, while authentication is off
    /// there. See [`ConnectionIdentity::by_host_name`].
    ///
    /// # Errors
    /// [`Denied::NeedsCertificate`]
    pub fn check(&self, auth: &AuthState) -> Result<(), Denied> {
        match self.by_host_name && !auth.is_enabled() {
            true => Err(Denied::NeedsCertificate),
            false => Ok(()),
        }
    }

    /// When streams of this caller must end, in seconds since 1970.
    fn stream_end(&self) -> Option<u64> {
        match self.how {
            How::External => self.expires_at,
            How::Nothing | How::Certificate | How::Token => None,
        }
    }

    /// Waits until streams of this caller must end, because the time has come or the token's key is
    /// withdrawn.
    pub async fn ended(&self) {
        let withdrawn = async {
            match &self.key {
                Some(key) => key.withdrawn().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = withdrawn => {}
            () = self.ended_by_time() => {}
        }
    }

    async fn ended_by_time(&self) {
        let Some(at) = self.stream_end() else {
            return std::future::pending().await;
        };
        // Sleep in steps: the clock can be changed, and timers have a maximum duration.
        loop {
            let left = at.saturating_sub(unix_now());
            if left == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_secs(left.min(60))).await;
        }
    }
}

impl Last {
    fn still_holds(&self, token: Option<&str>, tokens: &Tokens) -> bool {
        match (&self.token, token) {
            (None, None) => true,
            (Some((known, keys)), Some(token)) if **known == *token => {
                let now = unix_now();
                // If the login is in the future, the clock was set back: verify the token again.
                let since = self.who.logged_in_at.unwrap_or(0);
                let is_good = match &self.who.used {
                    Some(used) => used.again(now),
                    None => self.who.expires_at.is_none_or(|at| now < at),
                };
                is_good
                    && (self.who.how != How::External || !self.who.has_lost_its_key())
                    && since <= now.saturating_add(CLOCK_LEEWAY_SECONDS)
                    && tokens.are_current(keys, now)
            }
            _ => false,
        }
    }
}

impl ConnectionIdentity {
    /// `certified` is the user name from the client certificate. With `token_wins`, a token is
    /// sufficient regardless of the certificate.
    pub fn new(certified: Option<Arc<str>>, token_wins: bool) -> ConnectionIdentity {
        let how = if certified.is_some() {
            How::Certificate
        } else {
            How::Nothing
        };
        ConnectionIdentity {
            unchecked: Arc::new(Identified {
                caller: Caller::Anonymous,
                name: certified.clone(),
                how,
                expires_at: None,
                used: None,
                logged_in_at: None,
                key: None,
                by_host_name: false,
            }),
            certified,
            token_wins,
            by_host_name: false,
            last: Mutex::default(),
        }
    }

    /// For a client that only a host name has led to its tenant. Anyone can use that name, so the
    /// client needs a token for all that is not public. While authentication is off, it may do
    /// nothing: then the tenant is open to those whose certificate names it.
    pub fn by_host_name() -> ConnectionIdentity {
        ConnectionIdentity {
            by_host_name: true,
            ..ConnectionIdentity::new(None, false)
        }
    }

    /// See [`ConnectionIdentity::by_host_name`].
    pub fn is_by_host_name(&self) -> bool {
        self.by_host_name
    }

    /// Identity written to the audit log when authentication fails.
    pub fn unchecked(&self) -> &Arc<Identified> {
        &self.unchecked
    }

    /// The caller if the request has a valid certificate but no token, and the certificate names no
    /// known user.
    pub fn without_user(&self, headers: &HeaderMap) -> Option<Arc<Identified>> {
        let name = self.certified.clone()?;
        if token_of(headers) != Ok(None) {
            return None;
        }
        Some(Arc::new(Identified {
            caller: Caller::External {
                subject: name.clone(),
                roles: Vec::new().into(),
            },
            name: Some(name),
            how: How::Certificate,
            expires_at: None,
            used: None,
            logged_in_at: None,
            key: None,
            by_host_name: self.by_host_name,
        }))
    }

    /// Whether a token is refused only because the user's roles changed since the login, or because
    /// the member that issued it was removed.
    pub fn is_outdated(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        headers: &HeaderMap,
    ) -> bool {
        let Ok(Some(token)) = token_of(headers) else {
            return false;
        };
        if tokens.names_former_key(token, unix_now()) {
            return true;
        }
        let who = self.by_token(auth, tenant, tokens, token);
        who.is_ok_and(|who| {
            auth.access(&who.caller).is_err() && auth.stream_access(&who.caller).is_ok()
        })
    }

    /// Authenticates the caller of a request.
    ///
    /// # Errors
    /// [`Denied`] if there is neither certificate nor token, if the token is invalid, if the two
    /// name different users, or if a certificate is needed because authentication is off.
    pub fn identify(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        headers: &HeaderMap,
    ) -> Result<Arc<Identified>, Denied> {
        if !auth.is_enabled() {
            return match self.by_host_name {
                true => Err(Denied::NeedsCertificate),
                false => Ok(self.unchecked.clone()),
            };
        }
        let token = token_of(headers)?;
        let revision = auth.revision();
        if let Some(last) = &*self.last.lock()
            && last.auth_revision == revision
            && last.still_holds(token, tokens)
        {
            return Ok(last.who.clone());
        }
        // Read the keys before the verification. If one is withdrawn meanwhile, the token is
        // verified again.
        let keys = tokens.keys(unix_now());
        let who = match token {
            Some(token) => match OidcToken::read(token, auth) {
                Some(token) => self
                    .by_oidc(auth, tenant, tokens, &token)
                    .map_err(|(denied, _)| denied)?,
                None => self.by_token(auth, tenant, tokens, token)?,
            },
            None => self.by_certificate(auth)?,
        };
        // Refuse the caller if the user was deleted or changed since the login.
        auth.access(&who.caller)?;
        let who = Arc::new(who);
        *self.last.lock() = Some(Last {
            auth_revision: revision,
            token: token.map(|token| (token.into(), keys)),
            who: who.clone(),
        });
        Ok(who)
    }

    /// Why [`ConnectionIdentity::identify`] has failed, if the client may know more than the error says.
    pub fn explain(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        headers: &HeaderMap,
    ) -> Option<String> {
        let Some(token) = token_of(headers).ok()? else {
            let name = self
                .certified
                .as_ref()
                .filter(|name| auth.user(name).is_none())?;
            return Some(format!(
                "the certificate names the user {name}, which tenant {} does not have",
                tenant.name()
            ));
        };
        match OidcToken::read(token, auth) {
            Some(token) => Some(self.by_oidc(auth, tenant, tokens, &token).err()?.1),
            // `default` may also have the external issuer.
            None if OidcToken::has_https_issuer(token)
                && matches!(tokens.verify(token, unix_now()), Err(TokenError::Issuer)) =>
            {
                Some(format!(
                    "tenant {} has no issuer whose URL is the token's iss",
                    tenant.name()
                ))
            }
            None => None,
        }
    }

    /// An error comes with its reason.
    fn by_oidc(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        token: &OidcToken<'_>,
    ) -> Result<Identified, (Denied, String)> {
        let verified = tokens.oidc.verify(tenant.id, token, unix_now());
        let (claims, key) = verified.map_err(|error| (Denied::InvalidToken, error.to_string()))?;
        let subject = &claims.subject;
        let caller = auth
            .oidc_caller(token.issuer_name, subject, &claims.groups)
            .map_err(|error| {
                (
                    error.into(),
                    format!(
                        "the token of {subject} is valid, but {error}; its groups: [{}]",
                        Vec::from_iter(claims.groups.iter().cloned()).join(", ")
                    ),
                )
            })?;
        self.check_agreement(&caller.name).map_err(|denied| {
            (
                denied,
                "a token needs a certificate that names no user".to_owned(),
            )
        })?;
        Ok(Identified {
            name: Some(caller.name.clone()),
            caller: Caller::Oidc(caller),
            how: How::External,
            expires_at: Some(claims.expires_at),
            used: None,
            logged_in_at: None,
            key: Some(key),
            by_host_name: self.by_host_name,
        })
    }

    fn by_certificate(&self, auth: &AuthState) -> Result<Identified, Denied> {
        let name = self.certified.as_ref().ok_or(Denied::Unidentified)?;
        let user = auth.user(name).ok_or(Denied::NotPermitted)?;
        Ok(Identified {
            caller: Caller::User {
                id: user.id,
                token: None,
            },
            name: Some(name.clone()),
            how: How::Certificate,
            expires_at: None,
            used: None,
            logged_in_at: None,
            key: None,
            by_host_name: self.by_host_name,
        })
    }

    fn by_token(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        token: &str,
    ) -> Result<Identified, Denied> {
        let GoodToken {
            verified,
            key,
            used,
        } = tokens
            .verify(token, unix_now())
            .map_err(|_| Denied::InvalidToken)?;
        match verified {
            Verified::Ours(claims) => {
                if claims.tenant != tenant.token_name() {
                    return Err(Denied::InvalidToken);
                }
                self.check_agreement(&claims.user)?;
                check_user(auth, &claims)?;
                Ok(Identified {
                    caller: Caller::User {
                        id: holdfast_auth::UserId(claims.user_id),
                        token: Some(TokenEpochs {
                            epoch: claims.epoch,
                            credential: claims.credential,
                        }),
                    },
                    name: Some(claims.user.into()),
                    how: How::Token,
                    expires_at: Some(claims.expires_at),
                    used,
                    logged_in_at: Some(claims.issued_at),
                    key: Some(key),
                    by_host_name: self.by_host_name,
                })
            }
            Verified::External {
                user,
                roles,
                expires_at,
            } => {
                if tenant.id != TenantId::DEFAULT {
                    // The issuer does not know tenants: its user would be the one of that name in
                    // each of them.
                    return Err(Denied::InvalidToken);
                }
                self.check_agreement(&user)?;
                // If a user with this name exists, its own roles apply. Otherwise the roles from
                // the token apply.
                let caller = match auth.user(&user) {
                    // An external issuer cannot authenticate an administrator.
                    Some(known) if known.is_administrator() => return Err(Denied::NotPermitted),
                    Some(known) => Caller::User {
                        id: known.id,
                        token: Some(auth.epochs(known)),
                    },
                    None => Caller::External {
                        subject: user.as_str().into(),
                        roles: roles.into_iter().map(Arc::from).collect(),
                    },
                };
                Ok(Identified {
                    caller,
                    name: Some(user.into()),
                    how: How::External,
                    expires_at: Some(expires_at),
                    used: None,
                    logged_in_at: None,
                    key: Some(key),
                    by_host_name: self.by_host_name,
                })
            }
        }
    }

    /// Refuses a certificate and a token that name different users: one of them may be stolen.
    fn check_agreement(&self, user: &str) -> Result<(), Denied> {
        match &self.certified {
            Some(certified) if &**certified != user && !self.token_wins => Err(Denied::Disagree),
            _ => Ok(()),
        }
    }
}

/// Checks that the user in a token is the one that logged in. IDs are not sufficient: after a
/// restore from a backup, they can be assigned to other users.
fn check_user(auth: &AuthState, claims: &Claims) -> Result<(), Denied> {
    let user = auth.user(&claims.user).ok_or(Denied::InvalidToken)?;
    let mark = user.password.as_ref().map(PasswordHash::mark);
    let is_same = user.id.0 == claims.user_id && claims.password == mark;
    is_same.then_some(()).ok_or(Denied::InvalidToken)
}

/// The current time in seconds since 1970.
pub fn unix_now() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs())
}
