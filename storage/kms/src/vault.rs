//! The transit engine of Vault and OpenBao. The payload is its ciphertext, `vault:v<version>:…`.

use crate::bounded::{INPUT_BYTES_MAX, read_file};
use crate::error::{KmsError, printable};
use crate::wrapped::{Provider, WrappedKey};
use base64::{Engine, engine::general_purpose::STANDARD};
use holdfast_certs::{ClientTls, ClientTlsSettings, TlsVersion};
use holdfast_config::TransitKey;
use holdfast_runtime::diagnostics::root_cause;
use reqwest::{Certificate, Client, StatusCode, redirect};
use serde_json::{Value, json};
use std::sync::Arc;
use zeroize::Zeroizing;

pub(crate) async fn current_id(transit: &TransitKey) -> Result<String, KmsError> {
    let vault = Vault::log_in(transit).await?;
    Ok(key_id(transit, vault.latest_version().await?))
}

pub(crate) async fn has_newer_version(
    transit: &TransitKey,
    wrapped: &WrappedKey,
) -> Result<bool, KmsError> {
    let version = str::from_utf8(&wrapped.payload).ok().and_then(version_of);
    let version = version.ok_or_else(KmsError::damaged)?;
    Ok(Vault::log_in(transit).await?.latest_version().await? > version)
}

pub(crate) async fn wrap(transit: &TransitKey, key: &[u8; 32]) -> Result<WrappedKey, KmsError> {
    let vault = Vault::log_in(transit).await?;
    // `encrypt` would create a missing key, and so hide its deletion or a mistake in its name.
    vault.latest_version().await?;
    let request = json!({ "plaintext": STANDARD.encode(key) });
    let mut response = vault.call_key_operation("encrypt", Some(request)).await?;
    let ciphertext = take_text(&mut response, "/data/ciphertext")?;
    let version = version_of(&ciphertext).ok_or_else(|| invalid("ciphertext"))?;
    Ok(WrappedKey {
        provider: Provider::Vault,
        key_id: key_id(transit, version),
        payload: ciphertext.as_bytes().to_vec(),
    })
}

pub(crate) async fn unwrap_key(
    transit: &TransitKey,
    wrapped: &WrappedKey,
) -> Result<Vec<u8>, KmsError> {
    let ciphertext = str::from_utf8(&wrapped.payload).map_err(|_| KmsError::damaged())?;
    version_of(ciphertext).ok_or_else(KmsError::damaged)?;
    let vault = Vault::log_in(transit).await?;
    let request = json!({ "ciphertext": ciphertext });
    let mut response = vault.call_key_operation("decrypt", Some(request)).await?;
    let plaintext = take_text(&mut response, "/data/plaintext")?;
    STANDARD
        .decode(plaintext.as_bytes())
        .map_err(|_| invalid("plaintext"))
}

fn key_id(transit: &TransitKey, version: u64) -> String {
    format!("{}/{} version {version}", transit.mount, transit.name)
}

fn version_of(ciphertext: &str) -> Option<u64> {
    let (version, _) = ciphertext.strip_prefix("vault:v")?.split_once(':')?;
    version.parse().ok()
}

/// The error for a response without a valid `field`. It is transient, because a proxy may respond
/// in Vault's place, for example with a maintenance page.
fn invalid(field: &str) -> KmsError {
    KmsError::transient(format!("Vault's response has no valid {field}"))
}

fn take_text(response: &mut Value, pointer: &str) -> Result<Zeroizing<String>, KmsError> {
    match response.pointer_mut(pointer).map(Value::take) {
        Some(Value::String(text)) => Ok(Zeroizing::new(text)),
        _ => Err(invalid(pointer)),
    }
}

/// A client for one operation.
struct Vault<'a> {
    transit: &'a TransitKey,
    client: Client,
    token: Option<Zeroizing<String>>,
}

