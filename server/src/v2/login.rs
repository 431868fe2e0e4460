//! Basic authentication. The password is exchanged for a token by the handler of `Authenticate`.

use super::store::GrpcHandlers;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use holdfast_login::unix_now;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use http::HeaderValue;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tonic::Status;

/// A remembered token is used again only if it outlasts the calls of one request.
const TOKEN_REMAINING_SECS_MIN: u64 = 30;

/// Caches the last login of a connection. v2 clients send their password with every request, and
/// hashing it each time would be too slow.
#[derive(Default)]
pub(crate) struct LastLogin(Mutex<Option<Box<Login>>>);

struct Login {
    /// Secret, so that the duration of a comparison says nothing about the password.
    salt: [u8; 32],
    /// The SHA-256 of the salt and the credentials. The password is not kept.
    digest: [u8; 32],
    token: HeaderValue,
}

fn digest(salt: &[u8], credentials: &[u8]) -> [u8; 32] {
    Sha256::new_with_prefix(salt)
        .chain_update(credentials)
        .finalize()
        .into()
}

impl LastLogin {
    /// The cached token, if the credentials match. A mismatch clears the cache, so that passwords
    /// cannot be guessed here without the back-off of logins.
    fn token_for(&self, credentials: &[u8]) -> Option<HeaderValue> {
        let mut last = self.0.lock();
        last.take_if(|last| last.digest != digest(&last.salt, credentials));
        last.as_ref().map(|last| last.token.clone())
    }

    fn remember(&self, credentials: &[u8], token: HeaderValue) {
        let salt: [u8; 32] = rand::random();
        let digest = digest(&salt, credentials);
        *self.0.lock() = Some(Box::new(Login {
            salt,
            digest,
            token,
        }));
    }
}

/// Authenticates the header `Authorization`, and sets the token that `handlers` sends with its
/// calls.
pub(super) async fn authorize(
    handlers: &mut GrpcHandlers,
    last: &LastLogin,
    header: &HeaderValue,
) -> Result<(), Status> {
    let credentials = match header.as_bytes().split_at_checked("Basic ".len()) {
        Some((scheme, credentials)) if scheme.eq_ignore_ascii_case(b"Basic ") => credentials,
        _ => {
            // Anything but a password is passed on as a token.
            handlers.set_token(Some(header.clone()));
            return Ok(());
        }
    };
    let connection = handlers.connection.clone();
    // As in etcd, a password is ignored while authentication is off.
    if !connection.tenant.auth().is_enabled() {
        return Ok(());
    }
    let malformed = || Status::unauthenticated("malformed Basic credentials");
    let login = parse(credentials).ok_or_else(malformed)?;
    if let Some(token) = last.token_for(credentials) {
        handlers.set_token(Some(token));
        let identity = connection.identify(&handlers.metadata);
        if identity.is_ok_and(|identity| {
            identity.expires_at() > Some(unix_now() + TOKEN_REMAINING_SECS_MIN)
        }) {
            return Ok(());
        }
        handlers.set_token(None);
    }
    let response: pb::AuthenticateResponse = handlers.unary(Rpc::Authenticate, login).await?;
    let mut token = HeaderValue::try_from(response.token).map_err(|_| malformed())?;
    token.set_sensitive(true);
    last.remember(credentials, token.clone());
    handlers.set_token(Some(token));
    Ok(())
}

fn parse(credentials: &[u8]) -> Option<pb::AuthenticateRequest> {
    let text = String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some(pb::AuthenticateRequest {
        name: name.to_owned(),
        password: password.to_owned(),
    })
}
