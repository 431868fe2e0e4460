//! Password hashing and verification. Both are slow by design and need much memory, so the caller
//! must limit how many run concurrently.
//!
//! New hashes are Argon2id (RFC 9106). Imported bcrypt hashes can be verified, and should then be
//! replaced ([`needs_upgrade`]).

use crate::{HashScheme, PasswordHash};
use argon2::{Algorithm, Argon2, Block, Params, Version, password_hash::phc};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64::{Engine, prelude::BASE64_STANDARD_NO_PAD};

/// Maximum length of a password in bytes. Argon2 has no limit; this one bounds the memory that a
/// client can occupy.
pub const MAX_PASSWORD_BYTES: usize = 4096;

/// Bytes of a password that bcrypt uses. etcd refuses to hash longer ones.
const BCRYPT_BYTES: usize = 72;

/// Bytes of a bcrypt state: four tables of 256 words, and 18 more words.
const BCRYPT_MEMORY_BYTES: u64 = (4 * 256 + 18) * 4;

/// Bytes of an Argon2id output.
const OUTPUT_BYTES: usize = 32;

/// Cost of new hashes. The minimum is 19 MiB, two passes and one lane, as the OWASP password
/// storage cheat sheet recommends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HashParams {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
}

/// Why a password was not hashed. Contains no part of the password.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashError {
    /// The cost parameters are outside the accepted range.
    #[error("a password hash needs 19 to 64 MiB, 2 to 8 passes and 1 to 4 lanes")]
    Params,
    /// Longer than [`MAX_PASSWORD_BYTES`].
    #[error("the password is longer than {MAX_PASSWORD_BYTES} bytes")]
    TooLong,
    /// Out of memory, or an error of the library.
    #[error("the password could not be hashed")]
    Failed,
}

impl HashParams {
    /// Creates cost parameters other than the default.
    ///
    /// # Errors
    /// [`HashError::Params`] unless the memory is 19,456 to 65,536 KiB, with 2 to 8 passes and 1 to
    /// 4 lanes.
    pub fn new(memory_kib: u32, passes: u32, lanes: u32) -> Result<HashParams, HashError> {
        let min = HashParams::default();
        let is_valid = (min.memory_kib..=64 * 1024).contains(&memory_kib)
            && (min.passes..=8).contains(&passes)
            && (min.lanes..=4).contains(&lanes);
        is_valid
            .then_some(HashParams {
                memory_kib,
                passes,
                lanes,
            })
            .ok_or(HashError::Params)
    }

    /// The hash with these parameters, in the PHC string format.
    fn format(&self, salt: &[u8], output: &[u8]) -> Result<PasswordHash, HashError> {
        let HashParams {
            memory_kib,
            passes,
            lanes,
        } = self;
        let [salt, output] = [salt, output].map(|it| BASE64_STANDARD_NO_PAD.encode(it));
        let text = format!("$argon2id$v=19$m={memory_kib},t={passes},p={lanes}${salt}${output}");
        PasswordHash::parse(&text).map_err(|_| HashError::Failed)
    }
}

impl Default for HashParams {
    fn default() -> HashParams {
        HashParams {
            memory_kib: 19 * 1024,
            passes: 2,
            lanes: 1,
        }
    }
}

/// Hashes and verifies passwords, and keeps its memory between them. Fresh pages would take a
/// third of a hash's time.
#[derive(Default)]
pub struct Hasher {
    blocks: Vec<Block>,
}

impl Hasher {
    /// Hashes a password. `salt` must come from a cryptographic random source and be used only
    /// once.
    ///
    /// # Errors
    /// [`HashError`] if the password is too long or memory is short.
    pub fn hash(
        &mut self,
        password: &[u8],
        salt: [u8; 16],
        params: &HashParams,
    ) -> Result<PasswordHash, HashError> {
        if password.len() > MAX_PASSWORD_BYTES {
            return Err(HashError::TooLong);
        }
        let output = self.derive(password, &salt, params, OUTPUT_BYTES)?;
        params.format(&salt, &output)
    }

    /// Whether `password` matches the hash. Outputs are compared in constant time.
    ///
    /// bcrypt ignores bytes after the 72nd, and is ambiguous for passwords with a zero byte. Such
    /// passwords never match a bcrypt hash. They take the same time as others, so that timing does
    /// not reveal the type of a user's hash.
    pub fn verify(&mut self, password: &[u8], hash: &PasswordHash) -> bool {
        if password.len() > MAX_PASSWORD_BYTES {
            return false;
        }
        match hash.scheme() {
            HashScheme::Argon2id {
                memory_kib,
                passes,
                lanes,
            } => {
                let Ok(phc::PasswordHash {
                    salt: Some(salt),
                    hash: Some(expected),
                    ..
                }) = phc::PasswordHash::new(hash.as_str())
                else {
                    return false;
                };
                let params = HashParams {
                    memory_kib,
                    passes,
                    lanes,
                };
                self.derive(password, &salt, &params, expected.len())
                    .is_ok_and(|it| verify_slices_are_equal(&it, expected.as_bytes()).is_ok())
            }
            HashScheme::Bcrypt { .. } => {
                let is_valid = bcrypt::verify(password, hash.as_str()).unwrap_or(false);
                is_valid && password.len() <= BCRYPT_BYTES && !password.contains(&0)
            }
        }
    }

    fn derive(
        &mut self,
        password: &[u8],
        salt: &[u8],
        params: &HashParams,
        output_bytes: usize,
    ) -> Result<Vec<u8>, HashError> {
        let params = Params::new(
            params.memory_kib,
            params.passes,
            params.lanes,
            Some(output_bytes),
        );
        let params = params.map_err(|_| HashError::Params)?;
        let count = params.block_count();
        if self.blocks.len() < count {
            // Freed first, so that both allocations never exist at once.
            self.blocks = Vec::new();
            self.blocks
                .try_reserve_exact(count)
                .map_err(|_| HashError::Failed)?;
            self.blocks.resize(count, Block::new());
        }
        let mut output = vec![0; output_bytes];
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(password, salt, &mut output, &mut self.blocks[..count])
            .map_err(|_| HashError::Failed)?;
        Ok(output)
    }
}

/// Whether a password should be hashed again after a successful login: for bcrypt, and for Argon2id
/// below the default cost.
pub fn needs_upgrade(hash: &PasswordHash) -> bool {
    let min = HashParams::default();
    match hash.scheme() {
        HashScheme::Argon2id {
            memory_kib, passes, ..
        } => memory_kib < min.memory_kib || passes < min.passes,
        HashScheme::Bcrypt { .. } => true,
    }
}

/// A hash without a known password, which takes as long to verify as a real one with these
/// parameters. It is used for unknown user names, so that timing does not reveal which users exist.
///
/// # Errors
/// [`HashError::Failed`] if the hash cannot be created. No valid parameters are known to cause
/// this.
pub fn decoy(params: &HashParams) -> Result<PasswordHash, HashError> {
    // Salt and output are zero bytes. Finding a password for this output is as hard as for any
    // other.
    params.format(&[0; 16], &[0; OUTPUT_BYTES])
}

/// Bytes of memory that a verification of this hash needs.
pub fn memory_bytes(hash: &PasswordHash) -> u64 {
    match hash.scheme() {
        HashScheme::Argon2id { memory_kib, .. } => u64::from(memory_kib) * 1024,
        HashScheme::Bcrypt { .. } => BCRYPT_MEMORY_BYTES,
    }
}