impl<'a> Vault<'a> {
    async fn log_in(transit: &'a TransitKey) -> Result<Vault<'a>, KmsError> {
        let mut vault = Vault {
            transit,
            client: client(transit)?,
            token: None,
        };
        let mut token = read_token(transit)?;
        if let Some(role) = &transit.role {
            let path = format!("auth/{}/login", transit.auth_mount);
            let request = json!({ "role": role, "jwt": token.as_str() });
            // Status 400 can mean that the JWT has expired.
            let response = vault.send(&path, Some(request)).await;
            let mut response = response.map_err(KmsError::transient)?;
            token = take_text(&mut response, "/auth/client_token")?;
        }
        vault.token = Some(token);
        Ok(vault)
    }

    async fn latest_version(&self) -> Result<u64, KmsError> {
        let response = self.call_key_operation("keys", None).await?;
        let version = response["data"]["latest_version"].as_u64();
        version.ok_or_else(|| invalid("latest_version"))
    }

    async fn call_key_operation(
        &self,
        operation: &str,
        body: Option<Value>,
    ) -> Result<Value, KmsError> {
        let path = format!("{}/{operation}/{}", self.transit.mount, self.transit.name);
        self.send(&path, body).await
    }

    async fn send(&self, path: &str, body: Option<Value>) -> Result<Value, KmsError> {
        let url = format!("{}/v1/{path}", self.transit.origin);
        let mut request = match body {
            Some(body) => self.client.post(url).body(body.to_string()),
            None => self.client.get(url),
        };
        // Vault Proxy can require this header.
        request = request.header("x-vault-request", "true");
        if let Some(token) = &self.token {
            request = request.header("x-vault-token", token.as_str());
        }
        if let Some(namespace) = &self.transit.namespace {
            request = request.header("x-vault-namespace", namespace.as_str());
        }
        let mut response = request.send().await.map_err(KmsError::connection)?;
        let mut bytes = Zeroizing::new(Vec::<u8>::new());
        while let Some(chunk) = response.chunk().await.map_err(KmsError::connection)? {
            if bytes.len() + chunk.len() > INPUT_BYTES_MAX {
                return Err(KmsError::transient("Vault's response is longer than 1 MiB"));
            }
            bytes.extend_from_slice(&chunk);
        }
        // A proxy's error page is dropped, because it may quote the request.
        let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
        match response.status() {
            StatusCode::OK => Ok(body),
            status => Err(refusal(path, status.as_u16(), &body)),
        }
    }
}

fn refusal(path: &str, status: u16, body: &Value) -> KmsError {
    let is_from_vault = body["errors"].is_array();
    let reason = printable(body["errors"][0].as_str().unwrap_or(match status {
        404 if is_from_vault => "the key does not exist",
        300..400 => "redirects are not followed; use the address of the active node",
        _ => "no reason was given",
    }));
    // These two mean a wrong, deleted or retired key. 403 means an expired token or a missing
    // permission, and 503 that Vault is sealed.
    let is_permanent = is_from_vault && matches!(status, 400 | 404);
    KmsError::new(
        !is_permanent,
        format!("{path} returned status {status}: {reason}"),
    )
}

fn client(transit: &TransitKey) -> Result<Client, KmsError> {
    // A redirect would send the token and the key to another server.
    let mut client = Client::builder()
        .redirect(redirect::Policy::none())
        .http1_only()
        .user_agent("holdfast");
    if transit.origin.starts_with("http:") {
        // Plain HTTP must stay on this machine, and needs none of the system's CAs.
        client = client.no_proxy().tls_certs_only(Vec::<Certificate>::new());
    } else if let Some(path) = &transit.ca_file {
        let tls = ClientTls::load(&ClientTlsSettings {
            ca_file: Some(path.clone()),
            min_version: TlsVersion::Tls12,
            alpn: vec!["http/1.1".to_owned()],
            ..ClientTlsSettings::default()
        });
        // The agent that writes the token may also write this file.
        let tls = tls.map_err(|error| KmsError::transient(error).context("ca-file"))?;
        client = client.tls_backend_preconfigured(Arc::unwrap_or_clone(tls.config()));
    }
    client
        .build()
        .map_err(|error| KmsError::uncertain(root_cause(&error)))
}

/// The errors are transient, because an agent may write the token after the member has started.
fn read_token(transit: &TransitKey) -> Result<Zeroizing<String>, KmsError> {
    let text = match &transit.token_file {
        Some(path) => {
            read_file(path).map_err(|error| KmsError::transient(error).context("token-file"))?
        }
        None => Zeroizing::new(std::env::var("VAULT_TOKEN").unwrap_or_default()),
    };
    let token = text.trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(KmsError::transient(
            "expected one token in token-file, or without that parameter in VAULT_TOKEN",
        ));
    }
    Ok(Zeroizing::new(token.to_owned()))
}
