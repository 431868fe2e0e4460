//! The output of `--help` and `--help-all`, and the reference page of the settings.

use holdfast_runtime::terminal::{definitions, hanging, wrap};

use crate::table::{Key, ROWS, Row, Section, Support, ValueKind};

/// Which help text was requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Help {
    /// `--help`: the flags that most installations need.
    Common,
    /// `--help-all`: every flag with its default.
    All,
}

const ABOUT: &str = "Holdfast is a key-value store that speaks the etcd v3 API.";

const USAGE: [(&str, &str); 2] = [
    (
        "holdfast [--port PORT]",
        "quick start on localhost, with TLS; uses ./holdfast-data and ./holdfast-keys",
    ),
    ("holdfast FLAGS", "start a member; etcd's flags work"),
];

const SOURCES: &str = "A setting can be a flag (--x=value, --x value or -x), a variable, or a key in the file \
    that --config-file names. The variable of --foo-bar is ETCD_FOO_BAR, or HOLDFAST_FOO_BAR in the sections \
    called Holdfast. Flags override variables, and variables override the file.";

/// A flag of `--help`, the name of its value, and a description that fits beside them.
type FlagSummary = (Key, &'static str, &'static str);

#[rustfmt::skip]
const COMMON_FLAGS: [(&str, &[FlagSummary]); 6] = [
    ("Member", &[
        (Key::Name, "NAME", "name, unique in the cluster"),
        (Key::DataDir, "DIR", "where the data is stored"),
        (Key::ConfigFile, "FILE", "YAML file with these settings"),
        (Key::Profile, "strict|etcd", "strict starts with authentication on"),
        (Key::Port, "PORT", "port of the quick start (default 2379)"),
    ]),
    ("Clients", &[
        (Key::ListenClientUrls, "URLS", "where to listen for clients"),
        (Key::AdvertiseClientUrls, "URLS", "where clients reach this member"),
        (Key::CertFile, "FILE", "server certificate"),
        (Key::CertKeyFile, "FILE", "its private key"),
        (Key::TrustedCaFile, "FILE", "CA of the clients' certificates"),
        (Key::ClientCertAuth, "", "identify users by their certificates"),
        (Key::AllowPlaintext, "", "permit http:// beyond this machine"),
    ]),
    ("Cluster", &[
        (Key::ListenPeerUrls, "URLS", "where to listen for other members"),
        (Key::InitialAdvertisePeerUrls, "URLS", "where other members reach this one"),
        (Key::InitialCluster, "NAME=URL,...", "all members with their peer URLs"),
        (Key::InitialClusterState, "STATE", "new, or existing to join a cluster"),
        (Key::PeerCertFile, "FILE", "this member's certificate"),
        (Key::PeerCertKeyFile, "FILE", "its private key"),
        (Key::PeerTrustedCaFile, "FILE", "CA of the members' certificates"),
    ]),
    ("Data", &[
        (Key::EncryptionKeys, "SOURCE", "key that encrypts the data directory"),
        (Key::QuotaBackendBytes, "BYTES", "storage per tenant (default 2 GiB)"),
        (Key::AutoCompactionRetention, "TIME", "history to keep"),
        (Key::BackupUrl, "URL", "directory or bucket for backups"),
        (Key::BackupKeyFile, "FILE", "key that encrypts the backups"),
    ]),
    ("Logs and metrics", &[
        (Key::ListenMetricsUrls, "URLS", "where to serve /metrics and /health"),
        (Key::LogLevel, "LEVEL", "debug, info, warn or error"),
        (Key::LogFormat, "json|console", "format of log lines"),
        (Key::AuditLog, "DESTINATIONS", "file:PATH, stdout, syslog:... or none"),
    ]),
    ("Information", &[
        (Key::PrintConfig, "", "print each value and its origin"),
        (Key::Version, "", "print the version"),
        (Key::HelpAll, "", "print all flags, with their defaults"),
    ]),
];

