//! Basic authentication. The password is exchanged for a token by the handler of `Authenticate`.

use super::store::Handlers;
use crate::grpc::is_good_for;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use holdfast_proto::{Rpc, etcdserverpb as pb};
use http::HeaderValue;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tonic::Status;

/// The last login of a connection. Clients send their password with every request.
#[derive(Default)]
pub(crate) struct LastLogin(Mutex<Option<Box<Login>>>);

struct Login {
    /// Secret, so that the duration of a comparison says nothing about the password.
    salt: [u8; 32],
    /// Of the salt and the header. The password is not kept.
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
    /// Other credentials end the login, so that guesses cannot avoid the back-off here.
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

/// Makes the calls of `handlers` those of the user whom the header `Authorization` names.
pub(super) async fn authorize(
    handlers: &mut Handlers,
    last: &LastLogin,
    header: &HeaderValue,
) -> Result<(), Status> {
    let credentials = match header.as_bytes().split_at_checked("Basic ".len()) {
        Some((scheme, credentials)) if scheme.eq_ignore_ascii_case(b"Basic ") => credentials,
        _ => {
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
        let who = connection.identify(&handlers.metadata);
        if who.is_ok_and(|who| is_good_for(&who, &login.name)) {
            return Ok(());
        }
        handlers.set_token(None);
    }
    let answer: pb::AuthenticateResponse = handlers.unary(Rpc::Authenticate, login).await?;
    let mut token = HeaderValue::try_from(answer.token).map_err(|_| malformed())?;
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
