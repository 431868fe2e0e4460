//! Selects the cipher suites of TLS 1.2 by their IANA names. The crate `config` knows the other
//! names that `--cipher-suites` accepts, and passes on only those of secure suites.

use rustls::SupportedCipherSuite;

use crate::error::TlsError;

/// Keeps of `all` every TLS 1.3 suite and the TLS 1.2 suites that `names` asks for (all of them if
/// `names` is empty).
///
/// # Errors
///
/// A name is not that of a TLS 1.2 suite in `all`.
pub(crate) fn select(
    all: &[SupportedCipherSuite],
    names: &[String],
) -> Result<Vec<SupportedCipherSuite>, TlsError> {
    let known: Vec<&str> = all.iter().filter_map(tls12_name).collect();
    if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
        return Err(TlsError::UnknownCipherSuite {
            name: name.chars().take(100).collect(),
            known: known.join(", "),
        });
    }
    let is_wanted = |name: &str| names.is_empty() || names.iter().any(|wanted| wanted == name);
    let mut selected = all.to_vec();
    selected.retain(|suite| tls12_name(suite).is_none_or(is_wanted));
    Ok(selected)
}

fn tls12_name(suite: &SupportedCipherSuite) -> Option<&'static str> {
    match suite {
        SupportedCipherSuite::Tls12(_) => suite.suite().as_str(),
        SupportedCipherSuite::Tls13(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::provider;

    fn chosen(name: &str) -> Result<Vec<&'static str>, TlsError> {
        let suites = select(&provider().cipher_suites, &[name.to_owned()])?;
        Ok(suites.iter().filter_map(tls12_name).collect())
    }

    #[test]
    fn every_offered_name_selects_exactly_its_suite() {
        for key in ["ECDSA", "RSA"] {
            for cipher in [
                "AES_128_GCM_SHA256",
                "AES_256_GCM_SHA384",
                "CHACHA20_POLY1305_SHA256",
            ] {
                let name = format!("TLS_ECDHE_{key}_WITH_{cipher}");
                assert_eq!(chosen(&name).unwrap(), [name.as_str()]);
            }
        }
    }

    #[test]
    fn an_unknown_or_weak_suite_is_an_error() {
        for name in ["TLS_NULL_WITH_NULL_NULL", "TLS_RSA_WITH_AES_128_GCM_SHA256"] {
            let error = chosen(name).unwrap_err();
            assert!(
                matches!(error, TlsError::UnknownCipherSuite { .. }),
                "{error}"
            );
        }
    }
}
