//! cert show

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use holdfast_certs::{CertificateSummary, utc};
use serde_json::{Value, json};

use crate::{
    Exit, Failure,
    output::{self, Format, Style},
};

pub(super) fn run(files: &[PathBuf], style: Style) -> Result<(), Failure> {
    let (mut found, mut outcome) = (Vec::new(), Ok(()));
    for file in files {
        match CertificateSummary::read(file) {
            Ok(summaries) => found.extend(summaries.into_iter().map(|each| (file, each))),
            Err(error) => {
                output::write_stderr(format!("Error: {error}\n").as_bytes());
                outcome = Err(Failure::reported(Exit::Error));
            }
        }
    }
    let found = found.iter();
    let printed = if style.format == Format::Json {
        let list = found.map(|(file, summary)| as_json(file, summary));
        format!("{}\n", list.collect::<Value>())
    } else {
        let now = SystemTime::now();
        let texts = found.map(|(file, summary)| as_text(file, summary, now));
        texts.collect::<Vec<_>>().join("\n")
    };
    output::write_stdout(printed.as_bytes())?;
    outcome
}

fn as_json(file: &Path, summary: &CertificateSummary) -> Value {
    json!({
        "file": file.display().to_string(),
        "subject": summary.subject,
        "hosts": summary.hosts,
        "uris": summary.uris,
        "usage": usage(summary),
        "identifies": identity_text(summary),
        "issuer": summary.issuer,
        "serial": summary.serial_hex,
        "not_before": utc(summary.not_before),
        "not_after": utc(summary.not_after),
    })
}

fn as_text(file: &Path, summary: &CertificateSummary, now: SystemTime) -> String {
    let names = summary.hosts.iter().chain(&summary.uris);
    let rows = [
        ("Subject", summary.subject.clone()),
        ("Names", names.cloned().collect::<Vec<_>>().join(", ")),
        ("Usage", usage(summary).to_owned()),
        ("Identifies", identity_text(summary)),
        ("Issuer", summary.issuer.clone()),
        ("Serial", summary.serial_hex.clone()),
        ("Validity", validity(summary, now)),
    ];
    let mut text = format!("{}\n", file.display());
    for (label, value) in rows.iter().filter(|(_, value)| !value.is_empty()) {
        let mut line = format!("  {label:<11}");
        // A foreign certificate must not send escape sequences to the terminal.
        let value = value.replace(char::is_control, "\u{fffd}");
        for (at, word) in value.split(' ').enumerate() {
            if at > 0 && line.chars().count() + 1 + word.chars().count() > 80 {
                text.push_str(&format!("{line}\n"));
                line = " ".repeat(13);
            }
            line.push_str(&format!(" {word}"));
        }
        text.push_str(&format!("{line}\n"));
    }
    text
}

fn usage(summary: &CertificateSummary) -> &'static str {
    match (summary.server_auth, summary.client_auth) {
        _ if summary.is_ca => "CA",
        (Some(true), Some(true)) => "server and client",
        (Some(true), _) => "server",
        (_, Some(true)) => "client",
        (None, None) => "not restricted",
        _ => "neither server nor client",
    }
}

fn identity_text(summary: &CertificateSummary) -> String {
    if summary.is_ca {
        let tenant = summary.subject_tenant.as_ref();
        return tenant.map_or(String::new(), |name| {
            format!("the client CA of tenant {name}")
        });
    }
    if summary.client_auth == Some(false) {
        return "no user and no member".to_owned();
    }
    let user = match &summary.user {
        Ok(Some(named)) => match named.tenant.as_ref().or(summary.issuer_tenant.as_ref()) {
            Some(tenant) => format!("user {} of tenant {tenant}", named.user),
            None => format!("user {}", named.user),
        },
        Ok(None) => "no user: its holder logs in with a password".to_owned(),
        Err(error) => format!("no user: {error}"),
    };
    match &summary.member {
        Some(member) if summary.server_auth != Some(false) => {
            format!("member {member} ({user} where its CA is trusted for clients)")
        }
        _ => user,
    }
}

fn validity(summary: &CertificateSummary, now: SystemTime) -> String {
    let (start, end) = (utc(summary.not_before), utc(summary.not_after));
    if let Ok(wait) = summary.not_before.duration_since(now) {
        return format!(
            "NOT YET VALID: from {start} (in {}) to {end}",
            duration_text(wait)
        );
    }
    match summary.not_after.duration_since(now) {
        Ok(left) => format!("ends in {}, on {end}", duration_text(left)),
        Err(past) => format!("EXPIRED {} ago, on {end}", duration_text(past.duration())),
    }
}

/// A duration in the largest unit of which it has at least two, rounded.
fn duration_text(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [
        (365 * 86_400, "years"),
        (86_400, "days"),
        (3600, "hours"),
        (60, "minutes"),
    ];
    match units.iter().find(|(length, _)| seconds >= 2 * length) {
        Some((length, unit)) => format!("{} {unit}", (seconds + length / 2) / length),
        None if seconds == 1 => "1 second".to_owned(),
        None => format!("{seconds} seconds"),
    }
}
