//! Key sets and tokens of a tenant's issuers.

use super::forge::*;
use aws_lc_rs::{
    encoding::{AsDer, PublicKeyX509Der},
    rand::SystemRandom,
    rsa::KeySize,
    signature::{
        ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
        RsaKeyPair, RsaPublicKeyComponents,
    },
};
use holdfast_auth::token::{
    Algorithm, KeyError, OidcClaims, OidcToken, Signer, TokenError,
    jwks::{self, EntryError, Ignored, JwksError, KeySet},
};
use holdfast_auth::{AccessSpec, AuthChange, AuthState, Issuer};

const IDP: &str = "https://idp.example";

/// The Ed25519 key of a seed as a JWK, with additional members.
fn jwk(seed: [u8; 32], kid: &str, more: &str) -> String {
    let signer = Signer::generate(seed).unwrap();
    let x = encode(signer.public().unwrap().ed25519_bytes().unwrap());
    format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{x}","kid":"{kid}"{more}}}"#)
}

/// The `SubjectPublicKeyInfo` of the key of a seed.
fn signer_info(seed: [u8; 32]) -> String {
    let pair = Ed25519KeyPair::from_seed_unchecked(&seed).unwrap();
    let info: PublicKeyX509Der<'_> = pair.public_key().as_der().unwrap();
    encode(info.as_ref())
}

