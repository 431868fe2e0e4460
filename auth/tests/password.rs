//! Password hashing and verification, including inputs that bcrypt handles ambiguously.

use holdfast_auth::{
    HashScheme, PasswordHash,
    password::{
        HashError, HashParams, Hasher, MAX_PASSWORD_BYTES, decoy, memory_bytes, needs_upgrade,
    },
};

fn hash_argon2id(
    password: &[u8],
    salt: [u8; 16],
    params: &HashParams,
) -> Result<PasswordHash, HashError> {
    Hasher::default().hash(password, salt, params)
}

fn verify(password: &[u8], hash: &PasswordHash) -> bool {
    Hasher::default().verify(password, hash)
}

#[test]
fn a_hasher_gives_the_same_results_with_memory_that_it_has_used() {
    let mut hasher = Hasher::default();
    let small = PasswordHash::parse(REFERENCE).unwrap();
    let large = hash_argon2id(b"other", [1; 16], &HashParams::default()).unwrap();
    for _ in 0..2 {
        assert!(hasher.verify(b"password", &small) && !hasher.verify(b"other", &small));
        assert!(hasher.verify(b"other", &large) && !hasher.verify(b"password", &large));
    }
}

/// A test vector of the reference implementation: `password`, `somesalt`, 256 KiB, two passes.
const REFERENCE: &str =
    "$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4";

/// Test vectors of jBCrypt.
const BCRYPT: &[(&[u8], &str)] = &[
    (
        b"",
        "$2a$06$DCq7YPn5Rq63x1Lad4cll.TV4S6ytwfsfvkgY8jIucDrjc8deX1s.",
    ),
    (
        b"a",
        "$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe",
    ),
];

fn hash(text: &str) -> PasswordHash {
    PasswordHash::parse(text).unwrap()
}

fn bcrypt_of(password: &[u8]) -> PasswordHash {
    let parts = bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap();
    hash(&parts.format_for_version(bcrypt::Version::TwoA))
}

#[test]
fn a_hash_matches_only_its_own_password() {
    let params = HashParams::default();
    let made = hash_argon2id(b"correct horse", [1; 16], &params).unwrap();
    assert_eq!(
        made.scheme(),
        HashScheme::Argon2id {
            memory_kib: 19 * 1024,
            passes: 2,
            lanes: 1
        }
    );
    assert!(verify(b"correct horse", &made));
    for other in [
        b"correct horsf".as_slice(),
        b"",
        b"correct horse\0",
        b"Correct horse",
    ] {
        assert!(!verify(other, &made), "{other:?}");
    }
    let salted = hash_argon2id(b"correct horse", [2; 16], &params).unwrap();
    assert_ne!(made.as_str(), salted.as_str());
}

#[test]
fn test_vectors_of_other_implementations_verify() {
    assert!(verify(b"password", &hash(REFERENCE)));
    assert!(!verify(b"passwore", &hash(REFERENCE)));
    for (password, text) in BCRYPT {
        for form in ["$2a$", "$2b$", "$2y$"] {
            let stored = hash(&text.replace("$2a$", form));
            assert!(verify(password, &stored), "{text}");
            assert!(!verify(b"another", &stored), "{text}");
        }
    }
}

#[test]
fn a_password_over_72_bytes_never_matches_a_bcrypt_hash() {
    let longest = [b'x'; 72];
    let stored = bcrypt_of(&longest);
    assert!(verify(&longest, &stored));
    assert!(!verify(&[b'x'; 73], &stored));
    assert!(!verify(&[b'x'; 200], &stored));
    assert!(!verify(&longest[..71], &stored));
}

#[test]
fn a_password_with_a_zero_byte_never_matches_a_bcrypt_hash() {
    // bcrypt repeats the password and its terminator, so it treats these two as equal.
    assert!(verify(b"a", &bcrypt_of(b"a\0a")));
    assert!(!verify(b"a\0a", &bcrypt_of(b"a")));
    assert!(!verify(b"a\0a", &bcrypt_of(b"a\0a")));
    assert!(!verify(b"a\0", &bcrypt_of(b"a")));
}

#[test]
fn argon2_takes_zero_bytes_and_long_passwords() {
    let cheap = |password: &[u8]| hash_argon2id(password, [3; 16], &HashParams::default());
    let long = vec![b'x'; MAX_PASSWORD_BYTES];
    for password in [b"a\0a".as_slice(), &long] {
        let stored = cheap(password).unwrap();
        assert!(verify(password, &stored));
        assert!(!verify(&password[..password.len() - 1], &stored));
    }
}

#[test]
fn a_password_of_10_mib_is_refused_early() {
    let huge = vec![b'x'; 10 << 20];
    let refused = hash_argon2id(&huge, [3; 16], &HashParams::default());
    assert_eq!(refused.err(), Some(HashError::TooLong));
    assert!(!verify(&huge, &hash(REFERENCE)));
    assert!(!verify(&huge, &bcrypt_of(b"x")));
}

#[test]
fn a_decoy_hash_matches_no_password_and_has_the_real_cost() {
    let params = HashParams::new(20 * 1024, 3, 2).unwrap();
    let decoy = decoy(&params).unwrap();
    let real = hash_argon2id(b"", [0; 16], &params).unwrap();
    assert_eq!(decoy.scheme(), real.scheme());
    assert_eq!(decoy.as_str().len(), real.as_str().len());
    for password in [b"".as_slice(), b"root", &[0; 32]] {
        assert!(!verify(password, &decoy));
    }
}

#[test]
fn weaker_hashes_need_an_upgrade() {
    let fresh = hash_argon2id(b"p", [0; 16], &HashParams::default()).unwrap();
    assert!(!needs_upgrade(&fresh));
    assert!(needs_upgrade(&hash(REFERENCE)));
    assert!(needs_upgrade(&bcrypt_of(b"p")));
    let one_pass = fresh.as_str().replace("t=2", "t=1");
    assert!(needs_upgrade(&hash(&one_pass)));
}

#[test]
fn hash_costs_outside_the_limits_are_refused() {
    for (memory, passes, lanes) in [
        (19 * 1024 - 1, 2, 1),
        (64 * 1024 + 1, 2, 1),
        (19 * 1024, 1, 1),
        (19 * 1024, 9, 1),
        (19 * 1024, 2, 0),
        (19 * 1024, 2, 5),
        (u32::MAX, u32::MAX, u32::MAX),
    ] {
        let refused = HashParams::new(memory, passes, lanes);
        assert_eq!(refused, Err(HashError::Params), "{memory} {passes} {lanes}");
    }
    assert!(HashParams::new(64 * 1024, 8, 4).is_ok());
}

#[test]
fn memory_bytes_follows_the_scheme_and_cost_of_a_hash() {
    assert_eq!(memory_bytes(&hash(REFERENCE)), 256 * 1024);
    let fresh = decoy(&HashParams::default()).unwrap();
    assert_eq!(memory_bytes(&fresh), 19 << 20);
    assert!(memory_bytes(&bcrypt_of(b"p")) < 8 * 1024);
}
