//! Authentication: the token is given, read from a file, or requested with a password.

use std::fmt;

use holdfast_proto::WithoutDetails;
use holdfast_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use parking_lot::Mutex;
use tonic::{Code, Status, metadata::AsciiMetadataValue, transport::Channel};

use crate::error::{BoxError, Error};
use crate::error_kind::ErrorKind;

/// Servers refuse headers that are far smaller.
const MAX_TOKEN_FILE_BYTES: u64 = 1 << 20;
const INVALID_HEADER: &str = "token has characters that are not allowed in a header";

pub(crate) type PasswordPrompt = fn() -> Result<String, BoxError>;

/// How to log in. A client whose certificate names its user needs no credentials.
#[derive(Clone)]
pub enum Credentials {
    /// A token, which cannot be renewed.
    Token(String),
    /// The path of a file with a token. The file is read again when the token is rejected.
    TokenFile(String),
    /// A user name and a password, which are exchanged for a token.
    Password {
        /// The user's name.
        name: String,
        /// With `None`, the client calls [`crate::Options::ask_password`].
        password: Option<String>,
    },
}

impl Credentials {
    /// Parses etcdctl's `--user NAME[:PASSWORD]` and `--password`. `None` if `user` is empty.
    pub fn of_user(user: &str, password: &str) -> Option<Credentials> {
        let (name, password) = match user.split_once(':') {
            // With a separate password, the user name can contain colons.
            _ if !password.is_empty() => (user, Some(password)),
            Some((name, password)) => (name, Some(password)),
            None => (user, None),
        };
        (!user.is_empty()).then(|| Credentials::Password {
            name: name.to_owned(),
            password: password.map(str::to_owned),
        })
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Credentials::Token(_) => f.write_str("Token(..)"),
            Credentials::TokenFile(path) => write!(f, "TokenFile({path:?})"),
            Credentials::Password { name, .. } => write!(f, "Password({name:?}, ..)"),
        }
    }
}

/// A token as it is sent in a header. It is marked as sensitive, so `Debug` does not show it.
pub type Token = AsciiMetadataValue;

fn parse_token(text: &str) -> Option<Token> {
    let mut token = Token::try_from(text).ok()?;
    // This also keeps the token out of the HPACK table.
    token.set_sensitive(true);
    Some(token)
}

fn read_token(path: &str) -> Result<Token, String> {
    let text = holdfast_runtime::input::read_text(path.as_ref(), MAX_TOKEN_FILE_BYTES)
        .map_err(|error| format!("cannot read --token-file {path}: {error}"))?;
    let line = Some(text.trim()).filter(|line| !line.is_empty());
    line.and_then(parse_token)
        .ok_or_else(|| format!("--token-file {path} must contain a token on one line"))
}

/// The credentials of one user, and the token that all connections share.
pub(crate) struct Login {
    credentials: Mutex<Option<Credentials>>,
    token: Mutex<Option<Token>>,
    /// Locked during a renewal, so that concurrent requests cause one login. Holds the error once
    /// the password is rejected, because further attempts would lock the user out.
    renewal: tokio::sync::Mutex<Option<Status>>,
}

impl Login {
    pub(crate) fn new(credentials: Option<Credentials>) -> Result<Login, Error> {
        let token = match &credentials {
            Some(Credentials::Token(text)) => {
                Some(parse_token(text).ok_or_else(|| format!("the {INVALID_HEADER}")))
            }
            Some(Credentials::TokenFile(path)) => Some(read_token(path)),
            _ => None,
        };
        Ok(Login {
            credentials: Mutex::new(credentials),
            token: Mutex::new(token.transpose().map_err(Error::settings)?),
            renewal: tokio::sync::Mutex::default(),
        })
    }

    /// Asks for the password, if it is needed and not known yet.
    pub(crate) fn ask_password(&self, prompt: Option<PasswordPrompt>) -> Result<(), Error> {
        if let Some(Credentials::Password { password, .. }) = &mut *self.credentials.lock()
            && password.is_none()
        {
            let prompt = prompt.ok_or_else(|| Error::settings("the user's password is missing"))?;
            *password = Some(prompt().map_err(Error::Settings)?);
        }
        Ok(())
    }

    pub(crate) fn can_renew(&self) -> bool {
        !matches!(*self.credentials.lock(), None | Some(Credentials::Token(_)))
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token.lock().clone()
    }

    /// Replaces the token `rejected`, unless another request has done so. The old token stays until
    /// then: a request without a token would run as the user of the client certificate.
    pub(crate) async fn renew(
        &self,
        rejected: Option<&Token>,
        channel: &Channel,
    ) -> Result<(), Status> {
        let mut password_error = self.renewal.lock().await;
        if let Some(status) = &*password_error {
            return Err(status.clone());
        }
        if self.token().as_ref() != rejected {
            return Ok(());
        }
        self.log_in(channel).await.inspect_err(|status| {
            if status.code() == Code::InvalidArgument {
                *password_error = Some(status.clone());
            }
        })
    }

    /// Gets a new token, if the credentials can provide one.
    pub(crate) async fn log_in(&self, channel: &Channel) -> Result<(), Status> {
        let credentials = self.credentials.lock().clone();
        let token = match credentials {
            None | Some(Credentials::Token(_)) => return Ok(()),
            Some(Credentials::TokenFile(path)) => {
                let unreadable =
                    |text| ErrorKind::Misconfigured.status(Code::Unauthenticated, text);
                Some(read_token(&path).map_err(unreadable)?)
            }
            Some(Credentials::Password { name, password }) => {
                let password = password.unwrap_or_default();
                authenticate(channel, AuthenticateRequest { name, password }).await?
            }
        };
        *self.token.lock() = token;
        Ok(())
    }
}

async fn authenticate(
    channel: &Channel,
    request: AuthenticateRequest,
) -> Result<Option<Token>, Status> {
    let mut auth = AuthClient::new(WithoutDetails(channel.clone()));
    match auth.authenticate(request).await {
        // Continue without a token, as etcd's client does, because scripts may always name a user.
        Err(status) if ErrorKind::of(&status) == ErrorKind::AuthDisabled => Ok(None),
        response => parse_token(&response?.get_ref().token)
            .map(Some)
            .ok_or_else(|| Status::internal(format!("the server's {INVALID_HEADER}"))),
    }
}
