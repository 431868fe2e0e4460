//! Builds the client of a cloud bucket from environment variables
//! (`docs/reference/backup-stores.md`).

use crate::continuous::ArchiveError;
use crate::continuous::store_failure::{self, RefusalConnector};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::{ClientOptions, ObjectStore, RetryConfig};
use std::collections::BTreeMap;
use std::str::FromStr;
use std::time::Duration;
use url::Url;

/// The default timeout of a request: enough to upload one piece of 6 MiB at about 100 kB/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Few retries are enough, because the uploader tries again in its next round.
const RETRIES: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Builds the client for `scheme`, which is `s3`, `az` or `gs`. Sends no request.
pub(crate) fn open(scheme: &str, bucket: &str) -> Result<Box<dyn ObjectStore>, ArchiveError> {
    // `object_store` panics if a request has an invalid URL. Ceph's names have a colon.
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-._:".contains(c);
    if bucket.is_empty() || !bucket.chars().all(is_valid) {
        return Err(ArchiveError::Url);
    }
    match scheme {
        "s3" => s3(bucket, ProviderVariables::read("AWS_")),
        "az" => azure(bucket, &ProviderVariables::read("AZURE_")),
        "gs" => google(bucket, &ProviderVariables::read("GOOGLE_")),
        _ => Err(ArchiveError::Url),
    }
}

fn s3(
    bucket: &str,
    mut variables: ProviderVariables,
) -> Result<Box<dyn ObjectStore>, ArchiveError> {
    const CHECKSUM: &str = "AWS_CHECKSUM_ALGORITHM";
    let endpoints = [AmazonS3ConfigKey::Endpoint, AmazonS3ConfigKey::S3Endpoint];
    let mut builder = AmazonS3Builder::new()
        .with_client_options(variables.client_options(&endpoints)?)
        .with_http_connector(RefusalConnector)
        .with_retry(retry_config())
        // Objects are deleted one at a time, and some stores lack `DeleteObjects`.
        .with_config(AmazonS3ConfigKey::DisableBulkDelete, "true");
    if variables.has(CHECKSUM, "none") {
        variables.values.remove(CHECKSUM);
    } else {
        // Object Lock refuses uploads without a checksum. The signature needs this hash anyway.
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (_, key, value) in variables.known() {
        builder = builder.with_config(key, value);
    }
    variables.finish(builder.with_bucket_name(bucket).build())
}

fn azure(
    container: &str,
    variables: &ProviderVariables,
) -> Result<Box<dyn ObjectStore>, ArchiveError> {
    let mut builder = MicrosoftAzureBuilder::new()
        .with_client_options(variables.client_options(&[AzureConfigKey::Endpoint])?)
        .with_http_connector(RefusalConnector)
        .with_retry(retry_config());
    for (_, key, value) in variables.known() {
        builder = builder.with_config(key, value);
    }
    variables.finish(builder.with_container_name(container).build())
}

fn google(
    bucket: &str,
    variables: &ProviderVariables,
) -> Result<Box<dyn ObjectStore>, ArchiveError> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_client_options(variables.client_options(&[GoogleConfigKey::BaseUrl])?)
        .with_http_connector(RefusalConnector)
        .with_retry(retry_config())
        // Objects are deleted one at a time, and batches need a second API.
        .with_disable_bulk_delete(true);
    for (_, key, value) in variables.known() {
        builder = builder.with_config(key, value);
    }
    variables.finish(builder.with_bucket_name(bucket).build())
}

/// A library's error up to where it begins to quote its input. That input is a variable or a file
/// with credentials, and the parsers of JSON and PEM quote whole strings and lines.
fn without_quotation(error: &str) -> String {
    match error.find(['"', '[', '`']) {
        Some(start) if !error[..start].ends_with("missing field ") => {
            format!("{}(not shown)", &error[..start])
        }
        _ => error.to_owned(),
    }
}

fn retry_config() -> RetryConfig {
    RetryConfig {
        max_retries: RETRIES,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    }
}

/// The environment variables of one provider, without empty ones.
struct ProviderVariables {
    prefix: &'static str,
    values: BTreeMap<String, String>,
}

impl ProviderVariables {
    fn read(prefix: &'static str) -> ProviderVariables {
        let values = std::env::vars_os().filter_map(|(name, value)| {
            // A Secret that was made from a file often ends with a line break.
            let (name, value) = (name.to_str()?, value.to_str()?.trim());
            (name.starts_with(prefix) && !value.is_empty()).then(|| (name.into(), value.into()))
        });
        ProviderVariables {
            prefix,
            values: values.collect(),
        }
    }

    fn has(&self, name: &str, value: &str) -> bool {
        let found = self.values.get(name);
        found.is_some_and(|found| found.eq_ignore_ascii_case(value))
    }

    /// The name, the configuration key and the value of each variable that `object_store` knows.
    fn known<K: FromStr>(&self) -> impl Iterator<Item = (&String, K, &String)> {
        let all = self.values.iter();
        all.filter_map(|(name, value)| Some((name, name.to_ascii_lowercase().parse().ok()?, value)))
    }

    /// Validates the endpoints, and permits plain HTTP if one of them asks for it.
    fn client_options<K: FromStr + PartialEq>(
        &self,
        endpoints: &[K],
    ) -> Result<ClientOptions, ArchiveError> {
        let mut options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
        let allow_http = format!("{}ALLOW_HTTP", self.prefix);
        for (name, _, value) in self.known().filter(|(_, key, _)| endpoints.contains(key)) {
            let is_valid = value.parse::<http::Uri>().is_ok() && !value.contains(['@', '?']);
            let url = Url::parse(value).ok().filter(|_| is_valid);
            match url.as_ref().map(Url::scheme) {
                Some("https") => {}
                Some("http") if self.has(&allow_http, "false") => {
                    return Err(
                        self.invalid(format!("{name} has http://, but {allow_http} is false"))
                    );
                }
                Some("http") => options = options.with_allow_http(true),
                _ => {
                    return Err(self.invalid(format!(
                        "{name} must be a URL with https:// or http://, without credentials"
                    )));
                }
            }
        }
        Ok(options)
    }

    fn finish(
        &self,
        built: object_store::Result<impl ObjectStore>,
    ) -> Result<Box<dyn ObjectStore>, ArchiveError> {
        match built {
            Ok(store) => Ok(Box::new(store)),
            // An I/O error is not reported as an invalid variable, because a file with credentials
            // may appear later.
            Err(error)
                if store_failure::find::<std::io::Error>(&error)
                    .next()
                    .is_some() =>
            {
                Err(error.into())
            }
            Err(error) => Err(self.invalid(without_quotation(&error.to_string()))),
        }
    }

    fn invalid(&self, reason: String) -> ArchiveError {
        ArchiveError::Variables {
            prefix: self.prefix,
            reason,
        }
    }
}
