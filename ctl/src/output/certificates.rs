//! The output of `cert list`.

use holdfast_proto::admin::{CertificateInUse, TenantCertificatesResponse};
use serde_json::{Value, json};

use super::{Format, Style, table, utc};

const COLUMNS: [&str; 6] = [
    "user",
    "serial",
    "expires",
    "renew",
    "connections",
    "last used",
];

pub(crate) fn render(style: Style, list: &TenantCertificatesResponse) -> Vec<u8> {
    let (rows, mut out) = (
        Vec::from_iter(list.certificates.iter().map(row)),
        Vec::new(),
    );
    // Writing to a vector cannot fail.
    let _ = match style.format {
        Format::Json => return format!("{}\n", to_json(list)).into_bytes(),
        Format::Table => table::print_within(&COLUMNS, &rows, style.width, &mut out),
        _ => table::print_plain(&COLUMNS, &rows, &mut out),
    };
    out
}

fn row(certificate: &CertificateInUse) -> Vec<String> {
    let time = |unix: u64| i64::try_from(unix).map_or("-".to_owned(), utc::text);
    vec![
        match &*certificate.user {
            "" => "-".to_owned(),
            user => user.to_owned(),
        },
        certificate.serial.clone(),
        time(certificate.expires_at_unix),
        if certificate.needs_renewal {
            "now"
        } else {
            "-"
        }
        .to_owned(),
        certificate.connections.to_string(),
        time(certificate.last_used_at_unix),
    ]
}

fn to_json(list: &TenantCertificatesResponse) -> Value {
    let certificates = list.certificates.iter().map(|one| {
        json!({
            "user": one.user,
            "serial": one.serial,
            "expires_at_unix": one.expires_at_unix,
            "needs_renewal": one.needs_renewal,
            "connections": one.connections,
            "last_used_at_unix": one.last_used_at_unix,
        })
    });
    let unanswered = list.unanswered.iter().map(|member| {
        let id = format!("{:x}", member.member_id);
        json!({"id": id, "name": member.name, "reason": member.reason})
    });
    json!({
        "certificates": Vec::from_iter(certificates),
        "unanswered": Vec::from_iter(unanswered),
    })
}
