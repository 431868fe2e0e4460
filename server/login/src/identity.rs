//! Identifies the caller of a request by client certificate, token or both, and by the tenant's
//! users.

use crate::key_in_use::KeyInUse;
use crate::oidc::TenantSelection;
use crate::token_uses::TokenLife;
use crate::tokens::{KeysSnapshot, Tokens, ValidToken};
use holdfast_auth::token::{CLOCK_LEEWAY_SECONDS, Claims, OidcToken};
use holdfast_auth::{Access, AuthState, Caller, CertificateIds, Denied, PasswordHash, TokenEpochs};
use holdfast_state::Tenant;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A login counts as fresh for this long. Clients log in right before a call that needs a fresh
/// login, but the members' clocks can differ.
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
pub enum AuthenticatedBy {
    /// Not authenticated.
    Nothing,
    /// By the client certificate.
    Certificate,
    /// By a token of this cluster.
    Token,
    /// By a token of one of the tenant's issuers.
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
    pub authenticated_by: AuthenticatedBy,
    /// The token's claim `exp`, in seconds since 1970; `None` without a token.
    expires_at: Option<u64>,
    /// Present if uses extend the token's lifetime.
    life: Option<Arc<TokenLife>>,
    /// When the user logged in with a password, in seconds since 1970, by the clock of the member
    /// that issued the token.
    pub(crate) logged_in_at: Option<u64>,
    /// The key that signed the token.
    pub key: Option<Arc<KeyInUse>>,
    /// See [`ConnectionIdentity::by_host_name`].
    by_host_name: bool,
}

impl Identified {
    /// When the token expires without a further use, in seconds since 1970; `None` without a token.
    pub fn expires_at(&self) -> Option<u64> {
        let extended = self.life.as_ref().map(|life| life.expires_at());
        extended.or(self.expires_at)
    }

    /// Whether the token has expired.
    pub fn has_expired(&self) -> bool {
        self.expires_at().is_some_and(|at| unix_now() >= at)
    }

    /// Gives a valid token its full lifetime again. An issuer's token is never extended.
    pub fn extend_token(&self) {
        if let Some(life) = &self.life {
            life.extend_if_alive(unix_now());
        }
    }

    /// Extends the token for as long as a stream polls this.
    pub async fn keep_token_alive(&self) -> Infallible {
        if let Some(life) = &self.life {
            while life.extend_if_alive(unix_now()) {
                tokio::time::sleep(life.refresh_interval()).await;
            }
        }
        std::future::pending().await
    }

    /// Whether the user logged in with a password just now.
    pub fn has_just_logged_in(&self) -> bool {
        self.logged_in_at
            .is_some_and(|at| unix_now().abs_diff(at) <= FRESH_LOGIN_SECONDS)
    }

    fn is_key_withdrawn(&self) -> bool {
        self.key.as_ref().is_some_and(|key| key.is_withdrawn())
    }
}

/// The authentication state of a connection.
pub struct ConnectionIdentity {
    /// User name from the client certificate.
    certificate_user: Option<Arc<str>>,
    /// Whether a token is sufficient regardless of the certificate. In typical etcd deployments,
    /// all clients share one certificate, and each has a password.
    token_wins: bool,
    /// Whether the client selected its tenant only by host name, and not by its certificate.
    by_host_name: bool,
    /// Decides which of the tenant's issuers the client may use.
    pub selection: TenantSelection,
    /// The anonymous caller that is used while authentication is off, and for audit records of
    /// failed authentications.
    unchecked: Arc<Identified>,
    /// The last authenticated caller: avoids verifying the same token for each request.
    cached: Mutex<Option<CachedCaller>>,
}

/// The result of a connection's last authentication, with the inputs that it depends on.
struct CachedCaller {
    /// The auth revision at which the caller was authenticated.
    auth_revision: u64,
    /// The token, and the keys at the time of its verification.
    token: Option<(Box<str>, KeysSnapshot)>,
    identified: Arc<Identified>,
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
        if auth.is_enabled() && (has_ended || self.is_key_withdrawn()) {
            return Err(Denied::InvalidToken);
        }
        auth.stream_access(&self.caller)
    }

    /// Refuses a caller that selected its tenant only by host name, if authentication is off in
    /// that tenant. See [`ConnectionIdentity::by_host_name`].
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
        match self.authenticated_by {
            AuthenticatedBy::External => self.expires_at,
            AuthenticatedBy::Nothing | AuthenticatedBy::Certificate | AuthenticatedBy::Token => {
                None
            }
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
            () = self.wait_for_expiry() => {}
        }
    }

    async fn wait_for_expiry(&self) {
        let Some(at) = self.stream_end() else {
            return std::future::pending().await;
        };
        // Sleep in steps: the clock can be changed, and timers have a maximum duration.
        loop {
            let remaining = at.saturating_sub(unix_now());
            if remaining == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_secs(remaining.min(60))).await;
        }
    }
}