fn set(keys: &[String]) -> String {
    format!(r#"{{"keys":[{}]}}"#, keys.join(","))
}

fn parse(keys: &[String]) -> Result<KeySet, JwksError> {
    jwks::parse(set(keys).as_bytes())
}

fn issuer() -> Issuer {
    Issuer {
        url: IDP.into(),
        audience: "holdfast".into(),
        subject_claim: "sub".into(),
        groups_claim: "groups".into(),
        subjects: [].into(),
        groups: [].into(),
        keys: None,
        requires_uid: true,
    }
}

/// The issuer has the same key as this cluster, so that a confusion between them would be noticed.
fn issuer_keys() -> Vec<String> {
    vec![jwk(SEED, "k1", "")]
}

/// Verifies a token in a tenant that has `issuer` with these keys.
fn claims_of(issuer: Issuer, keys: &[String], token: &str) -> Result<OidcClaims, TokenError> {
    let mut auth = AuthState::new();
    let spec = AccessSpec {
        issuers: [("corp".into(), issuer.into())].into(),
        ..AccessSpec::default()
    };
    let changes = auth.spec().changes_to(&spec, false, auth.revision());
    auth.apply(&AuthChange::Batch(changes.into())).unwrap();
    let token = OidcToken::read(token, &auth).ok_or(TokenError::Issuer)?;
    token.verify(&parse(keys).unwrap(), NOW, 24 * 3600)
}

/// The subject, the groups and the expiry of a valid token.
type Outcome = Result<(String, Vec<String>, u64), TokenError>;

fn verify_with(issuer: Issuer, keys: &[String], token: &str) -> Outcome {
    let claims = claims_of(issuer, keys, token)?;
    let groups = Vec::from_iter(claims.groups);
    Ok((claims.subject, groups, claims.expires_at))
}

const HEADER: &str = r#"{"alg":"EdDSA","kid":"k1","typ":"at+jwt"}"#;

/// A token of the issuer. `user` and `aud` are JSON values, and `more` has further claims, each
/// after a comma.
fn token(user: &str, aud: &str, more: &str) -> String {
    let exp = NOW + 300;
    let claims =
        format!(r#"{{"iss":"{IDP}","aud":{aud},"sub":{user},"iat":{NOW},"exp":{exp}{more}}}"#);
    sign(HEADER, &claims)
}

fn passes(subject: &str, groups: &[&str]) -> Outcome {
    let groups = groups.iter().map(|group| (*group).to_owned()).collect();
    Ok((subject.into(), groups, NOW + 300))
}

#[track_caller]
fn check(token: &str, expected: Outcome) {
    assert_eq!(
        verify_with(issuer(), &issuer_keys(), token),
        expected,
        "{token}"
    );
}

#[test]
fn a_token_of_the_issuer_passes() {
    check(&token(r#""bob""#, r#""holdfast""#, ""), passes("bob", &[]));
    check(
        &token(
            r#""bob""#,
            r#"["other","holdfast"]"#,
            r#","groups":["a","b","a"]"#,
        ),
        passes("bob", &["a", "b"]),
    );
    check(
        &token(r#""bob""#, r#""holdfast""#, r#","groups":"a b""#),
        passes("bob", &["a b"]),
    );
}

#[test]
fn another_claim_can_name_the_subject() {
    let by_mail = || Issuer {
        subject_claim: "mail".into(),
        ..issuer()
    };
    let verify = |more| {
        verify_with(
            by_mail(),
            &issuer_keys(),
            &token(r#""bob""#, r#""holdfast""#, more),
        )
    };
    assert_eq!(verify(r#","mail":"b@x""#), passes("b@x", &[]));
    assert_eq!(verify(""), Err(TokenError::Claim("of the subject")));
}

#[test]
fn a_claim_is_found_by_its_exact_name_and_otherwise_by_its_path() {
    for (claim, members, roles) in [
        ("realm.roles", r#""realm":{"roles":["a"]}"#, &["a"][..]),
        (
            "realm.roles",
            r#""realm":{"roles":["a"]},"realm.roles":["b"]"#,
            &["b"],
        ),
        ("realm.roles", r#""realm":["a"],"roles":["b"]"#, &[]),
        (
            "https://a.test/roles",
            r#""https://a.test/roles":["a"]"#,
            &["a"],
        ),
        (
            "k8s.io.my.app.roles",
            r#""k8s.io":{"my.app":{"roles":"a"}}"#,
            &["a"],
        ),
    ] {
        let nested = Issuer {
            groups_claim: claim.into(),
            ..issuer()
        };
        let text = token(r#""bob""#, r#""holdfast""#, &format!(",{members}"));
        assert_eq!(
            verify_with(nested, &issuer_keys(), &text),
            passes("bob", roles),
            "{members}"
        );
    }
}

#[test]
fn other_audiences_are_refused() {
    for aud in [
        r#""other""#,
        r#"["other"]"#,
        "[]",
        "null",
        "1",
        r#"["holdfast",1]"#,
        r#"{"holdfast":1}"#,
        r#""holdfast ""#,
    ] {
        check(&token(r#""bob""#, aud, ""), Err(TokenError::Audience));
    }
    // The audience is this cluster's own name as an issuer, not the one configured at the provider.
    check(
        &token(r#""bob""#, &format!("{AUDIENCE:?}"), ""),
        Err(TokenError::Audience),
    );
}

#[test]
fn subjects_are_bounded_and_groups_are_strings() {
    for user in [
        r#""""#,
        "null",
        "1",
        r#""a\u0001b""#,
        &format!("{:?}", "x".repeat(257)),
    ] {
        check(
            &token(user, r#""holdfast""#, ""),
            Err(TokenError::Claim("of the subject")),
        );
    }
    check(
        &token(r#"["bob"]"#, r#""holdfast""#, ""),
        Err(TokenError::Malformed),
    );
    let with = |groups: &str| {
        token(
            r#""bob""#,
            r#""holdfast""#,
            &format!(",\"groups\":{groups}"),
        )
    };
    // A claim that is `null` counts as missing.
    check(&with("null"), passes("bob", &[]));
    for groups in ["1", "{}", "[1]", r#"[["a"]]"#] {
        check(&with(groups), Err(TokenError::Claim("of the groups")));
    }
}

#[test]
fn times_of_external_tokens_are_checked_like_those_of_cluster_tokens() {
    let with = |times: &str| {
        let claims = format!(r#"{{"iss":"{IDP}","aud":"holdfast","sub":"bob"{times}}}"#);
        verify_with(issuer(), &issuer_keys(), &sign(HEADER, &claims)).err()
    };
    assert_eq!(with(&format!(r#","exp":{}"#, NOW + 1)), None);
    assert_eq!(with(&format!(r#","exp":{NOW}"#)), Some(TokenError::Expired));
    assert_eq!(
        with(&format!(r#","exp":{}.5,"iat":{NOW}.25"#, NOW + 1)),
        None
    );
    assert_eq!(
        with(&format!(r#","exp":{NOW}.9"#)),
        Some(TokenError::Expired)
    );
    assert_eq!(with(""), Some(TokenError::Claim("exp")));
    assert_eq!(with(r#","exp":1e12"#), Some(TokenError::Claim("exp")));
    let day = 24 * 3600;
    assert_eq!(with(&format!(r#","exp":{}"#, NOW + day)), None);
    let endless = with(&format!(r#","exp":{}"#, NOW + day + 61));
    assert_eq!(endless, Some(TokenError::LivesTooLong));
    let late = NOW + 61;
    for name in ["iat", "nbf"] {
        let times = format!(r#","exp":{},"{name}":{late}"#, NOW + 100);
        assert_eq!(with(&times), Some(TokenError::NotYetValid));
    }
}

#[test]
fn the_key_of_one_issuer_verifies_no_token_of_another() {
    // Both issuers share a private key: only `iss` and `kid` distinguish their tokens.
    let ours = sign(HEADER, &claims_json());
    refused(&ours, TokenError::UnknownKey);
    check(&ours, Err(TokenError::Issuer));
    let theirs = token(r#""bob""#, r#""holdfast""#, "");
    let under_our_kid = sign(
        &header_json(),
        &format!(
            r#"{{"iss":"{IDP}","aud":"holdfast","sub":"bob","exp":{}}}"#,
            NOW + 9
        ),
    );
    check(&under_our_kid, Err(TokenError::UnknownKey));
    assert_eq!(verifier().verify(&theirs, NOW), Err(TokenError::Issuer));
}

#[test]
fn keys_of_each_supported_kind_verify() {
    let claims = format!(
        r#"{{"iss":"{IDP}","aud":"holdfast","sub":"bob","exp":{}}}"#,
        NOW + 300
    );
    let message = |alg: &str, kid: &str| {
        let header = format!(r#"{{"alg":"{alg}","kid":"{kid}"}}"#);
        format!("{}.{}", encode(header), encode(&claims))
    };
    let random = SystemRandom::new();

    let ec = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let point = ec.public_key().as_ref();
    let (x, y) = (encode(&point[1..33]), encode(&point[33..]));
    let ec_jwk = format!(
        r#"{{"kty":"EC","crv":"P-256","x":"{x}","y":"{y}","kid":"ec","alg":"ES256","use":"sig"}}"#
    );
    let ec_message = message("ES256", "ec");
    let ec_signature = ec.sign(&random, ec_message.as_bytes()).unwrap();

    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
    let public = RsaPublicKeyComponents::<Vec<u8>>::from(rsa.public_key());
    let (n, e) = (encode(&public.n), encode(&public.e));
    let rsa_jwk = |alg: &str| format!(r#"{{"kty":"RSA","n":"{n}","e":"{e}","kid":"rsa"{alg}}}"#);
    let rsa_message = message("RS256", "rsa");
    let mut rsa_signature = vec![0; 256];
    rsa.sign(
        &RSA_PKCS1_SHA256,
        &random,
        rsa_message.as_bytes(),
        &mut rsa_signature,
    )
    .unwrap();

    let ec_token = format!("{ec_message}.{}", encode(ec_signature));
    let rsa_token = format!("{rsa_message}.{}", encode(&rsa_signature));
    // Without `alg`, an RSA key is used with RS256.
    let set = [ec_jwk.clone(), rsa_jwk("")];
    assert_eq!(verify_with(issuer(), &set, &ec_token), passes("bob", &[]));
    assert_eq!(verify_with(issuer(), &set, &rsa_token), passes("bob", &[]));
    // A leading zero byte of the modulus is accepted.
    let padded = rsa_jwk("").replace(&n, &encode([&[0], &public.n[..]].concat()));
    assert_eq!(
        verify_with(issuer(), &[padded], &rsa_token),
        passes("bob", &[])
    );
    // With another `alg`, it is used only with that.
    let pss = [ec_jwk, rsa_jwk(r#","alg":"PS256""#)];
    assert_eq!(
        verify_with(issuer(), &pss, &rsa_token),
        Err(TokenError::Algorithm)
    );
}

#[test]
fn unsupported_keys_are_skipped_and_reported() {
    let good = jwk(
        SEED,
        "k1",
        r#","alg":"EdDSA","use":"sig","key_ops":["verify"],"x5c":["AA"]"#,
    );
    let skipped = [
        (jwk(SEED, "k2", r#","use":"enc""#), "its use is not sig"),
        (
            jwk(SEED, "k3", r#","key_ops":["encrypt"]"#),
            "verify is not among its key_ops",
        ),
        (
            jwk(SEED, "k4", r#","alg":"ES512""#),
            "its alg is not supported",
        ),
        (
            jwk(SEED, "k5", r#","alg":"none""#),
            "its alg is not supported",
        ),
        (
            jwk(SEED, "k6", "").replace("Ed25519", "X25519"),
            "keys of its kty and crv are not supported",
        ),
        (
            r#"{"kty":"EC","crv":"secp256k1","x":"AA","y":"AA","kid":"k7"}"#.into(),
            "keys of its kty and crv are not supported",
        ),
    ];
    for (other, reason) in &skipped {
        let set = parse(&[good.clone(), other.clone()]).unwrap();
        assert_eq!(set.len(), 1);
        let reason = EntryError::Unsupported(reason);
        assert_eq!(set.ignored(), [Ignored { index: 1, reason }]);
        assert_eq!(
            parse(std::slice::from_ref(other)).err(),
            Some(JwksError::Entry(Ignored { index: 0, reason }))
        );
    }
}

#[test]
fn an_unusable_entry_is_skipped_and_a_configured_secret_is_refused() {
    let good = jwk(SEED, "k1", "");
    let check = |other: String, reason: EntryError| {
        let (keys, ignored) = ([good.clone(), other.clone()], Ignored { index: 1, reason });
        let update = jwks::parse_update(set(&keys).as_bytes()).unwrap();
        assert_eq!(
            (update.len(), update.ignored()),
            (1, &[ignored][..]),
            "{other}"
        );
        let refusal = (reason == EntryError::Secret).then_some(JwksError::Entry(ignored));
        assert_eq!(parse(&keys).err(), refusal, "{other}");
    };
    for secret in [
        r#"{"kty":"oct","k":"c2VjcmV0","kid":"k2"}"#,
        r#"{"kty":"oct","kid":"k2"}"#,
        r#"{"kty":"oct","k":"AA","kid":"k2","use":"enc"}"#,
        &jwk(SEED, "k2", r#","k":null"#).replace("null", "1"),
        &jwk(SEED, "k2", r#","d":"AA""#),
    ] {
        check(secret.into(), EntryError::Secret);
    }
    check(jwk(SEED, &"k".repeat(257), ""), EntryError::KeyId);
    for malformed in [
        "null",
        "{}",
        &good.replace(r#""k1""#, "1"),
        &good.replace(r#""OKP""#, r#"["OKP"]"#),
    ] {
        check(malformed.into(), EntryError::Malformed);
    }
    for alg in ["ES256", "RS256", "HS256"] {
        check(
            jwk(SEED, "k2", &format!(r#","alg":"{alg}""#)),
            EntryError::Algorithm,
        );
    }
    let invalid = |algorithm| EntryError::Key(KeyError::Invalid(algorithm));
    for x in [
        String::new(),
        encode([1; 31]),
        encode([1; 33]),
        "A".repeat(43) + "=",
        "!".into(),
    ] {
        check(
            format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{x}","kid":"k2"}}"#),
            invalid(Algorithm::EdDsa),
        );
    }
    check(
        r#"{"kty":"OKP","crv":"Ed25519","kid":"k2"}"#.into(),
        invalid(Algorithm::EdDsa),
    );
    // A `SubjectPublicKeyInfo`, as in key files, is not valid here.
    let info = signer_info(SEED);
    check(
        format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{info}","kid":"k2"}}"#),
        invalid(Algorithm::EdDsa),
    );
    // A valid point, but its coordinates are split at the wrong position.
    let ec = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
    let (x, y) = ec.public_key().as_ref()[1..].split_at(31);
    check(
        format!(
            r#"{{"kty":"EC","crv":"P-256","x":"{}","y":"{}","kid":"k2"}}"#,
            encode(x),
            encode(y)
        ),
        invalid(Algorithm::Es256),
    );
    // A point that is not on the curve, and coordinates with the length of the other curve.
    for (crv, bytes, algorithm) in [
        ("P-256", 32, Algorithm::Es256),
        ("P-256", 48, Algorithm::Es256),
        ("P-384", 48, Algorithm::Es384),
        ("P-384", 32, Algorithm::Es384),
    ] {
        let c = encode(vec![5; bytes]);
        check(
            format!(r#"{{"kty":"EC","crv":"{crv}","x":"{c}","y":"{c}","kid":"k2"}}"#),
            invalid(algorithm),
        );
    }
    // RSA keys that are too short or too long, and then invalid exponents.
    for bytes in [128, 255, 1025, 2000] {
        let n = encode(vec![0xff; bytes]);
        let key = format!(r#"{{"kty":"RSA","n":"{n}","e":"AQAB","kid":"k2"}}"#);
        let error = parse(&[good.clone(), key]).unwrap().ignored()[0].reason;
        let named = matches!(
            error,
            EntryError::Key(KeyError::RsaBits(_) | KeyError::Invalid(Algorithm::Rs256))
        );
        assert!(named, "{bytes}: {error:?}");
    }
    let n = encode(vec![0xff; 256]);
    for e in ["", "AA", "AQ", "Ag"] {
        check(
            format!(r#"{{"kty":"RSA","n":"{n}","e":"{e}","kid":"k2"}}"#),
            invalid(Algorithm::Rs256),
        );
    }
}

#[test]
fn key_sets_are_bounded_and_well_formed() {
    let keys = |count: usize| -> Vec<String> {
        (0..count)
            .map(|n| jwk(SEED, &format!("k{n}"), ""))
            .collect()
    };
    assert_eq!(parse(&keys(64)).unwrap().len(), 64);
    assert_eq!(parse(&keys(65)).err(), Some(JwksError::TooManyKeys));
    assert_eq!(parse(&[]).err(), Some(JwksError::Empty));
    let usable = |text: &str| jwks::parse_update(text.as_bytes()).unwrap().len();
    assert_eq!(usable(&set(&keys(65))), 64);
    assert_eq!(usable(r#"{"keys":null}"#), 0);
    let mut long = set(&keys(1));
    long.push_str(&" ".repeat(jwks::MAX_BYTES));
    assert_eq!(jwks::parse(long.as_bytes()).err(), Some(JwksError::TooLong));
    let good = set(&keys(1));
    for text in [
        "",
        "null",
        "{}",
        "[]",
        r#"{"keys":{}}"#,
        r#"{"keys":[],"keys":[]}"#,
        &good[1..],
        &format!("{good}x"),
    ] {
        assert_eq!(
            jwks::parse(text.as_bytes()).err(),
            Some(JwksError::Malformed),
            "{text}"
        );
    }
}

#[test]
fn a_missing_or_ambiguous_key_id_tries_up_to_four_keys() {
    let claims = format!(
        r#"{{"iss":"{IDP}","aud":"holdfast","sub":"bob","exp":{}}}"#,
        NOW + 300
    );
    for (header, id, refusal) in [
        (HEADER, "k1", TokenError::Signature),
        (r#"{"alg":"EdDSA"}"#, "k1", TokenError::UnknownKey),
        (r#"{"alg":"EdDSA","kid":""}"#, "", TokenError::UnknownKey),
    ] {
        // The right key is found as the fourth one, but not as the fifth.
        let keys = [[201; 32], [202; 32], [203; 32], [204; 32], SEED].map(|seed| jwk(seed, id, ""));
        let verify = |keys| verify_with(issuer(), keys, &sign(header, &claims));
        assert_eq!(verify(&keys[1..]), passes("bob", &[]));
        assert_eq!(verify(&keys[..]), Err(refusal));
    }
}

#[test]
fn a_key_that_is_replaced_under_its_id_is_no_longer_accepted() {
    let text = token(r#""bob""#, r#""holdfast""#, "");
    let key = claims_of(issuer(), &issuer_keys(), &text).unwrap().key;
    // A member ends the streams of a key whose identity is no longer in the set.
    let has_key = |keys: &[String]| parse(keys).unwrap().identities().any(|other| other == key);
    let replaced = [jwk([201; 32], "k1", "")];
    assert!(has_key(&issuer_keys()) && !has_key(&replaced));
    assert_eq!(
        verify_with(issuer(), &replaced, &text),
        Err(TokenError::Signature)
    );
}
