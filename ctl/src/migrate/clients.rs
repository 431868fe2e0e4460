//! Finds the clients of the source that the target would refuse.
//!
//! No server lists the credentials of its clients. So this tries the two kinds that it can: the
//! certificate of `--from-cert`, which stands for all of its CA, and no certificate.

use holdfast_client::{Error, Outcome};
use holdfast_proto::admin::{HealthRequest, TenantGetOwnRequest};

use super::{side::ImportClient, users};
use crate::{Failure, cli::Globals, connect::Client};

/// What happens to a client that has not logged in.
enum Reception {
    /// The server has answered. It names its tenant only if the certificate suffices for that.
    Connected {
        tenant: Option<String>,
    },
    Refused,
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
        Err(Error::Request(status)) if is_answer(&status) => Reception::Connected { tenant: None },
        Err(_) => Reception::Refused,
    })
}

/// With TLS 1.3, a refused certificate shows only as a request whose connection breaks.
fn is_answer(status: &tonic::Status) -> bool {
    std::error::Error::source(status).is_none() && !Outcome::of(status).is_temporary()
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
        }
    }
    // Clients without any credentials are the subject of --accept-missing-users.
    if users::has_auth(source_client).await?
        && matches!(connect(source, None).await?, Reception::Connected { .. })
        && matches!(connect(target, None).await?, Reception::Refused)
        && !has_optional_certificates(target_client).await?
    {
        problems.push(
            "The source accepts clients with only a password, but the target requires a certificate. Issue certificates, or run `tenant set-certificates optional` and let the clients use the tenant's host name."
                .to_owned(),
        );
    }
    Ok(problems)
}
