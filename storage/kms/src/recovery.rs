//! Recovery keys wrap with RSA-OAEP and SHA-256, so that the private key can stay offline.

use crate::bounded::read_file;
use crate::error::KmsError;
use crate::wrapped::{Provider, WrappedKey};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::encoding::{AsDer, PublicKeyX509Der};
use aws_lc_rs::rsa::{
    OAEP_SHA256_MGF1SHA256, OaepPrivateDecryptingKey, OaepPublicEncryptingKey,
    PrivateDecryptingKey, PublicEncryptingKey,
};
use holdfast_runtime::input::pem;
use std::path::Path;
use zeroize::Zeroizing;

const EXPECTED_PUBLIC: &str =
    "expected a public RSA key of 2048 to 8192 bits, as from `openssl pkey -pubout`";
const EXPECTED_PRIVATE: &str =
    "expected a private RSA key without a passphrase, as from `openssl genpkey -algorithm RSA`";

fn read_der(path: &Path, expected: &str) -> Result<Zeroizing<Vec<u8>>, KmsError> {
    let text = read_file(path).map_err(KmsError::uncertain)?;
    // An agent may have written only a part of the file so far.
    let blocks = pem::blocks(text.as_bytes()).unwrap_or_default();
    let block = blocks.into_iter().next();
    let block = block.ok_or_else(|| KmsError::uncertain(expected))?;
    Ok(Zeroizing::new(block.into_contents()))
}

fn id_of(public: &PublicEncryptingKey) -> Result<String, KmsError> {
    let der: PublicKeyX509Der<'static> = public.as_der()?;
    Ok(hex::encode(&digest(&SHA256, der.as_ref()).as_ref()[..8]))
}

pub(crate) fn wrap(public_pem: &Path, key: &[u8; 32]) -> Result<WrappedKey, KmsError> {
    let public = PublicEncryptingKey::from_der(read_der(public_pem, EXPECTED_PUBLIC)?.as_slice())
        .map_err(|_| KmsError::permanent(EXPECTED_PUBLIC))?;
    let key_id = id_of(&public)?;
    let cipher = OaepPublicEncryptingKey::new(public)?;
    let mut output = vec![0; cipher.ciphertext_size()];
    let payload = cipher.encrypt(&OAEP_SHA256_MGF1SHA256, key, &mut output, None)?;
    Ok(WrappedKey {
        provider: Provider::Recovery,
        key_id,
        payload: payload.to_vec(),
    })
}

pub(crate) fn unwrap_key(private_pem: &Path, wrapped: &WrappedKey) -> Result<Vec<u8>, KmsError> {
    let der = read_der(private_pem, EXPECTED_PRIVATE)?;
    let private = PrivateDecryptingKey::from_pkcs8(&der)
        .map_err(|_| KmsError::permanent(EXPECTED_PRIVATE))?;
    let id = id_of(&private.public_key())?;
    if id != wrapped.key_id {
        return Err(KmsError::permanent(format!("the file has only {id}")));
    }
    let cipher = OaepPrivateDecryptingKey::new(private)?;
    let mut output = Zeroizing::new(vec![0_u8; cipher.min_output_size()]);
    let key = cipher.decrypt(&OAEP_SHA256_MGF1SHA256, &wrapped.payload, &mut output, None);
    Ok(key.map_err(|_| KmsError::damaged())?.to_vec())
}