impl CachedCaller {
    /// Whether a request with `token` can reuse this result: it has the same token (or again none),
    /// which has not expired, and the keys are unchanged. Counts as a use of the token.
    fn is_valid_for(&self, token: Option<&str>, tokens: &Tokens) -> bool {
        match (&self.token, token) {
            (None, None) => true,
            (Some((known, keys)), Some(token)) if **known == *token => {
                let now = unix_now();
                // If the login is in the future, the clock was set back: verify the token again.
                let since = self.identified.logged_in_at.unwrap_or(0);
                let is_unexpired = match &self.identified.life {
                    Some(life) => life.admit_request(now),
                    None => self.identified.expires_at.is_none_or(|at| now < at),
                };
                is_unexpired
                    && (self.identified.authenticated_by != AuthenticatedBy::External
                        || !self.identified.is_key_withdrawn())
                    && since <= now.saturating_add(CLOCK_LEEWAY_SECONDS)
                    && tokens.are_current(keys, now)
            }
            _ => false,
        }
    }
}

impl ConnectionIdentity {
    /// `certificate_user` is the user name from the client certificate. With `token_wins`, a token
    /// is sufficient regardless of the certificate.
    pub fn new(certificate_user: Option<Arc<str>>, token_wins: bool) -> ConnectionIdentity {
        let authenticated_by = if certificate_user.is_some() {
            AuthenticatedBy::Certificate
        } else {
            AuthenticatedBy::Nothing
        };
        ConnectionIdentity {
            unchecked: Arc::new(Identified {
                caller: Caller::Anonymous,
                name: certificate_user.clone(),
                authenticated_by,
                expires_at: None,
                life: None,
                logged_in_at: None,
                key: None,
                by_host_name: false,
            }),
            certificate_user,
            token_wins,
            by_host_name: false,
            selection: TenantSelection::default(),
            cached: Mutex::default(),
        }
    }

    /// Creates the identity of a client that selected its tenant only by host name. Any client can
    /// use that name, so this one needs a token for every call that is not public. While the
    /// tenant's authentication is off, it is refused: only a certificate that names the tenant
    /// gives access then.
    pub fn by_host_name() -> ConnectionIdentity {
        ConnectionIdentity {
            by_host_name: true,
            ..ConnectionIdentity::new(None, false)
        }
    }

    /// Sets how the client has selected its tenant.
    #[must_use]
    pub fn with_selection(self, selection: TenantSelection) -> ConnectionIdentity {
        ConnectionIdentity { selection, ..self }
    }

    /// See [`ConnectionIdentity::by_host_name`].
    pub fn is_by_host_name(&self) -> bool {
        self.by_host_name
    }

    /// Attaches the connection's certificate to all its callers, so that a revocation refuses them.
    #[must_use]
    pub fn with_certificate(mut self, certificate: Option<&CertificateIds>) -> ConnectionIdentity {
        Arc::make_mut(&mut self.unchecked).caller = Caller::Anonymous.with_certificate(certificate);
        self
    }

    /// Identity written to the audit log when authentication fails.
    pub fn unchecked(&self) -> &Arc<Identified> {
        &self.unchecked
    }

