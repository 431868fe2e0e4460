//! Authentication: the token is given, read from a file, or requested with a password.

use std::{
    cell::RefCell,
    fmt,
    fs::File,
    io::{self, Read},
};

use holdfast_proto::WithoutDetails;
use holdfast_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use tonic::{
    Code, Status,
    metadata::{Ascii, MetadataValue},
    transport::Channel,
};

use crate::{Exit, Failure, cli::Credentials, failure::misconfigured, terminal};

/// Servers refuse headers that are far smaller.
const MAX_TOKEN_FILE_BYTES: u64 = 1 << 20;

/// Server errors for an invalid token, and for a missing token when authentication is enabled.
const STALE: [&str; 3] = [
    "etcdserver: invalid auth token",
    "etcdserver: revision of auth store is old",
    // Authentication was enabled after this client had asked for a token.
    "etcdserver: user name is empty",
];

/// Whether the request may succeed with a new token.
pub(crate) fn is_stale(status: &Status) -> bool {
    STALE.contains(&status.message())
}

/// The same for the cancel reason of a watch.
pub(crate) fn is_stale_reason(reason: &str) -> bool {
    STALE.iter().any(|text| reason.ends_with(text))
}

/// A token as sent in the request metadata. It is never printed.
#[derive(Clone, PartialEq)]
pub(crate) struct Token(MetadataValue<Ascii>);

impl Token {
    /// None if the text is not a valid header value.
    fn parse(text: &str) -> Option<Token> {
        let mut value = MetadataValue::try_from(text).ok()?;
        // This also keeps the token out of the HPACK table.
        value.set_sensitive(true);
        Some(Token(value))
    }

    fn read(path: &str) -> Result<Token, String> {
        let text = File::open(path)
            .and_then(|file| io::read_to_string(file.take(MAX_TOKEN_FILE_BYTES)))
            .map_err(|error| format!("cannot read --token-file {path}: {error}"))?;
        let line = Some(text.trim()).filter(|line| !line.is_empty());
        line.and_then(Token::parse)
            .ok_or_else(|| format!("--token-file {path} must contain a token on one line"))
    }

    pub(crate) fn value(&self) -> MetadataValue<Ascii> {
        self.0.clone()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// Obtains the token of one user. The token is requested once and used for all connections.
pub(crate) struct Login<'a> {
    credentials: Option<&'a Credentials>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    token: Option<Token>,
    /// The password typed at the prompt, if it was not on the command line.
    typed: Option<String>,
}

impl<'a> Login<'a> {
    /// # Errors
    ///
    /// The given token cannot be read, or is not a valid header value.
    pub(crate) fn new(credentials: Option<&'a Credentials>) -> Result<Login<'a>, Failure> {
        let token = match credentials {
            Some(Credentials::Token(token)) => Some(Token::parse(token).ok_or_else(|| {
                Failure::new(
                    Exit::BadArguments,
                    "the token has characters that are not allowed in a header",
                )
            })?),
            Some(Credentials::TokenFile(path)) => {
                Some(Token::read(path).map_err(|text| Failure::new(Exit::BadArguments, text))?)
            }
            _ => None,
        };
        Ok(Login {
            credentials,
            state: RefCell::new(State { token, typed: None }),
        })
    }

    /// Prompts for the password, if it is needed and not known yet.
    pub(crate) fn ask(&self) -> Result<(), Failure> {
        let Some(Credentials::Password { password: None, .. }) = self.credentials else {
            return Ok(());
        };
        if self.state.borrow().typed.is_some() {
            return Ok(());
        }
        let typed = terminal::ask("Password: ")?
            .ok_or_else(|| Failure::new(Exit::BadArguments, "no password given for --user"))?;
        self.state.borrow_mut().typed = Some(typed);
        Ok(())
    }

    /// Whether an expired token can be replaced.
    pub(crate) fn can_renew(&self) -> bool {
        matches!(
            self.credentials,
            Some(Credentials::Password { .. } | Credentials::TokenFile(_))
        )
    }

    /// The current token, or a new one if there is none yet. `None` without credentials, or if the
    /// server has authentication disabled.
    pub(crate) async fn token(&self, channel: &Channel) -> Result<Option<Token>, Status> {
        match self.known() {
            Some(token) => Ok(Some(token)),
            None => self.authenticate(channel).await,
        }
    }

    /// The current token, without asking a server.
    pub(crate) fn known(&self) -> Option<Token> {
        self.state.borrow().token.clone()
    }

    /// Drops the token `refused`. Another request may already have replaced it.
    pub(crate) fn forget(&self, refused: Option<&Token>) {
        let mut state = self.state.borrow_mut();
        if state.token.as_ref() == refused {
            state.token = None;
        }
    }

    async fn authenticate(&self, channel: &Channel) -> Result<Option<Token>, Status> {
        if let Some(Credentials::TokenFile(path)) = self.credentials {
            let token =
                Token::read(path).map_err(|text| misconfigured(Code::Unauthenticated, text))?;
            self.state.borrow_mut().token = Some(token.clone());
            return Ok(Some(token));
        }
        let Some(Credentials::Password { name, password }) = self.credentials else {
            return Ok(None);
        };
        let typed = self.state.borrow().typed.clone();
        let request = AuthenticateRequest {
            name: name.clone(),
            password: password.clone().or(typed).unwrap_or_default(),
        };
        let mut auth = AuthClient::new(WithoutDetails(channel.clone()));
        let answer = auth.authenticate(request).await;
        let token = match answer {
            Ok(response) => response.into_inner().token,
            // Authentication is disabled. Continue without a token, as etcd's client does, because
            // scripts may always pass --user.
            Err(status)
                if status.code() == Code::FailedPrecondition
                    && status.message() == "etcdserver: authentication is not enabled" =>
            {
                return Ok(None);
            }
            Err(status) => return Err(status),
        };
        let token = Token::parse(&token).ok_or_else(|| {
            Status::internal("the server's token has characters that are not allowed in a header")
        })?;
        self.state.borrow_mut().token = Some(token.clone());
        Ok(Some(token))
    }
}
