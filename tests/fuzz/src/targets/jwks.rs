//! Key sets (JWKS) of external issuers. Parsing must return, accept only public keys, and not
//! expose key material.

use holdfast_auth::token::jwks;

pub(crate) fn run(data: &[u8]) -> bool {
    let Ok(keys) = jwks::parse(data) else {
        return false;
    };
    assert!((1..=jwks::MAX_KEYS).contains(&keys.len()));
    assert!(keys.len() + keys.ignored().len() <= jwks::MAX_KEYS);
    let secrets = serde_json::from_slice::<serde_json::Value>(data)
        .map(|file| has_secrets(&file))
        .unwrap_or_default();
    assert!(!secrets, "a private or symmetric key was taken");
    // The debug format shows only key ids.
    let _ = format!("{keys:?}");
    true
}

/// Whether the set contains private or symmetric keys.
fn has_secrets(file: &serde_json::Value) -> bool {
    let keys = file["keys"].as_array();
    keys.into_iter().flatten().any(|key| {
        let has = |member: &str| key.get(member).is_some_and(|value| !value.is_null());
        has("k") || has("d") || key["kty"] == "oct"
    })
}
