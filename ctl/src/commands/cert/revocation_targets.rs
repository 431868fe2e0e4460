//! What the arguments of `cert revoke` and `cert unrevoke` select.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use holdfast_certs::{CaKey, CertificateSummary, UnverifiedCrl, certificates_in, normalize_serial};
use holdfast_proto::admin::{IssuingCa, RevocationTarget};

use crate::{
    Failure,
    cli::RevocationArgs,
    commands::{bad_arguments, failed},
};

/// The credentials that a command concerns.
#[derive(Default)]
pub(super) struct Selection {
    pub(super) targets: Vec<RevocationTarget>,
    /// The tenant that the certificates' URIs name. Empty if they name none.
    pub(super) tenant_uid: String,
    /// A description of each certificate that a file or `--serial` names.
    pub(super) certificates: Vec<String>,
    /// Whether the one target is a CA.
    pub(super) is_ca: bool,
}

/// The direction of a change. It decides what a revocation list without a known signer means.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Change {
    Revoke,
    Unrevoke,
}

impl Selection {
    /// `known_cas` are those of the tenant, among which the signer of a list is sought.
    pub(super) fn new(
        args: &RevocationArgs,
        issuer_files: &[PathBuf],
        known_cas: &[IssuingCa],
        change: Change,
    ) -> Result<Selection, Failure> {
        if let Some(path) = &args.file {
            return Selection::of_certificates(path);
        }
        let targets = match &args.crl {
            Some(path) => {
                targets_of_lists(path, (&keys_of(known_cas), &keys_in(issuer_files)?), change)?
            }
            None => vec![named_target(args)?],
        };
        let describe = |serial| {
            format!("Client certificate {serial} of any CA. A CA is revoked only by its file")
        };
        Ok(Selection {
            targets,
            certificates: args.serial.iter().map(describe).collect(),
            ..Selection::default()
        })
    }

    /// The clients' certificates in a file, or a CA if the file has nothing else. Tools write
    /// chains in either order, and revoking a CA locks out all its clients.
    fn of_certificates(path: &Path) -> Result<Selection, Failure> {
        let all = CertificateSummary::read(path).map_err(failed)?;
        let file = path.display();
        // A root of X.509 version 1 cannot say that it is a CA.
        let is_ca = |it: &CertificateSummary| {
            let mut others = all.iter().filter(|other| other.subject != it.subject);
            it.is_ca || others.any(|other| other.issuer == it.subject)
        };
        let clients = Vec::from_iter(all.iter().filter(|it| !is_ca(it)));
        let selected = match all.as_slice() {
            _ if !clients.is_empty() => clients,
            [root] if root.subject == root.issuer => {
                return bad_arguments(format!(
                    "{file} is a root CA, which cannot be revoked: replace it with `tenant set-client-ca`"
                ));
            }
            [intermediate] => vec![intermediate],
            _ => {
                return bad_arguments(format!(
                    "{file} has {} CAs and no client certificate: for a CA with all its clients, give a file that has only that CA",
                    all.len()
                ));
            }
        };
        let tenant_of = |it: &&CertificateSummary| it.user.clone().ok()??.tenant;
        let mut tenants = BTreeSet::from_iter(selected.iter().filter_map(tenant_of));
        if tenants.len() > 1 {
            return bad_arguments(format!(
                "{file} has certificates of several tenants: give each its own file"
            ));
        }
        let describe = |it: &&CertificateSummary| {
            let serial = &it.serial_hex;
            let subject = &it.subject;
            if it.is_ca {
                format!("CA {serial} ({subject}), with all certificates below it")
            } else {
                format!("Certificate {serial} ({subject})")
            }
        };
        let target = |it: &&CertificateSummary| certificate(&it.serial_hex, &it.issuer_sha256);
        Ok(Selection {
            targets: selected.iter().map(target).collect(),
            tenant_uid: tenants.pop_first().unwrap_or_default(),
            certificates: selected.iter().map(describe).collect(),
            is_ca: selected.iter().all(|it| it.is_ca),
        })
    }
}

fn certificate(serial: &str, ca_name_sha256: &[u8; 32]) -> RevocationTarget {
    RevocationTarget {
        serial: serial.to_owned(),
        ca_name_sha256: ca_name_sha256.to_vec().into(),
        ..Default::default()
    }
}

fn keys_of(cas: &[IssuingCa]) -> Vec<CaKey> {
    let keys = cas.iter().filter_map(|ca| {
        Some(CaKey {
            name_sha256: ca.name_sha256[..].try_into().ok()?,
            public_key: ca.public_key.to_vec(),
        })
    });
    keys.collect()
}

fn keys_in(files: &[PathBuf]) -> Result<Vec<CaKey>, Failure> {
    let mut cas = Vec::new();
    for file in files {
        let certificates = certificates_in(file).map_err(failed)?;
        cas.extend(
            certificates
                .iter()
                .filter_map(|der| CaKey::of_certificate(der)),
        );
    }
    Ok(cas)
}

/// The entries of the lists in a file. A revocation names the CA as its certificates do, which the
/// list need not do. So the name is taken from the CA whose key has signed the list.
fn targets_of_lists(
    path: &Path,
    (known, given): (&[CaKey], &[CaKey]),
    change: Change,
) -> Result<Vec<RevocationTarget>, Failure> {
    let mut entries = BTreeSet::new();
    let lists = UnverifiedCrl::read(path).map_err(failed)?;
    for list in &lists {
        let signers = known.iter().chain(given).filter(|ca| list.is_signed_by(ca));
        let mut names = BTreeSet::from_iter(signers.map(|ca| ca.name_sha256));
        if change == Change::Unrevoke {
            // The entries of a CA that the tenant no longer has must be removable, too.
            names.insert(list.issuer_sha256);
        } else if names.is_empty() {
            return Err(failed(format!(
                "{}: the tenant knows no CA that has signed the list of {:?}, so nothing was revoked. Use the credentials of the right tenant, or give the certificate of an intermediate CA as --issuer",
                path.display(),
                list.issuer
            )));
        }
        // A file may have a later certificate of the CA, whose name has another encoding than in
        // its clients' certificates. The list then has theirs.
        if !known.iter().any(|ca| list.is_signed_by(ca)) {
            names.insert(list.issuer_sha256);
        }
        for name in names {
            entries.extend(list.serials.iter().map(|serial| (serial, name)));
        }
    }
    let entries = entries.iter();
    Ok(entries
        .map(|(serial, name)| certificate(serial, name))
        .collect())
}

/// The target of `--serial`, `--subject` or `--all-of`.
fn named_target(args: &RevocationArgs) -> Result<RevocationTarget, Failure> {
    let mut target = RevocationTarget::default();
    if let Some(serial) = &args.serial {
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
        target.issuer = issuer.to_owned();
        target.subject = subject.to_owned();
    } else {
        target.user = args.all_of.clone().unwrap_or_default();
    }
    Ok(target)
}
