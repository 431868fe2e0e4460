//! cert revoke, unrevoke and list-revoked

use std::{collections::HashSet, path::Path, time::Duration};

use holdfast_certs::{CertificateSummary, decimal_serial, normalize_serial, read_crl_entries};
use holdfast_proto::admin::{
    CertificateInUse, ListRevocationsRequest, Revocation, RevocationTarget, RevokeRequest,
    RevokeResponse, TenantCertificatesRequest, UnrevokeRequest,
};
use holdfast_runtime::terminal::escape_controls;
use serde_json::{Value, json};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    Exit, Failure,
    cli::{RevocationArgs, RevokeArgs},
    commands::{Context, bad_arguments, failed},
    output::{self, Format},
};

/// Small, because a tenant may have a low limit of the size of requests.
const TARGETS_PER_REVOKE: usize = 250;
/// See `UnrevokeRequest`.
const TARGETS_PER_UNREVOKE: usize = 25;
/// Of a million random hexadecimal numbers of this length, fewer than one has no letter.
const DECIMAL_DIGITS_MIN: usize = 30;

fn certificate(serial: String, ca_name_sha256: &[u8]) -> RevocationTarget {
    RevocationTarget {
        serial,
        ca_name_sha256: ca_name_sha256.to_vec().into(),
        ..Default::default()
    }
}

/// The revocation target for the first certificate in a file, and the tenant that its URI names.
/// That text is empty if the URI names none.
fn targets_of_file(path: &Path) -> Result<(Vec<RevocationTarget>, String), Failure> {
    let all = CertificateSummary::read(path).map_err(failed)?;
    let Some(first) = all
        .into_iter()
        .next()
        .filter(|it| !it.is_ca || it.subject != it.issuer)
    else {
        return bad_arguments(format!(
            "{} is a root CA, which cannot be revoked: replace it with `tenant set-client-ca`",
            path.display()
        ));
    };
    let tenant = first.user.ok().flatten().and_then(|user| user.tenant);
    Ok((
        vec![certificate(first.serial_hex, &first.issuer_sha256)],
        tenant.unwrap_or_default(),
    ))
}

/// What the flags select for revocation, and the tenant as in [`targets_of_file`].
fn targets(args: &RevocationArgs) -> Result<(Vec<RevocationTarget>, String), Failure> {
    let mut target = RevocationTarget::default();
    if let Some(path) = &args.file {
        return targets_of_file(path);
    } else if let Some(path) = &args.crl {
        let entries = read_crl_entries(path).map_err(failed)?.into_iter();
        return Ok((
            entries
                .map(|it| certificate(it.hex, &it.issuer_sha256))
                .collect(),
            String::new(),
        ));
    } else if let Some(serial) = &args.serial {
        // The server explains what is wrong with any other text.
        target.serial = normalize_serial(serial).unwrap_or_else(|| serial.clone());
    } else if let Some(name) = &args.subject {
        // `list-revoked` shows the issuer's URL, which has colons, and then a space.
        let separator = if name.starts_with("https://") {
            ' '
        } else {
            ':'
        };
        let Some((issuer, subject)) = name.split_once(separator) else {
            return bad_arguments(
                "--subject must be ISSUER:SUBJECT, such as corp:ada@example.com, or the issuer's URL, a space and the subject",
            );
        };
        (target.issuer, target.subject) = (issuer.to_owned(), subject.to_owned());
    } else {
        target.user = args.all_of.clone().unwrap_or_default();
    }
    Ok((vec![target], String::new()))
}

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

/// The certificates in use that have the serial number of a target, and a warning if a target
/// matches none. The server accepts any number, because it knows only certificates that have
/// connected. So a wrong number would otherwise look like a success.
async fn match_serials(
    context: &Context<'_>,
    args: &RevokeArgs,
    targets: &[RevocationTarget],
) -> Result<(Vec<CertificateInUse>, Option<String>), Failure> {
    let serials = targets.iter().map(|target| &*target.serial);
    let mut serials: HashSet<_> = serials.filter(|serial| !serial.is_empty()).collect();
    if serials.is_empty() {
        return Ok((Vec::new(), None));
    }
    let request = &TenantCertificatesRequest {
        user: None,
        allow_partial: true,
    };
    let in_use = match context.client.tenant_certificates(request).await {
        Ok(list) => list.certificates,
        // A failure of this check must not keep a leaked certificate valid.
        Err(error) => {
            let error = Failure::from(error);
            let warning = format!("cannot compare with the certificates in use: {error}");
            return Ok((Vec::new(), Some(warning)));
        }
    };
    let (matches, others): (Vec<_>, Vec<_>) =
        (in_use.into_iter()).partition(|it| serials.contains(&*it.serial));
    for certificate in &matches {
        serials.remove(&*certificate.serial);
    }
    let is_long = |serial: &String| serial.len() >= DECIMAL_DIGITS_MIN;
    let seems_decimal = |hex: &str| {
        args.target.serial.as_ref().is_some_and(is_long) || others.iter().any(|it| it.serial == hex)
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
    let (mut targets, tenant_uid) = targets(&args.target)?;
    if let (Some(time), [user]) = (&args.issued_before, &mut targets[..]) {
        user.issued_before_unix = unix_seconds(time)?;
    }
    let (matches, warning) = match_serials(context, args, &targets).await?;
    let send = async |part: &[RevocationTarget]| {
        let request = &RevokeRequest {
            targets: part.to_vec(),
            force: args.force,
            allow_unknown: args.allow_unknown,
            tenant_uid: tenant_uid.clone(),
        };
        Ok(context.client.revoke(request).await?)
    };
    let RevokeResponse { tenant, changed } = send_all(&targets, TARGETS_PER_REVOKE, send).await?;
    let known = (targets.len() as u64).saturating_sub(changed);
    let mut lines = vec![format!(
        "Revoked in tenant {tenant}: {changed} new, {known} already listed"
    )];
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
        &json!({"tenant": tenant, "changed": changed, "matches": matches}),
    )
}

pub(super) async fn unrevoke(context: &Context<'_>, args: &RevocationArgs) -> Result<(), Failure> {
    let send = async |part: &[RevocationTarget]| {
        let request = &UnrevokeRequest {
            targets: part.to_vec(),
        };
        Ok(context.client.unrevoke(request).await?)
    };
    let RevokeResponse { tenant, changed } =
        send_all(&targets(args)?.0, TARGETS_PER_UNREVOKE, send).await?;
    if changed == 0 {
        return Err(Failure::new(
            Exit::Error,
            format!("tenant {tenant} has no such revocation: see `cert list-revoked`"),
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