impl Help {
    /// The text, in lines of at most `width` columns.
    #[must_use]
    pub fn text(self, width: usize) -> String {
        let usage = USAGE.map(|(line, about)| (line.to_owned(), about.to_owned()));
        let flags = match self {
            Self::Common => common(width),
            Self::All => all(width),
        };
        let (about, usage) = (wrap(ABOUT, width), definitions(&usage, width));
        format!("{about}\nUsage:\n{usage}{flags}")
    }
}

fn common(width: usize) -> String {
    let term = |(key, value, _): &FlagSummary| format!("--{} {value}", key.row().name);
    let summaries = COMMON_FLAGS.iter().flat_map(|(_, summaries)| *summaries);
    // All groups share their columns.
    let longest = summaries
        .map(|summary| term(summary).len())
        .max()
        .unwrap_or(0);
    let mut text = String::new();
    for (title, summaries) in COMMON_FLAGS {
        let entry =
            |summary: &FlagSummary| (format!("{:longest$}", term(summary)), summary.2.to_owned());
        let entries: Vec<_> = summaries.iter().map(entry).collect();
        text.push_str(&format!("\n{title}:\n{}", definitions(&entries, width)));
    }
    text + &wrap("\nThe client is holdfastctl, or etcdctl.", width)
}

fn rows_of(section: Section) -> impl Iterator<Item = &'static Row> {
    ROWS.iter().filter(move |row| row.section == section)
}

fn all(width: usize) -> String {
    let mut text = format!("\n{}", wrap(SOURCES, width));
    for section in Section::ALL {
        text.push_str(&format!("\n{}:\n", section.title()));
        for row in rows_of(section) {
            let flag = match row.kind {
                ValueKind::Anything => format!("--{}", row.name),
                _ => format!("--{} '{}'", row.name, row.default),
            };
            text.push_str(&hanging("  ", &flag, 2, width));
            text.push_str(&hanging("    ", &description(row), 4, width));
        }
    }
    text
}

/// The help of a row, with its choices, its unit, and whether it has an effect.
fn description(row: &Row) -> String {
    let mut sentences = vec![row.help.to_owned()];
    if let ValueKind::Choice(choices) = row.kind {
        let mut shown = choices.to_vec();
        shown.retain(|choice| !choice.is_empty());
        sentences.push(format!("One of {}.", shown.join(", ")));
    }
    if !row.unit.is_empty() {
        sentences.push(format!("In {}.", row.unit));
    }
    if let Some(strict) = row.strict {
        sentences.push(format!("In profile strict the default is '{strict}'."));
    }
    if row.is_shared {
        sentences.push("Must be the same on all members.".to_owned());
    }
    match row.support {
        Support::Ignored(why) | Support::Fixed(_, why) if !why.is_empty() => {
            sentences.push(format!("Accepted, without effect: {why}."));
        }
        Support::Refused(_, why) => sentences.push(format!("Not supported: {why}.")),
        _ => {}
    }
    sentences.extend(row.older.iter().map(|older| format!("Also --{older}.")));
    sentences.join(" ")
}

/// One setting, as the reference page describes it.
#[derive(Debug, Clone)]
pub struct SettingReference {
    /// The title of its section in `--help-all`.
    pub section: &'static str,
    /// The flag without dashes.
    pub name: &'static str,
    /// The default; empty for "not set".
    pub default: &'static str,
    /// The text of `--help-all`.
    pub description: String,
    /// The environment variable, if it has one.
    pub variable: Option<String>,
    /// The key in the configuration file as `section/key`, if it has one.
    pub file_key: Option<&'static str>,
}

/// All settings, in the order of `--help-all`.
#[must_use]
pub fn settings_reference() -> Vec<SettingReference> {
    let rows = Section::ALL.into_iter().flat_map(rows_of);
    rows.map(|row| SettingReference {
        section: row.section.title(),
        name: row.name,
        default: row.default,
        description: description(row),
        variable: row.variables().next().map(|(name, _)| name),
        file_key: row.keys().next().map(|(key, _)| key),
    })
    .collect()
}
