//! The keys for tokens: this member's signing key, the cluster's public keys, and those of the
//! tenants' issuers.
//!
//! The private key stays in a file that only this member can read; the log has only the public key.
//! Access to a snapshot, a copy of the store or another member's disk therefore does not permit
//! issuing tokens.

use crate::key_in_use::{KeyInUse, KeysInUse};
use crate::oidc::OidcKeys;
use crate::seed_file::{SeedFile, SeedFileError, SeedKind};
use crate::token_uses::{ExtendedBy, TokenLife, TokenUses};
use holdfast_auth::token::{
    CLOCK_LEEWAY_SECONDS, Claims, FlagError, KeyError, PublicKey, Signer, TokenError, TokenOptions,
    Verifier, parse_auth_token_flag,
};
use holdfast_config::{Config, Profile, parse_duration};
use holdfast_peer::MemberClocks;
use holdfast_state::{Membership, Tenant, Tenants, TokenKeyRecord};
use holdfast_storage::keyring::Keyring;
use parking_lot::{Mutex, RwLock};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Maximum size of a PEM file.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why tokens cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TokensError {
    /// `--auth-token` is invalid.
    #[error("--auth-token: {0}")]
    Flag(#[from] FlagError),
    /// A key file cannot be read.
    #[error("{}: {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file contains no usable key.
    #[error("{}: {source}", path.display())]
    Key {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: KeyError,
    },
    /// The client for the tenants' issuers cannot be built.
    #[error("cannot load --oidc-ca-file or the system's CAs: {0}")]
    Oidc(#[source] io::Error),
    /// This member's key file is unusable.
    #[error(transparent)]
    OwnKey(#[from] SeedFileError),
    /// One of several keys is unusable.
    #[error("invalid token keys: {0}")]
    Keys(#[from] KeyError),
}

/// The key that signs tokens.
enum SigningKey {
    /// This member's own key, which can be rotated.
    Own(RwLock<Arc<Signer>>),
    /// The key from `--auth-token`, the same on all members. `None` if this member cannot sign.
    Configured(Option<Box<Signer>>),
}

/// Where this member's tokens are valid.
#[derive(Clone, Copy, Debug)]
pub struct TokenScope {
    /// ID of the cluster. All its members accept the tokens.
    pub cluster: u64,
    /// ID of this member, which signs the tokens.
    pub member: u64,
    /// Decides which uses extend a token's lifetime.
    pub profile: Profile,
}

/// All keys for tokens: this member's, the cluster's and those of the tenants' issuers.
pub struct Tokens {
    /// The keys of the tenants' own issuers.
    pub oidc: Arc<OidcKeys>,
    signing: SigningKey,
    /// The operator's public key, if there is one.
    configured: Option<PublicKey>,
    /// The `iss` claim of this cluster's tokens.
    issuer: String,
    /// The `aud` claim of this cluster's tokens.
    audience: String,
    ttl: Duration,
    member: u64,
    key_file: SeedFile,
    tenants: Arc<Tenants>,
    clocks: MemberClocks,
    current: RwLock<CurrentVerifier>,
    keys_in_use: KeysInUse,
    /// `None` if nothing extends a token's lifetime.
    pub uses: Option<Arc<TokenUses>>,
    /// The next signing key, used as soon as its record is in the log.
    next: Mutex<Option<Signer>>,
    /// Held during a rotation, so that only one runs at a time.
    rotation: tokio::sync::Mutex<()>,
}

/// The verifier and its inputs.
struct CurrentVerifier {
    verifier: Arc<Verifier>,
    keys: ReplicatedKeys,
}

/// The public keys in the log, and the members that can own them.
#[derive(Clone, Default)]
struct ReplicatedKeys {
    keys: Arc<Vec<TokenKeyRecord>>,
    members: Arc<Membership>,
}

impl ReplicatedKeys {
    fn of(tenants: &Tenants) -> ReplicatedKeys {
        ReplicatedKeys {
            keys: tenants.token_keys(),
            members: tenants.members(),
        }
    }

    fn are_same(&self, other: &ReplicatedKeys) -> bool {
        Arc::ptr_eq(&self.keys, &other.keys) && Arc::ptr_eq(&self.members, &other.members)
    }

    /// Returns the public key if its tokens are accepted. A faulty or malicious leader could add a
    /// record for a member that does not exist, or with another key's ID.
    fn accepted(&self, key: &TokenKeyRecord) -> Option<PublicKey> {
        let public = PublicKey::ed25519(key.public_key).ok()?;
        let belongs_to_member = self.members.is_empty() || self.members.get(key.member).is_some();
        (belongs_to_member && public.kid() == key.kid).then_some(public)
    }
}

/// A valid token.
pub(crate) struct ValidToken {
    pub(crate) claims: Claims,
    /// The key that signed it.
    pub(crate) key: Arc<KeyInUse>,
    /// Present if uses extend the token's lifetime.
    pub(crate) life: Option<Arc<TokenLife>>,
}

/// The accepted keys at one moment.
pub(crate) struct KeysSnapshot {
    records: ReplicatedKeys,
    /// A counter of detected clock steps. If it changes, token times must be checked again.
    clocks: u64,
    /// When the next key retires, in seconds since 1970.
    next_retirement: Option<u64>,
}

impl Tokens {
    /// Loads or creates the keys that the configuration requires.
    ///
    /// # Errors
    /// [`TokensError`] for an invalid option, or an unusable file or key.
    pub fn open(
        config: &Config,
        scope: TokenScope,
        tenants: Arc<Tenants>,
        clocks: MemberClocks,
        keyring: Option<Arc<Keyring>>,
    ) -> Result<Tokens, TokensError> {
        let options = parse_auth_token_flag(&config.auth_token, |text| parse_duration(text).ok())?;
        let key_file = SeedFile::new(&config.data_dir, SeedKind::Token, keyring);
        let (signing, configured, ttl) = match options {
            TokenOptions::None => (SigningKey::Configured(None), None, config.auth_token_ttl),
            TokenOptions::Simple => {
                let seed = key_file.load_or_create()?;
                let signer = Signer::generate(*seed)?;
                let own = SigningKey::Own(RwLock::new(Arc::new(signer)));
                (own, None, config.auth_token_ttl)
            }
            TokenOptions::Jwt {
                sign_method,
                pub_key,
                priv_key,
                ttl,
            } => {
                let to_error = |path: &Path| {
                    let path = path.to_owned();
                    move |source| TokensError::Key { path, source }
                };
                let signer = match &priv_key {
                    Some(path) => Some(Box::new(
                        Signer::from_pem(sign_method, &read(path)?).map_err(to_error(path))?,
                    )),
                    None => None,
                };
                let public = match &pub_key {
                    Some(path) => {
                        let file = read(path)?;
                        // The file has either a certificate or a bare public key.
                        let public = match holdfast_certs::certified_key(&file) {
                            Some(key) => PublicKey::from_der(sign_method, &key),
                            None => PublicKey::from_pem(sign_method, &file),
                        };
                        let public = public.map_err(to_error(path))?;
                        // The public key must belong to the private key.
                        if let Some(signer) = &signer
                            && signer.kid() != public.kid()
                        {
                            return Err(to_error(path)(KeyError::Invalid(sign_method)));
                        }
                        Some(public)
                    }
                    None => None,
                };
                (SigningKey::Configured(signer), public, ttl)
            }
        };
        let cluster = scope.cluster;
        let extended_by = match (scope.profile, &signing) {
            (Profile::Strict, _) => Some(ExtendedBy::Streams),
            (Profile::Etcd, SigningKey::Own(_)) => Some(ExtendedBy::Requests),
            // etcd does not extend a JWT.
            (Profile::Etcd, SigningKey::Configured(_)) => None,
        };
        let tokens = Tokens {
            oidc: OidcKeys::start(&config.oidc, &tenants).map_err(TokensError::Oidc)?,
            signing,
            configured,
            issuer: format!("holdfast/{cluster:x}"),
            audience: format!("holdfast:{cluster:x}"),
            ttl,
            member: scope.member,
            key_file,
            current: RwLock::new(CurrentVerifier {
                verifier: Arc::new(Verifier::new("", "")),
                keys: ReplicatedKeys::default(),
            }),
            keys_in_use: KeysInUse::default(),
            uses: extended_by.map(|rule| TokenUses::new(rule, ttl)),
            tenants,
            clocks,
            next: Mutex::default(),
            rotation: tokio::sync::Mutex::new(()),
        };
        tokens.rebuild(
            &mut tokens.current.write(),
            ReplicatedKeys::of(&tokens.tenants),
        )?;
        Ok(tokens)
    }

    /// Lifetime of a token.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Issues a token with these claims; returns `None` if this member has no signing key.
    ///
    /// # Errors
    /// Signing failed, or the next key could not replace the current one.
    pub fn mint(&self, claims: &Claims) -> Result<Option<String>, TokensError> {
        self.activate_next_key()?;
        let mint = |signer: &Signer| {
            let token = signer.mint(claims, &self.issuer, &self.audience)?;
            Ok(Some(token))
        };
        match &self.signing {
            SigningKey::Own(signer) => {
                let signer = signer.read().clone();
                mint(&signer)
            }
            SigningKey::Configured(Some(signer)) => mint(signer),
            SigningKey::Configured(None) => Ok(None),
        }
    }

    /// Converts a local time to the time of a member's clock.
    fn to_member_time(&self, member: Option<u64>, now: u64) -> u64 {
        let ahead = member.map_or(0, |member| self.clocks.ahead_seconds(member));
        now.saturating_add_signed(ahead)
    }

    /// Converts the time of a member's clock to local time.
    fn to_local_time(&self, member: Option<u64>, time: u64) -> u64 {
        let ahead = member.map_or(0, |member| self.clocks.ahead_seconds(member));
        time.saturating_add_signed(ahead.saturating_neg())
    }

    /// Verifies a token for a request to `tenant`, with regard to clock skew between members. `now`
    /// and the times in the result are local, in seconds since 1970.
    ///
    /// # Errors
    /// [`TokenError`]
    pub(crate) fn verify(
        &self,
        tenant: &Tenant,
        token: &str,
        now: u64,
    ) -> Result<ValidToken, TokenError> {
        let verifier = self.verifier();
        let mut claims = verifier.verify_by(token, &|member| self.to_member_time(member, now))?;
        for time in [&mut claims.issued_at, &mut claims.expires_at] {
            *time = self.to_local_time(claims.member, *time);
        }
        if claims.tenant != tenant.token_name() {
            return Err(TokenError::Tenant);
        }
        let uses = self.uses.as_ref();
        let life = uses.map(|uses| Arc::new(uses.life_of(tenant.id, token, &claims)));
        if life.as_ref().is_some_and(|life| !life.admit_request(now)) {
            return Err(TokenError::Expired);
        }
        let key = verifier.key_id_of(token).ok_or(TokenError::UnknownKey)?;
        Ok(ValidToken {
            claims,
            key: self.keys_in_use.get_or_create(key),
            life,
        })
    }

    /// Whether a token names a key that is no longer accepted: that of a removed member, or a
    /// retired one. Verifies nothing else.
    pub(crate) fn names_former_key(&self, token: &str, now: u64) -> bool {
        let verifier = self.verifier();
        let Some(key) = verifier.key_id_of(token) else {
            return false;
        };
        let records = ReplicatedKeys::of(&self.tenants);
        // The keys of a removed member are deleted with it.
        let is_removed = |member| records.members.is_removed(member);
        if verifier.member_of(token).is_some_and(is_removed) {
            return true;
        }
        records.keys.iter().any(|known| known.kid == key)
            && !verifier.accepts(&key, &|member| self.to_member_time(member, now))
    }

    /// Withdraws keys that were removed, or retired by `now` (seconds since 1970). Their callers
    /// lose their authentication.
    pub fn withdraw_keys(&self, now: u64) {
        let verifier = self.verifier();
        let clock = |member| self.to_member_time(member, now);
        self.keys_in_use
            .withdraw(|key| verifier.accepts(key, &clock));
        if let Some(uses) = &self.uses {
            uses.remove_expired(now);
        }
    }

    /// Returns a verifier with the current keys.
    fn verifier(&self) -> Arc<Verifier> {
        let keys = ReplicatedKeys::of(&self.tenants);
        let known = {
            let current = self.current.read();
            current
                .keys
                .are_same(&keys)
                .then(|| current.verifier.clone())
        };
        match known {
            Some(verifier) => verifier,
            None => {
                let mut current = self.current.write();
                if let Err(error) = self.rebuild(&mut current, keys) {
                    tracing::error!(%error, "cannot load new token keys");
                }
                current.verifier.clone()
            }
        }
    }

    /// Returns the keys at `now`, in seconds since 1970. While they are current, tokens verified
    /// with them need no further verification.
    pub(crate) fn keys(&self, now: u64) -> KeysSnapshot {
        let records = ReplicatedKeys::of(&self.tenants);
        let next_retirement = records
            .keys
            .iter()
            .filter_map(|key| Some(self.to_local_time(Some(key.member), key.retires_at?)))
            .filter(|at| *at > now)
            .min();
        KeysSnapshot {
            next_retirement,
            records,
            clocks: self.clocks.step_count(),
        }
    }

    /// Whether the keys are unchanged and none has retired.
    pub(crate) fn are_current(&self, keys: &KeysSnapshot, now: u64) -> bool {
        keys.clocks == self.clocks.step_count()
            && keys.next_retirement.is_none_or(|at| now < at)
            && keys.records.are_same(&ReplicatedKeys::of(&self.tenants))
    }

    /// Replaces the verifier in `current` with one for `keys`.
    fn rebuild(
        &self,
        current: &mut CurrentVerifier,
        keys: ReplicatedKeys,
    ) -> Result<(), TokensError> {
        let mut verifier = Verifier::new(&self.issuer, &self.audience);
        // If uses extend a token, `TokenUses` decides when it expires, and not its `exp` claim.
        if let Some(uses) = &self.uses {
            verifier = verifier.with_expiry_grace(uses.rule().life_seconds_max());
        }
        match (&self.signing, &self.configured) {
            (SigningKey::Own(_), _) => {
                for key in keys.keys.iter() {
                    let accepted = keys.accepted(key);
                    let is_new = current.keys.keys.iter().all(|known| known.kid != key.kid);
                    if is_new {
                        let member = format_args!("{:x}", key.member);
                        let is_accepted = accepted.is_some();
                        tracing::info!(kid = key.kid, %member, is_accepted, "found a new token key");
                    }
                    if let Some(public) = accepted {
                        verifier = verifier.with_key_of(key.member, &public, key.retires_at)?;
                    }
                }
            }
            (SigningKey::Configured(_), Some(public)) => {
                verifier = verifier.with_key(public, None)?;
            }
            (SigningKey::Configured(Some(signer)), None) => {
                verifier = verifier.with_signer(signer)?;
            }
            (SigningKey::Configured(None), None) => {}
        }
        current.verifier = Arc::new(verifier);
        current.keys = keys;
        Ok(())
    }

    /// Loads `--oidc-ca-file` again.
    ///
    /// # Errors
    /// [`TokensError`]; the old CAs then stay in use.
    pub fn reload(&self) -> Result<(), TokensError> {
        self.oidc.reload().map_err(TokensError::Oidc)
    }

    /// Returns the record of this member's key if it is not in the log yet. Replaces a retired key
    /// first.
    ///
    /// # Errors
    /// A new key cannot be stored.
    pub fn unpublished(&self, now: u64) -> Result<Option<TokenKeyRecord>, TokensError> {
        let SigningKey::Own(own) = &self.signing else {
            return Ok(None);
        };
        let keys = self.tenants.token_keys();
        let mut signer = own.read().clone();
        match keys.iter().find(|key| key.kid == signer.kid()) {
            Some(key) if key.retires_at.is_none() => return Ok(None),
            // A rotation was interrupted: the retired key must not sign again.
            Some(_) => {
                let seed = self.key_file.create()?;
                signer = Arc::new(Signer::generate(*seed)?);
                *own.write() = signer.clone();
            }
            None => {}
        }
        Ok(self.record(&signer, now))
    }

    /// Whether this member's last rotation lies in the future, and a key that the rotation replaced
    /// is still accepted. This means that the clock was set back, which delays the retirement of
    /// the old key by the same amount.
    pub fn was_rotated_after(&self, now: u64) -> bool {
        let keys = self.tenants.token_keys();
        let own = || keys.iter().filter(|key| key.member == self.member);
        let latest = now.saturating_add(CLOCK_LEEWAY_SECONDS);
        matches!(self.signing, SigningKey::Own(_))
            && own().any(|key| key.retires_at.is_none() && key.made_at > latest)
            && own().any(|key| key.retires_at.is_some_and(|at| at > now))
    }

    /// Waits for other rotations to end, and locks them out.
    pub async fn lock_rotation(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.rotation.lock().await
    }

    /// Creates the next key and stores it in a separate file. The caller must add the returned
    /// record to the log; the key is used from then on. Returns `None` if the operator's key signs.
    ///
    /// # Errors
    /// The key cannot be stored.
    pub fn prepare_next_key(&self, now: u64) -> Result<Option<TokenKeyRecord>, TokensError> {
        if !matches!(self.signing, SigningKey::Own(_)) {
            return Ok(None);
        }
        let mut next = self.next.lock();
        let seed = self.key_file.prepare_next_key()?;
        let signer = Signer::generate(*seed)?;
        let record = self.record(&signer, now);
        *next = Some(signer);
        Ok(record)
    }

    /// Switches to the next key if its record is in the log, which also schedules the retirement of
    /// the old key. Called before each signature, so it also works if the rotation's caller was
    /// cancelled.
    ///
    /// # Errors
    /// The key file cannot be replaced. After a restart, another key is then created.
    pub fn activate_next_key(&self) -> Result<(), TokensError> {
        let SigningKey::Own(own) = &self.signing else {
            return Ok(());
        };
        let mut next = self.next.lock();
        let keys = self.tenants.token_keys();
        if let Some(signer) = next.take_if(|next| keys.iter().any(|key| key.kid == next.kid())) {
            *own.write() = Arc::new(signer);
            self.key_file.activate_next_key()?;
        }
        Ok(())
    }

    /// The record that publishes the public key of `signer` in the log.
    fn record(&self, signer: &Signer, now: u64) -> Option<TokenKeyRecord> {
        Some(TokenKeyRecord {
            kid: signer.kid().into(),
            public_key: signer.public()?.ed25519_bytes()?,
            member: self.member,
            made_at: now,
            retires_at: None,
        })
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> TokensError {
    move |source| TokensError::File {
        path: path.to_owned(),
        source,
    }
}

fn read(path: &Path) -> Result<Vec<u8>, TokensError> {
    holdfast_runtime::input::read(path, FILE_BYTES_MAX).map_err(file_error(path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_state::Command;

    #[test]
    fn a_key_record_needs_an_existing_member_and_a_matching_key_id() {
        let add = Command::MemberAdd {
            id: 2,
            peer_urls: vec!["http://a:1".to_owned()],
            is_learner: false,
            max_learners: 0,
            wants_vote: false,
        };
        let records = ReplicatedKeys {
            keys: Arc::default(),
            members: Arc::new(Membership::default().after(&add).expect("a change")),
        };
        let signer = Signer::generate([7; 32]).expect("a key");
        let public_key = signer.public().and_then(PublicKey::ed25519_bytes);
        let right = TokenKeyRecord {
            kid: signer.kid().into(),
            public_key: public_key.expect("its bytes"),
            made_at: 1,
            member: 2,
            retires_at: None,
        };
        assert!(records.accepted(&right).is_some());
        let of_unknown_member = TokenKeyRecord {
            member: 3,
            ..right.clone()
        };
        let renamed = TokenKeyRecord {
            kid: "another".to_owned(),
            ..right
        };
        assert!(
            records.accepted(&of_unknown_member).is_none() && records.accepted(&renamed).is_none()
        );
    }
}