    /// The caller if the request has a valid certificate but no token, and the certificate names no
    /// known user.
    pub fn without_user(&self, headers: &HeaderMap) -> Option<Arc<Identified>> {
        let name = self.certificate_user.clone()?;
        if token_of(headers) != Ok(None) {
            return None;
        }
        Some(Arc::new(Identified {
            caller: Caller::External {
                subject: name.clone(),
                roles: Vec::new().into(),
            }
            .with_certificate(self.unchecked.caller.certificate()),
            name: Some(name),
            authenticated_by: AuthenticatedBy::Certificate,
            expires_at: None,
            life: None,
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
        let identified = self.by_token(auth, tenant, tokens, token);
        identified.is_ok_and(|identified| {
            auth.access(&identified.caller).is_err()
                && auth.stream_access(&identified.caller).is_ok()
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
            auth.check_certificate(&self.unchecked.caller)?;
            return match self.by_host_name {
                true => Err(Denied::NeedsCertificate),
                false => Ok(self.unchecked.clone()),
            };
        }
        // A revoked certificate is reported in preference to a malformed token.
        let token = token_of(headers).or_else(|denied| {
            auth.check_certificate(&self.unchecked.caller)
                .and(Err(denied))
        })?;
        let revision = auth.revision();
        if let Some(cached) = &*self.cached.lock()
            && cached.auth_revision == revision
            && cached.is_valid_for(token, tokens)
        {
            return Ok(cached.identified.clone());
        }
        auth.check_certificate(&self.unchecked.caller)?;
        // Read the keys before the verification. If one is withdrawn meanwhile, the token is
        // verified again.
        let keys = tokens.keys(unix_now());
        let mut identified = match token {
            Some(token) => match OidcToken::read(token, auth) {
                Some(token) => self
                    .by_oidc(auth, tenant, tokens, &token)
                    .map_err(|(denied, _)| denied)?,
                None => self.by_token(auth, tenant, tokens, token)?,
            },
            None => self.by_certificate(auth)?,
        };
        // Refuse the caller if the user was deleted or changed since the login.
        auth.access(&identified.caller)?;
        identified.caller = identified
            .caller
            .with_certificate(self.unchecked.caller.certificate());
        let identified = Arc::new(identified);
        *self.cached.lock() = Some(CachedCaller {
            auth_revision: revision,
            token: token.map(|token| (token.into(), keys)),
            identified: identified.clone(),
        });
        Ok(identified)
    }

    /// A hint for the client about why [`ConnectionIdentity::identify`] failed, if one is safe to
    /// give.
    pub fn explain(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        headers: &HeaderMap,
    ) -> Option<String> {
        auth.check_certificate(&self.unchecked.caller).ok()?;
        let Some(token) = token_of(headers).ok()? else {
            let name = self
                .certificate_user
                .as_ref()
                .filter(|name| auth.user(name).is_none())?;
            return Some(format!(
                "the certificate names the user {name}, which tenant {} does not have",
                tenant.name()
            ));
        };
        match OidcToken::read(token, auth) {
            Some(token) => Some(self.by_oidc(auth, tenant, tokens, &token).err()?.1),
            None if OidcToken::has_https_issuer(token) => Some(format!(
                "tenant {} has no issuer whose URL is the token's iss",
                tenant.name()
            )),
            None => None,
        }
    }

    /// Authenticates a token of one of the tenant's issuers. An error includes a hint for the
    /// client.
    fn by_oidc(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        token: &OidcToken<'_>,
    ) -> Result<Identified, (Denied, String)> {
        self.selection
            .check(token.issuer)
            .map_err(|error| (Denied::InvalidToken, error.to_string()))?;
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
        self.check_same_user_as_certificate(auth, &caller.name)
            .map_err(|denied| {
                (
                    denied,
                    "a token needs a certificate that names no user".to_owned(),
                )
            })?;
        Ok(Identified {
            name: Some(caller.name.clone()),
            caller: Caller::Oidc(caller),
            authenticated_by: AuthenticatedBy::External,
            expires_at: Some(claims.expires_at),
            life: None,
            logged_in_at: None,
            key: Some(key),
            by_host_name: self.by_host_name,
        })
    }

    fn by_certificate(&self, auth: &AuthState) -> Result<Identified, Denied> {
        let name = self.certificate_user.as_ref().ok_or(Denied::Unidentified)?;
        let user = auth.user(name).ok_or(Denied::NotPermitted)?;
        Ok(Identified {
            caller: Caller::User {
                id: user.id,
                token: None,
            },
            name: Some(name.clone()),
            authenticated_by: AuthenticatedBy::Certificate,
            expires_at: None,
            life: None,
            logged_in_at: None,
            key: None,
            by_host_name: self.by_host_name,
        })
    }

    /// Authenticates a token of this cluster. For the tenants' issuers, see `by_oidc`.
    fn by_token(
        &self,
        auth: &AuthState,
        tenant: &Tenant,
        tokens: &Tokens,
        token: &str,
    ) -> Result<Identified, Denied> {
        let ValidToken { claims, key, life } = tokens
            .verify(tenant, token, unix_now())
            .map_err(|_| Denied::InvalidToken)?;
        self.check_same_user_as_certificate(auth, &claims.user)?;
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
            authenticated_by: AuthenticatedBy::Token,
            expires_at: Some(claims.expires_at),
            life,
            logged_in_at: Some(claims.issued_at),
            key: Some(key),
            by_host_name: self.by_host_name,
        })
    }

    /// Refuses a certificate and a token that name different users: one of them may be stolen. A
    /// name that is no user counts as none, because clients with passwords often share one.
    fn check_same_user_as_certificate(&self, auth: &AuthState, user: &str) -> Result<(), Denied> {
        let is_other_user = |name: &str| name != user && auth.user(name).is_some();
        if !self.token_wins && self.certificate_user.as_deref().is_some_and(is_other_user) {
            return Err(Denied::Disagree);
        }
        Ok(())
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
