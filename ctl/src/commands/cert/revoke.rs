//! cert revoke, unrevoke and list-revoked

use std::{collections::HashSet, time::Duration};

use holdfast_certs::{decimal_serial, is_surely_decimal};
use holdfast_proto::admin::{
    CertificateInUse, ListRevocationsRequest, Revocation, RevocationTarget, RevokeRequest,
    RevokeResponse, TenantCertificatesRequest, TenantCertificatesResponse, UnrevokeRequest,
};
use holdfast_runtime::terminal::escape_controls;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::revocation_targets::{Change, Selection};
use crate::{
    Exit, Failure,
    cli::{RevokeArgs, UnrevokeArgs},
    commands::{Context, bad_arguments},
    output::{self, Format},
};

/// Small, because a tenant may have a low limit of the size of requests.
const TARGETS_PER_REVOKE: usize = 250;
/// See `UnrevokeRequest`.
const TARGETS_PER_UNREVOKE: usize = 25;

fn unix_seconds(text: &str) -> Result<u64, Failure> {
    match OffsetDateTime::parse(text, &Rfc3339).map(|time| u64::try_from(time.unix_timestamp())) {
        Ok(Ok(seconds @ 1..)) => Ok(seconds),
        _ => bad_arguments(format!(
            "--issued-before {text:?} is not a time such as 2027-01-31T12:00:00Z"
        )),
    }
}

/// Sends the targets in parts, and adds up the responses. An empty CRL is one empty part.
async fn send_all(
    targets: &[RevocationTarget],
    per_request: usize,
    send: impl AsyncFn(&[RevocationTarget]) -> Result<RevokeResponse, Failure>,
) -> Result<RevokeResponse, Failure> {
    let mut parts = targets.chunks(per_request);
    let mut sum = send(parts.next().unwrap_or_default()).await?;
    for part in parts {
        let partial = |error| {
            Failure::new(
                Exit::Error,
                format!(
                    "only {} of {} entries were changed: {error}",
                    sum.changed,
                    targets.len()
                ),
            )
        };
        sum.changed += send(part).await.map_err(partial)?.changed;
    }
    Ok(sum)
}

/// The tenant's certificates in use, and its CAs.
async fn list_in_use(context: &Context<'_>) -> Result<TenantCertificatesResponse, Failure> {
    let request = &TenantCertificatesRequest {
        user: None,
        allow_partial: true,
    };
    Ok(context.client.tenant_certificates(request).await?)
}

/// The certificates in use that the targets revoke, and a warning if a target matches none. The
/// server accepts any number, because it knows only certificates that have connected. So a wrong
/// number would otherwise look like a success.
fn match_serials(
    args: &RevokeArgs,
    targets: &[RevocationTarget],
    in_use: Vec<CertificateInUse>,
) -> Result<(Vec<CertificateInUse>, Option<String>), Failure> {
    let named = targets
        .iter()
        .map(|it| (&*it.serial, &it.ca_name_sha256[..]));
    let named: HashSet<_> = named.collect();
    let (matches, others): (Vec<_>, Vec<_>) = in_use.into_iter().partition(|it| {
        // A target without a CA applies to any.
        named.contains(&(&it.serial, &it.ca_name_sha256)) || named.contains(&(&it.serial, &[]))
    });
    let mut serials: HashSet<_> = named.iter().map(|(serial, _)| *serial).collect();
    for certificate in &matches {
        serials.remove(&*certificate.serial);
    }
    let seems_decimal = |hex: &str| {
        args.target.serial.as_deref().is_some_and(is_surely_decimal)
            || others.iter().any(|it| it.serial == hex)
    };
    let warning = match (
        serials.len(),
        args.target.serial.as_deref().and_then(decimal_serial),
    ) {
        (0, _) => None,
        (_, Some(hex)) if !args.allow_unknown && seems_decimal(&hex) => {
            return bad_arguments(format!(
                "--serial must be hexadecimal, but this number seems to be decimal. Nothing was revoked: give --serial {hex}, or --allow-unknown if the number is hexadecimal"
            ));
        }
        (_, Some(hex)) => Some(format!(
            "no client certificate in use has this serial number. It was read as hexadecimal: if it is decimal, revoke --serial {hex}"
        )),
        (unknown, None) => Some(format!(
            "{unknown} of {} serial numbers match no client certificate in use: compare with `cert list`",
            targets.len()
        )),
    };
    Ok((matches, warning))
}

