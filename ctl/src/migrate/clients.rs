//! Finds the clients of the source that the target would refuse.
//!
//! No server lists the credentials of its clients. So this tries the two kinds that it can: the
//! certificate of `--from-cert`, which stands for all of its CA, and no certificate.

use holdfast_client::{Error, ErrorKind, Outcome};
use holdfast_proto::admin::{HealthRequest, TenantGetOwnRequest};

use super::{side::ImportClient, users};
use crate::{Failure, cli::Globals, connect::Client};

/// What happens to a client that has not logged in.
#[derive(Debug, PartialEq)]
enum Reception {
    /// The server has answered. It names its tenant only if the certificate suffices for that.
    Connected {
        tenant: Option<String>,
    },
    Refused,
    /// The attempt has failed for another reason, which this names.
    Unknown(String),
}

impl Reception {
    fn of_error(error: &Error) -> Reception {
        match error {
            _ if error.kind() == ErrorKind::Unreachable => Reception::Unknown(error.to_string()),
            _ if error.kind() == ErrorKind::Misconfigured => Reception::Refused,
            // With TLS 1.3, a refused certificate shows only as a request whose connection breaks.
            Error::Request(status) if std::error::Error::source(status).is_some() => {
                Reception::Refused
            }
            Error::Request(status) if !Outcome::of(status).is_temporary() => {
                Reception::Connected { tenant: None }
            }
            _ => Reception::Unknown(error.to_string()),
        }
    }
}

/// Connects to the endpoints of `side`, with the certificate of `holder` or with none.
async fn connect(side: &Globals, holder: Option<&Globals>) -> Result<Reception, Failure> {
    let mut globals = side.clone();
    // Endpoints without a scheme keep their protocol.
    globals.tls.insecure_transport = !side.tls.is_default();
    globals.tls.cert = holder.and_then(|it| it.tls.cert.clone());
    globals.tls.key = holder.and_then(|it| it.tls.key.clone());
    globals.credentials = None;
    let client = Client::new(&globals)?;
    let health = client.attempt(|link| async move { link.admin().health(HealthRequest {}).await });
    Ok(match health.await {
        Ok(response) => Reception::Connected {
            tenant: Some(response.into_inner().tenant),
        },
        Err(error) => Reception::of_error(&error),
    })
}

async fn has_optional_certificates(target: &ImportClient<'_>) -> Result<bool, Failure> {
    let request = TenantGetOwnRequest::default();
    let own = target.call(|link| async move { link.tenants().tenant_get_own(request).await });
    let tenant = own.await?.tenant.unwrap_or_default();
    Ok(tenant.certificates_optional_by_platform && tenant.certificates_optional_by_tenant)
}

/// A sentence for each kind of client that the source accepts, and the target `tenant` does not.
pub(super) async fn refused(
    source_client: &ImportClient<'_>,
    target_client: &ImportClient<'_>,
    tenant: &str,
) -> Result<Vec<String>, Failure> {
    let source = source_client.globals();
    let target = target_client.globals();
    let mut problems = Vec::new();
    if let Some(file) = &source.tls.cert {
        match connect(target, Some(source)).await? {
            Reception::Refused => problems.push(format!(
                "The target refuses the certificate {file}, and so probably all of its CA. Add that CA with `tenant set-client-ca`, or issue new certificates."
            )),
            Reception::Connected { tenant: Some(other) } if other != tenant => problems.push(format!(
                "The certificate {file} leads to tenant {other:?} at the target. Issue new certificates, or let its clients log in at the tenant's host name."
            )),
            Reception::Connected { .. } => {}
            Reception::Unknown(cause) => problems.push(format!(
                "It is unknown whether the target accepts the certificate {file}: {cause}"
            )),
        }
    }
    // Clients without any credentials are the subject of --accept-missing-users.
    if users::has_auth(source_client).await? && !has_optional_certificates(target_client).await? {
        match (connect(source, None).await?, connect(target, None).await?) {
            (Reception::Refused, _) | (_, Reception::Connected { .. }) => {}
            (Reception::Connected { .. }, Reception::Refused) => problems.push(
                "The source accepts clients with only a password, but the target requires a certificate. Issue certificates, or run `tenant set-certificates optional` and let the clients use the tenant's host name."
                    .to_owned(),
            ),
            (Reception::Unknown(cause), _) | (_, Reception::Unknown(cause)) => problems.push(format!(
                "It is unknown whether the source has clients with only a password that the target refuses: {cause}"
            )),
        }
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;

    #[test]
    fn a_timeout_or_a_starting_member_is_no_refusal() {
        for status in [
            Status::deadline_exceeded("context deadline exceeded"),
            Status::unavailable("etcdserver: not ready"),
        ] {
            let unknown = Reception::Unknown(status.message().to_owned());
            assert_eq!(
                Reception::of_error(&Error::Request(status.clone())),
                unknown
            );
            assert_eq!(Reception::of_error(&Error::Connect(status)), unknown);
        }
    }
}
