//! status: the state and the problems of the cluster on one screen.

use std::{error::Error, path::Path};

use holdfast_certs::CertificateSummary;
use holdfast_client::status::{Certificate, ClusterStatus, Severity};
use holdfast_proto::problem::ProblemKind;
use holdfast_proto::{admin::HealthRequest, etcdserverpb::StatusRequest};
use tonic::{Code, Response, Status};

use super::Context;
use crate::{
    Exit, Failure,
    cli::TlsFiles,
    connect::{Link, Retry},
    output,
};

pub(super) async fn run(context: &Context<'_>) -> Result<(), Failure> {
    let client = &context.client;
    client.call(Retry::Safe, probe).await?;
    let status = ClusterStatus::read(client, &own_certificates(&client.globals().tls)).await;
    output::write_stdout(&output::status::render(context.style, &status))?;
    match status.severity {
        Severity::Healthy => Ok(()),
        Severity::Warning => Err(Failure::reported(Exit::Warnings)),
        Severity::Critical => Err(Failure::reported(Exit::Error)),
    }
}

/// etcd's RPCs cover only the caller's tenant. Fails if an administrator of the platform would
/// overlook problems of these `kinds` because of that.
pub(super) async fn check_other_tenants(
    context: &Context<'_>,
    kinds: &[ProblemKind],
) -> Result<(), Failure> {
    let health = match context.client.health(&HealthRequest {}).await {
        // etcd has no tenants.
        Err(error) if error.code() == Code::Unimplemented => return Ok(()),
        response => response?,
    };
    let problems = health.platform.into_iter().flat_map(|all| all.problems);
    let found: Vec<String> = problems
        .filter(|problem| problem.is_any_of(kinds))
        .map(|problem| holdfast_client::status::describe(&problem))
        .collect();
    if found.is_empty() {
        return Ok(());
    }
    let text = "this command covers only the tenant default: run holdfastctl status";
    Err(Failure::new(
        Exit::Error,
        format!("{text}\n{}", found.join("\n")),
    ))
}

/// Fails if no server responds. A refusal is no failure here, because the report explains it.
pub(super) async fn probe(link: Link) -> Result<Response<()>, Status> {
    match link.maintenance().status(StatusRequest {}).await {
        Err(status) if status.source().is_some() || status.code() == Code::Unimplemented => {
            Err(status)
        }
        _ => Ok(Response::new(())),
    }
}

/// The certificates in a file; none if it cannot be read.
pub(super) fn read_certificates(path: Option<&str>) -> Vec<CertificateSummary> {
    let found = path.map(|path| CertificateSummary::read(Path::new(path)));
    found.and_then(Result::ok).unwrap_or_default()
}

/// The certificates of the TLS flags whose expiry is reported.
pub(super) fn own_certificates(files: &TlsFiles) -> Vec<Certificate> {
    let own = read_certificates(files.cert.as_deref());
    let authorities = read_certificates(files.ca.as_deref());
    // A bundle often keeps old CAs that nothing needs any more.
    let ends = [
        (
            "your client certificate",
            own.iter().min_by_key(|c| c.not_after),
        ),
        (
            "the CA in --cacert",
            authorities.iter().max_by_key(|c| c.not_after),
        ),
    ];
    let certificates = ends.into_iter().filter_map(|(name, found)| {
        let found = found?;
        Some(Certificate {
            name: name.to_owned(),
            not_after: found.not_after,
            notice: holdfast_certs::expiry_notice(found.not_before, found.not_after),
        })
    });
    certificates.collect()
}
