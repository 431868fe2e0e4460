//! Finds the clients of the source that the target would refuse.
//!
//! No server lists the credentials of its clients. So this tries the two kinds that it can: the
//! certificate of `--from-cert`, which stands for all of its CA, and no certificate.

use holdfast_client::{Error, ErrorKind, Outcome, RefusalReason, Retry};
use holdfast_proto::admin::{HealthRequest, TenantGetOwnRequest};
use tonic::Status;

use super::{side::ImportClient, users};
use crate::{Failure, cli::Globals, connect::Client};

/// What happens to a client that has not logged in.
#[derive(Debug, PartialEq)]
enum Reception {
    /// The server has answered. It names its tenant only to a certificate with a name.
    Connected { tenant: Option<String> },
    /// The handshake fails, for this reason.
    Refused(String),
    /// The attempt has failed for another reason.
    Unknown(String),
}

impl Reception {
    fn of_error(error: &Error) -> Reception {
        match error {
            _ if error.kind() == ErrorKind::Unreachable => Reception::Unknown(error.to_string()),
            _ if error.kind() == ErrorKind::Misconfigured => Reception::Refused(error.to_string()),
            // With TLS 1.3, a refused certificate shows only as a request whose connection breaks.
            Error::Request(status) if std::error::Error::source(status).is_some() => {
                Reception::Refused(error.to_string())
            }
            Error::Request(status) if !Outcome::of(status).is_temporary() => {
                let tenant = tenant_in_denial(status).map(str::to_owned);
                Reception::Connected { tenant }
            }
            _ => Reception::Unknown(error.to_string()),
        }
    }
}

/// The tenant that has denied a certificate whose name is none of its users.
fn tenant_in_denial(status: &Status) -> Option<&str> {
    let text = RefusalReason::text(status)?.strip_suffix(" does not have")?;
    Some(text.rsplit_once(", which tenant ")?.1)
}

/// Connects to the endpoints of `side`, with the certificate of `holder` or with none.
async fn connect(side: &Globals, holder: Option<&Globals>) -> Result<Reception, Failure> {
    let mut globals = side.clone();
    // Endpoints without a scheme keep their protocol.
    globals.tls.insecure_transport = !side.tls.is_default();
    globals.tls.cert = holder.and_then(|it| it.tls.cert.clone());
    globals.tls.key = holder.and_then(|it| it.tls.key.clone());
    globals.credentials = None;
    let client = Client::new(&globals)?.fork(|options| {
        // The advisor would try the endpoint's own host name.
        if globals.tls.server_name.is_some() {
            options.advisor = None;
        }
    });
    let health = client.call(Retry::Safe, |link| async move {
        link.admin().health(HealthRequest {}).await
    });
    Ok(match health.await {
        Ok(health) => Reception::Connected {
            tenant: Some(health.tenant),
        },
        Err(error) => Reception::of_error(&error),
    })
}

/// The host name at which the target's tenant accepts clients without a certificate.
async fn open_host_name(target: &ImportClient<'_>) -> Result<Option<String>, Failure> {
    let request = TenantGetOwnRequest::default();
    let own = target.call(|link| async move { link.tenants().tenant_get_own(request).await });
    let tenant = own.await?.tenant.unwrap_or_default();
    let is_open =
        tenant.certificates_optional_by_platform && tenant.certificates_optional_by_tenant;
    let by_uid = tenant.host_name.split_once('.').filter(|_| is_open);
    Ok(by_uid.map(|(_, domain)| format!("{}.{domain}", tenant.name)))
}

async fn problem_of_certificate(
    source: &Globals,
    target: &Globals,
    tenant: &str,
) -> Result<Option<String>, Failure> {
    let Some(file) = &source.tls.cert else {
        return Ok(None);
    };
    Ok(match connect(target, Some(source)).await? {
        Reception::Connected {
            tenant: Some(found),
        } if found == tenant => None,
        Reception::Connected {
            tenant: Some(other),
        } => Some(format!(
            "The certificate {file} leads to tenant {other:?} at the target. Issue new certificates, or let its clients log in at the tenant's host name."
        )),
        Reception::Connected { tenant: None } => Some(format!(
            "It is unknown to which tenant the certificate {file} leads at the target."
        )),
        Reception::Refused(_) => Some(format!(
            "The target refuses the certificate {file}, and so probably all of its CA. Add that CA with `tenant set-client-ca`, or issue new certificates."
        )),
        Reception::Unknown(cause) => Some(format!(
            "It is unknown whether the target accepts the certificate {file}: {cause}"
        )),
    })
}

async fn problem_of_passwords(
    source: &ImportClient<'_>,
    target: &ImportClient<'_>,
) -> Result<Option<String>, Failure> {
    // Clients without any credentials are the subject of --accept-missing-users.
    if !users::has_auth(source).await? {
        return Ok(None);
    }
    let mut at_host_name = target.globals().clone();
    at_host_name.tls.server_name = open_host_name(target).await?;
    let at_source = connect(source.globals(), None).await?;
    let at_target = connect(&at_host_name, None).await?;
    Ok(match (at_source, at_target, at_host_name.tls.server_name) {
        (Reception::Refused(_), ..) | (_, Reception::Connected { .. }, _) => None,
        (Reception::Unknown(cause), ..) | (_, Reception::Unknown(cause), None) => Some(format!(
            "It is unknown whether the source has clients with only a password that the target refuses: {cause}"
        )),
        (_, Reception::Refused(cause) | Reception::Unknown(cause), Some(host)) => Some(format!(
            "The source accepts clients with only a password, but they cannot connect to {host}: {cause}"
        )),
        (_, Reception::Refused(_), None) => Some(
            "The source accepts clients with only a password, but the target requires a certificate. Issue certificates, or run `tenant set-certificates optional` and let the clients use the tenant's host name."
                .to_owned(),
        ),
    })
}

/// A sentence for each kind of client that the source accepts, and the target `tenant` may not.
pub(super) async fn refused(
    source: &ImportClient<'_>,
    target: &ImportClient<'_>,
    tenant: &str,
) -> Result<Vec<String>, Failure> {
    let problems = [
        problem_of_certificate(source.globals(), target.globals(), tenant).await?,
        problem_of_passwords(source, target).await?,
    ];
    Ok(problems.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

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
