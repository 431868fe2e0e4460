//! Parses the value of `--auth-token`, as in etcd: `simple`, or `jwt` with options.

use super::{Algorithm, AlgorithmError};
use std::{path::PathBuf, time::Duration};

/// Default lifetime of a token: five minutes, as in etcd.
pub const DEFAULT_TTL: Duration = Duration::from_secs(5 * 60);

/// Maximum lifetime of a token. It limits how long a stolen token can be used.
pub const MAX_TTL: Duration = Duration::from_secs(30 * 24 * 3600);

/// Maximum length of the value in bytes: two paths and the other options.
const MAX_BYTES: usize = 16 * 1024;

/// The parsed value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenOptions {
    /// Empty value: no tokens.
    None,
    /// Tokens signed with generated keys.
    Simple,
    /// Tokens signed with the operator's keys.
    Jwt {
        /// The signature algorithm.
        sign_method: Algorithm,
        /// File with the public key.
        pub_key: Option<PathBuf>,
        /// File with the private key, or with the secret of an HMAC algorithm. Without it, tokens
        /// are verified but not issued.
        priv_key: Option<PathBuf>,
        /// Lifetime of a token, in whole seconds, at least one.
        ttl: Duration,
    },
}

/// Why the value is invalid. Errors name only known options and never repeat the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FlagError {
    /// Longer than the limit.
    #[error("the value is too long")]
    TooLong,
    /// Neither `simple` nor `jwt`.
    #[error("unknown token type; known are simple and jwt")]
    Type,
    /// `simple` with options.
    #[error("simple takes no options")]
    SimpleOptions,
    /// Not `option=value`, or an unknown option.
    #[error("options of jwt are sign-method=, pub-key=, priv-key= and ttl=, separated by commas")]
    Option,
    /// An option occurs twice.
    #[error("{0} is given twice")]
    Twice(&'static str),
    /// An option without a value.
    #[error("{0} has no value")]
    NoValue(&'static str),
    /// `jwt` without `sign-method`.
    #[error("jwt needs sign-method")]
    NoMethod,
    /// The sign-method is not supported.
    #[error(transparent)]
    Method(#[from] AlgorithmError),
    /// No key is given.
    #[error("jwt needs priv-key to sign tokens, or pub-key to verify only")]
    NoKey,
    /// An HMAC algorithm without its secret.
    #[error("{0} needs priv-key, the file with the secret")]
    NoSecret(Algorithm),
    /// An HMAC algorithm with a public key.
    #[error("{0} has no public key; pub-key cannot be given")]
    NoPublicKey(Algorithm),
    /// Not a duration, or outside the limits.
    #[error("ttl must be a duration of whole seconds such as 5m, between 1s and 720h")]
    Ttl,
}

/// Parses the value. Opens no file.
///
/// `parse_duration` parses a duration in Go's format; the configuration provides that function.
///
/// # Errors
/// [`FlagError`] for any invalid text. Never panics.
pub fn parse_auth_token_flag(
    text: &str,
    parse_duration: impl Fn(&str) -> Option<Duration>,
) -> Result<TokenOptions, FlagError> {
    if text.len() > MAX_BYTES {
        return Err(FlagError::TooLong);
    }
    let (kind, options) = match text.split_once(',') {
        Some((kind, options)) => (kind, Some(options)),
        None => (text, None),
    };
    match (kind, options) {
        ("", None) => Ok(TokenOptions::None),
        ("simple", None) => Ok(TokenOptions::Simple),
        ("simple", Some(_)) => Err(FlagError::SimpleOptions),
        ("jwt", options) => parse_jwt(options.ok_or(FlagError::NoMethod)?, parse_duration),
        _ => Err(FlagError::Type),
    }
}

fn parse_jwt(
    options: &str,
    parse_duration: impl Fn(&str) -> Option<Duration>,
) -> Result<TokenOptions, FlagError> {
    let (mut method, mut pub_key, mut priv_key, mut ttl) = (None, None, None, None);
    for option in options.split(',') {
        let (name, value) = option.split_once('=').ok_or(FlagError::Option)?;
        let (name, slot) = match name {
            "sign-method" => ("sign-method", &mut method),
            "pub-key" => ("pub-key", &mut pub_key),
            "priv-key" => ("priv-key", &mut priv_key),
            "ttl" => ("ttl", &mut ttl),
            _ => return Err(FlagError::Option),
        };
        if value.is_empty() {
            return Err(FlagError::NoValue(name));
        }
        if slot.replace(value).is_some() {
            return Err(FlagError::Twice(name));
        }
    }
    let sign_method = Algorithm::from_name(method.ok_or(FlagError::NoMethod)?)?;
    match (sign_method.is_symmetric(), pub_key, priv_key) {
        (true, Some(_), _) => return Err(FlagError::NoPublicKey(sign_method)),
        (true, None, None) => return Err(FlagError::NoSecret(sign_method)),
        (false, None, None) => return Err(FlagError::NoKey),
        _ => {}
    }
    let ttl = match ttl {
        Some(text) => parse_duration(text).ok_or(FlagError::Ttl)?,
        None => DEFAULT_TTL,
    };
    let whole_seconds = ttl.subsec_nanos() == 0;
    if !whole_seconds || !(Duration::from_secs(1)..=MAX_TTL).contains(&ttl) {
        return Err(FlagError::Ttl);
    }
    Ok(TokenOptions::Jwt {
        sign_method,
        pub_key: pub_key.map(PathBuf::from),
        priv_key: priv_key.map(PathBuf::from),
        ttl,
    })
}