pub(super) async fn revoke(context: &Context<'_>, args: &RevokeArgs) -> Result<(), Failure> {
    let names_certificates = args.target.all_of.is_none() && args.target.subject.is_none();
    let in_use = if names_certificates {
        list_in_use(context).await
    } else {
        Ok(TenantCertificatesResponse::default())
    };
    let in_use = match in_use {
        Err(error) if args.target.crl.is_some() && args.issuer.is_empty() => return Err(error),
        listed => listed,
    };
    let known_cas = in_use.as_ref().map_or(&[][..], |listed| &listed.cas);
    let Selection {
        mut targets,
        tenant_uid,
        certificates,
        is_ca,
    } = Selection::new(&args.target, &args.issuer, known_cas, Change::Revoke)?;
    // The member that revokes does not know the intermediate CAs of the others' clients.
    let is_known = |target: &RevocationTarget| {
        let mut cas = known_cas.iter();
        cas.any(|ca| ca.name_sha256 == target.ca_name_sha256)
    };
    let allow_unknown = args.allow_unknown || targets.iter().all(is_known);
    if let (Some(time), [user]) = (&args.issued_before, &mut targets[..]) {
        user.issued_before_unix = unix_seconds(time)?;
    }
    let (matches, warning) = match in_use {
        Ok(_) if !names_certificates || is_ca => (Vec::new(), None),
        Ok(listed) => match_serials(args, &targets, listed.certificates)?,
        // A failure of this check must not keep a leaked certificate valid.
        Err(error) => {
            let warning = format!("cannot compare with the certificates in use: {error}");
            (Vec::new(), Some(warning))
        }
    };
    let send = async |part: &[RevocationTarget]| {
        let request = &RevokeRequest {
            targets: part.to_vec(),
            force: args.force,
            allow_unknown,
            tenant_uid: tenant_uid.clone(),
        };
        Ok(context.client.revoke(request).await?)
    };
    let RevokeResponse { tenant, changed } = send_all(&targets, TARGETS_PER_REVOKE, send).await?;
    let known = (targets.len() as u64).saturating_sub(changed);
    let mut lines = vec![format!(
        "Revoked in tenant {tenant}: {changed} new, {known} already listed"
    )];
    lines.extend_from_slice(&certificates);
    lines.extend(matches.iter().map(|it| {
        let (serial, user) = (&it.serial, &it.user);
        format!("Matches certificate {serial} of user {user:?}, which is in use")
    }));
    if let Some(warning) = warning {
        output::write_stderr(format!("Warning: {}\n", output::printable(&warning)).as_bytes());
    }
    let matches = Vec::from_iter(
        matches
            .iter()
            .map(|it| json!({"serial": it.serial, "user": it.user})),
    );
    if args.target.all_of.is_some() && args.issued_before.is_none() {
        // The revocation covers this whole second, and the next command may issue the replacement.
        tokio::time::sleep(Duration::from_secs(1)).await;
        lines.push(
            "New certificates of holdfastctl work at once. Others must not be valid before now."
                .to_owned(),
        );
    }
    show(
        context,
        &lines,
        &json!({"tenant": tenant, "changed": changed, "certificates": certificates, "matches": matches}),
    )
}

pub(super) async fn unrevoke(context: &Context<'_>, args: &UnrevokeArgs) -> Result<(), Failure> {
    let known_cas = match args.target.crl {
        Some(_) => list_in_use(context).await?.cas,
        None => Vec::new(),
    };
    let selection = Selection::new(&args.target, &args.issuer, &known_cas, Change::Unrevoke)?;
    let send = async |part: &[RevocationTarget]| {
        let request = &UnrevokeRequest {
            targets: part.to_vec(),
        };
        Ok(context.client.unrevoke(request).await?)
    };
    let RevokeResponse { tenant, changed } =
        send_all(&selection.targets, TARGETS_PER_UNREVOKE, send).await?;
    if changed == 0 {
        return Err(Failure::new(
            Exit::Error,
            format!(
                "tenant {tenant} has no such revocation: see `cert list-revoked`. A list of an intermediate CA may need --issuer"
            ),
        ));
    }
    show(
        context,
        &[format!("Revocations removed in tenant {tenant}: {changed}")],
        &json!({"tenant": tenant, "changed": changed}),
    )
}

pub(super) async fn list(context: &Context<'_>) -> Result<(), Failure> {
    let response = context
        .client
        .list_revocations(&ListRevocationsRequest {})
        .await?;
    let (mut lines, entries): (Vec<_>, Vec<_>) =
        response.revocations.into_iter().map(describe).unzip();
    if lines.is_empty() {
        lines.push(format!("Tenant {} has no revocations", response.tenant));
    }
    show(
        context,
        &lines,
        &json!({"tenant": response.tenant, "revocations": entries}),
    )
}

fn describe(entry: Revocation) -> (String, Value) {
    let utc = |seconds| output::utc_text(i64::try_from(seconds).unwrap_or(i64::MAX));
    let RevocationTarget {
        serial,
        ca_name_sha256,
        user,
        issued_before_unix,
        subject,
        issuer,
    } = entry.target.unwrap_or_default();
    let (what, mut json) = if !serial.is_empty() {
        (
            match ca_name_sha256.is_empty() {
                true => format!("client certificate {serial} of any CA"),
                false => format!("certificate {serial}"),
            },
            json!({"serial": serial, "ca_name_sha256": hex::encode(ca_name_sha256)}),
        )
    } else if !user.is_empty() {
        (
            format!(
                "certificates of user {user} issued before {}",
                utc(issued_before_unix)
            ),
            json!({"user": user, "issued_before_unix": issued_before_unix}),
        )
    } else {
        (
            format!("subject {issuer} {subject}"),
            json!({"issuer": issuer, "subject": subject}),
        )
    };
    let by = match entry.revoked_by.as_str() {
        "" => String::new(),
        name => format!(", by {name}"),
    };
    json["revoked_at_unix"] = entry.revoked_at_unix.into();
    json["revoked_by"] = entry.revoked_by.into();
    (format!("{} {what}{by}", utc(entry.revoked_at_unix)), json)
}

fn show(context: &Context<'_>, lines: &[String], json: &Value) -> Result<(), Failure> {
    let text = match context.style.format {
        Format::Json => format!("{json}\n"),
        _ => lines
            .iter()
            .map(|line| escape_controls(line.as_bytes()) + "\n")
            .collect(),
    };
    output::write_stdout(text.as_bytes())
}
