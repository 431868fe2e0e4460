//! Kubernetes KMS v2 plugins (`apis/v2/api.proto` of the Go module `k8s.io/kms`).
//!
//! The payload is the plugin's `EncryptResponse` without its key id.

use crate::bounded::INPUT_BYTES_MAX;
use crate::error::{KmsError, printable};
use crate::wrapped::{Provider, WrappedKey};
use http::uri::PathAndQuery;
use prost::Message;
use std::{collections::BTreeMap, error::Error, mem, path::Path};
use tonic::{Code, Request, Status, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;

const STATUS: &str = "/v2.KeyManagementService/Status";
const ENCRYPT: &str = "/v2.KeyManagementService/Encrypt";
const DECRYPT: &str = "/v2.KeyManagementService/Decrypt";

#[derive(Message)]
struct StatusResponse {
    #[prost(string, tag = "1")]
    version: String,
    #[prost(string, tag = "2")]
    healthz: String,
    #[prost(string, tag = "3")]
    key_id: String,
}

#[derive(Message)]
#[prost(skip_debug)]
struct EncryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
}

#[derive(Message)]
struct EncryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "3")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
struct DecryptRequest {
    #[prost(bytes = "vec", tag = "1")]
    ciphertext: Vec<u8>,
    #[prost(string, tag = "2")]
    uid: String,
    #[prost(string, tag = "3")]
    key_id: String,
    #[prost(btree_map = "string, bytes", tag = "4")]
    annotations: BTreeMap<String, Vec<u8>>,
}

#[derive(Message)]
#[prost(skip_debug)]
struct DecryptResponse {
    #[prost(bytes = "vec", tag = "1")]
    plaintext: Vec<u8>,
}

pub(crate) async fn current_id(socket: &Path) -> Result<String, KmsError> {
    let status: StatusResponse = call(socket, STATUS, ()).await?;
    if status.healthz != "ok" {
        return Err(
            KmsError::transient(printable(&status.healthz)).context("the plugin is unhealthy")
        );
    }
    // kube-apiserver accepts both names.
    if !matches!(status.version.as_str(), "v2" | "v2beta1") || status.key_id.is_empty() {
        return Err(KmsError::permanent(
            "the plugin must report version v2 and a key id",
        ));
    }
    Ok(status.key_id)
}

pub(crate) async fn wrap(socket: &Path, key: &[u8; 32]) -> Result<WrappedKey, KmsError> {
    current_id(socket).await?;
    let request = EncryptRequest {
        plaintext: key.to_vec(),
        uid: request_id()?,
    };
    let mut response: EncryptResponse = call(socket, ENCRYPT, request).await?;
    let key_id = mem::take(&mut response.key_id);
    if key_id.is_empty() || response.ciphertext.is_empty() {
        return Err(KmsError::permanent(
            "the plugin must return a ciphertext and a key id",
        ));
    }
    Ok(WrappedKey {
        provider: Provider::Plugin,
        key_id,
        payload: response.encode_to_vec(),
    })
}

pub(crate) async fn unwrap_key(socket: &Path, wrapped: &WrappedKey) -> Result<Vec<u8>, KmsError> {
    let refusal = match decrypt(socket, wrapped).await {
        Err(error) if error.is_permanent() => error,
        outcome => return outcome,
    };
    // Plugins report a wrong key, an outage and a rate limit alike as `Unknown`, and may report a
    // cached health. So the key is at fault only if the plugin decrypts another ciphertext now.
    let control = async { decrypt(socket, &wrap(socket, &[0; 32]).await?).await };
    match control.await {
        Ok(_) => Err(refusal),
        Err(failure) => Err(KmsError::transient(format!(
            "{refusal}; a test of the plugin has failed too: {failure}"
        ))),
    }
}

async fn decrypt(socket: &Path, wrapped: &WrappedKey) -> Result<Vec<u8>, KmsError> {
    let stored =
        EncryptResponse::decode(wrapped.payload.as_slice()).map_err(|_| KmsError::damaged())?;
    let request = DecryptRequest {
        ciphertext: stored.ciphertext,
        uid: request_id()?,
        key_id: wrapped.key_id.clone(),
        annotations: stored.annotations,
    };
    let response: DecryptResponse = call(socket, DECRYPT, request).await?;
    Ok(response.plaintext)
}

/// A random id for a request, which plugins write to their logs.
fn request_id() -> Result<String, KmsError> {
    let mut random = [0_u8; 8];
    aws_lc_rs::rand::fill(&mut random)?;
    Ok(format!("holdfast-{}", hex::encode(random)))
}

async fn call<Q, R>(socket: &Path, method: &'static str, request: Q) -> Result<R, KmsError>
where
    Q: Message + 'static,
    R: Message + Default + 'static,
{
    let endpoint = Endpoint::from_shared(format!("unix://{}", socket.display()));
    let endpoint = endpoint.map_err(KmsError::permanent)?;
    let channel = endpoint.connect().await.map_err(KmsError::connection)?;
    let mut client = Grpc::new(channel).max_decoding_message_size(INPUT_BYTES_MAX);
    client.ready().await.map_err(KmsError::connection)?;
    let (path, codec) = (
        PathAndQuery::from_static(method),
        ProstCodec::<Q, R>::default(),
    );
    let response = client.unary(Request::new(request), path, codec).await;
    Ok(response
        .map_err(|status| refusal(method, &status))?
        .into_inner())
}

fn refusal(method: &str, status: &Status) -> KmsError {
    let is_transient = match status.code() {
        Code::Unimplemented => false,
        Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Cancelled
        | Code::ResourceExhausted
        | Code::Unauthenticated => true,
        // Only `Decrypt` can meet a wrong key. A status with a source is a transport error.
        _ => method != DECRYPT || status.source().is_some(),
    };
    KmsError::new(is_transient, printable(status.message())).context(method)
}
