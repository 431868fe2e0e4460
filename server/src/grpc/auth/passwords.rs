//! Hashes new passwords, and exchanges correct ones for tokens.

use crate::calls::call::Call;
use crate::calls::connection::Connection;
use crate::calls::errors::refuse;
use holdfast_auth::token::Claims;
use holdfast_auth::{AuthChange, AuthError, PasswordHash, TokenEpochs, User};
use holdfast_config::ProfileSettings;
use holdfast_login::login::{IsProven, Login, LoginError, PasswordCheck};
use holdfast_login::{AuthenticatedBy, PasswordProof, TokenId, unix_now};
use holdfast_node::bootstrap::Identity;
use holdfast_node::raft::worker::Worker;
use holdfast_node::security::Security;
use holdfast_proto::etcdserverpb as pb;
use holdfast_state::{Command, Refusal, Tenant};
use std::sync::Arc;
use tonic::{Code, Status};
use zeroize::Zeroizing;

fn login_refused(error: LoginError) -> Status {
    let code = match error {
        LoginError::TooLong => Code::InvalidArgument,
        LoginError::Blocked(_) => Code::ResourceExhausted,
        LoginError::Busy | LoginError::Stopping => Code::Unavailable,
        LoginError::Failed => Code::Internal,
    };
    Status::new(code, error.to_string())
}

/// Hashes and verifies the passwords of a tenant's users.
pub(crate) struct Passwords<'a> {
    connection: &'a Connection,
    tenant: &'a Arc<Tenant>,
    worker: &'a Arc<Worker>,
    security: &'a Security,
    identity: &'a Identity,
    settings: &'a ProfileSettings,
}

impl<'a> Passwords<'a> {
    pub(crate) fn new(connection: &'a Connection) -> Self {
        Passwords {
            connection,
            tenant: &connection.tenant,
            worker: &connection.worker,
            security: &connection.node().security,
            identity: &connection.node().identity,
            settings: connection.node().settings(),
        }
    }

    /// Hashes a new password, or validates a hash from the request.
    pub(crate) async fn hash_password(
        &self,
        call: &Call<'_>,
        password: String,
        hashed: String,
    ) -> Result<PasswordHash, Status> {
        if password.is_empty() && !hashed.is_empty() {
            return PasswordHash::parse(&hashed)
                .map_err(|error| Status::invalid_argument(format!("etcdserver: {error}")));
        }
        let min_length = self.settings.min_password_length;
        if password.len() < min_length {
            return Err(Status::invalid_argument(format!(
                "etcdserver: the password is shorter than {min_length} bytes"
            )));
        }
        let caller = call.identity()?.name.as_deref().unwrap_or_default();
        self.security
            .logins
            .hash(
                self.tenant.id,
                caller,
                self.connection.client_address,
                password.into_bytes(),
            )
            .await
            .map_err(login_refused)
    }

    /// Finds out whether a login on any member has shown that `user` has this password.
    fn is_proven(&self, user: Option<&User>, password: &[u8]) -> IsProven {
        let (Some(uses), Some(user)) = (self.security.tokens.uses.clone(), user) else {
            return Box::new(|| false);
        };
        let holder = (self.tenant.id, user.id.0);
        let stored = user.password.as_ref();
        let proof = stored.map(|stored| PasswordProof::new(stored, password));
        Box::new(move || proof.is_some_and(|proof| uses.has_proof(holder, proof)))
    }

    /// Issues a token to `user`, whose `password` was just verified.
    async fn issue_token(
        &self,
        user: &User,
        epochs: TokenEpochs,
        password: &[u8],
    ) -> Result<String, Status> {
        let tokens = &self.security.tokens;
        let claims = Claims {
            user: user.name.to_string(),
            user_id: user.id.0,
            tenant: self.tenant.token_name(),
            epoch: epochs.epoch,
            credential: epochs.credential,
            password: user.password.as_ref().map(PasswordHash::mark),
            member: Some(self.identity.member),
            issued_at: unix_now(),
            expires_at: unix_now() + tokens.ttl().as_secs(),
        };
        let token = tokens.mint(&claims).map_err(|error| {
            tracing::error!(%error, "cannot sign a token");
            Status::internal("etcdserver: cannot sign a token")
        })?;
        // Without a signing key, logins are impossible here.
        let token = token.ok_or_else(|| refuse(Refusal::Auth(AuthError::LoginFailed)))?;
        if let Some(stored) = &user.password {
            let id = TokenId::new(self.tenant.id, user.id.0, &token);
            let proof = PasswordProof::new(stored, password);
            let node = self.connection.node();
            node.share_login(id, claims.expires_at, proof).await;
        }
        Ok(token)
    }

    /// Verifies a name and a password and returns a token.
    pub(crate) async fn login(
        &self,
        call: &Call<'_>,
        wire: pb::AuthenticateRequest,
    ) -> Result<String, Status> {
        let password = Zeroizing::new(wire.password.into_bytes());
        let find_user = || {
            let auth = self.tenant.auth();
            if !auth.is_enabled() {
                return Err(refuse(Refusal::Auth(AuthError::NotEnabled)));
            }
            let user = auth.user(&wire.name).cloned();
            Ok(user.map(|user| (auth.epochs(&user), user)))
        };
        let user: Option<Arc<User>> = find_user()?.map(|(_, user)| user);
        let login = Login {
            tenant: self.tenant.id,
            user: &wire.name,
            source: self.connection.client_address,
            has_token: call.identity().is_ok_and(|caller| {
                caller.authenticated_by == AuthenticatedBy::Token
                    && caller.name.as_deref() == Some(&wire.name)
            }),
            password: password.clone(),
            stored: user.as_ref().and_then(|user| user.password.clone()),
            is_proven: self.is_proven(user.as_deref(), &password),
        };
        let checked = self.security.logins.check(login).await;
        let checked = checked.map_err(login_refused)?;
        let (PasswordCheck::Right { upgrade }, Some(user)) = (checked, user) else {
            return Err(refuse(Refusal::Auth(AuthError::LoginFailed)));
        };
        // Upgrade an outdated password hash, unless a concurrent login has changed it: that login's
        // token refers to the new one.
        let has_same_hash = |current: &User| current.password == user.password;
        if let Some(password) = upgrade
            && find_user()?.is_some_and(|(_, current)| has_same_hash(&current))
        {
            let change = AuthChange::UpgradePassword {
                user: user.id,
                credential: user.credential,
                password,
            };
            self.worker
                .propose_internal(self.tenant, &Command::Auth(change))
                .await
                .map_err(|error| self.connection.propose_error_status(error))?;
        }
        // The user may have changed while the password was verified, so check again.
        match find_user()? {
            Some((epochs, current))
                if current.id == user.id && current.credential == user.credential =>
            {
                self.connection.move_to_user(&current);
                self.issue_token(&current, epochs, &password).await
            }
            _ => Err(refuse(Refusal::Auth(AuthError::LoginFailed))),
        }
    }
}
