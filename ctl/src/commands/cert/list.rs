//! cert list: the client certificates in use.

use holdfast_proto::admin::TenantCertificatesRequest;

use crate::{Exit, Failure, commands::Context, output};

pub(super) async fn run(context: &Context<'_>, user: Option<String>) -> Result<(), Failure> {
    let request = &TenantCertificatesRequest {
        user,
        allow_partial: true,
    };
    let list = context.client.tenant_certificates(request).await?;
    output::write_stdout(&output::certificates::render(context.style, &list))?;
    if list.unanswered.is_empty() {
        return Ok(());
    }
    let members = list
        .unanswered
        .iter()
        .map(|it| format!("member {:x} \"{}\": {}", it.member_id, it.name, it.reason));
    let members = output::printable(&Vec::from_iter(members).join("; "));
    Err(Failure::new(
        Exit::Error,
        format!("certificates are missing from {members}"),
    ))
}
