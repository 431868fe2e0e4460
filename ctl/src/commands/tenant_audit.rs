//! `tenant audit`. Standard output gets only records, so that it can be piped into `jq`.

use holdfast_proto::admin::{AuditCoverage, TenantAuditRequest};

use super::Context;
use crate::{Exit, Failure, cli::TenantAuditArgs, connect::Retry, output};

pub(super) async fn run(context: &Context<'_>, args: &TenantAuditArgs) -> Result<(), Failure> {
    let key = args.key_name.as_ref().or(args.key_prefix.as_ref());
    // An empty name is also a condition: it matches unauthenticated requests.
    let request = TenantAuditRequest {
        since: args.since.clone().unwrap_or_default(),
        until: args.until.clone().unwrap_or_default(),
        principal: args.principal.clone(),
        rpc: args.rpc.clone(),
        outcome: args.outcome.clone().unwrap_or_default(),
        allow_partial: args.allow_partial,
        key: key.cloned().unwrap_or_default().into(),
        key_is_prefix: args.key_prefix.is_some(),
        certificate: args.certificate.clone().unwrap_or_default(),
        changes: args.changes,
    };
    let mut pages = context
        .client
        .call(Retry::Safe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_audit(request).await }
        })
        .await?;
    let failed = |status| Failure::rpc(Exit::Error, &status);
    while let Some(page) = pages.message().await.map_err(failed)? {
        for record in page.records {
            output::write_stdout(format!("{record}\n").as_bytes())?;
        }
        if let Some(coverage) = &page.coverage {
            print_coverage(coverage);
        }
        for member in page.unanswered {
            note(&format!(
                "Warning: audit records are missing from member {:x} \"{}\": {}",
                member.member_id, member.name, member.reason
            ));
        }
    }
    Ok(())
}

fn print_coverage(AuditCoverage { from, to, gaps }: &AuditCoverage) {
    match from.as_str() {
        "" => note("Covered: no part of the requested period"),
        from => note(&format!("Covered: {from} to {to}")),
    }
    for gap in gaps {
        let from = match gap.from.as_str() {
            "" => "until".to_owned(),
            from => format!("{from} to"),
        };
        let member = match gap.member.as_str() {
            "" => String::new(),
            name => format!(" on {name}"),
        };
        note(&format!(
            "Gap ({}){member}: {from} {}: {}",
            gap.cause, gap.to, gap.reason
        ));
    }
}

fn note(text: &str) {
    output::write_stderr(format!("{}\n", output::printable(text)).as_bytes());
}
