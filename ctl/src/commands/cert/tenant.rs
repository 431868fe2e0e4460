//! cert create-ca and create-client for a tenant

use std::{path::Path, time::SystemTime};

use holdfast_certs::{Ca, CertificateSummary, IssueError, Issued, LeafRequest, utc};

use super::{
    cluster::{RENEW_ADVICE, file_stem, users},
    failed,
    files::{FilePlan, ca_dir, out_dir},
};
use crate::{
    Exit, Failure,
    cli::{CreateCaArgs, CreateClientArgs, Globals, IssueArgs},
    commands::{
        bad_arguments,
        tenant_files::{CA, CA_CERT, CA_KEY, ROOT, ROOT_CERT, ROOT_KEY},
    },
    go_syntax::quote,
    new_files::NewFiles,
    output::{self, ClientCertificate, CommandOutput, Style},
};

pub(super) fn create_ca(tenant: &str, args: &CreateCaArgs, style: Style) -> Result<(), Failure> {
    // The default of `--out` is the directory of the cluster's own CAs, so a tenant needs another.
    let out = args.out.as_deref().unwrap_or_default();
    if tenant.is_empty() || out.is_empty() {
        return bad_arguments("cert create-ca needs --tenant and --out");
    }
    let ca = Ca::for_tenant(tenant).map_err(failed)?;
    let request = LeafRequest::client("root").valid_for(args.root_validity);
    let root = ca.issue(&request).map_err(failed)?;
    let names = [CA_CERT, CA_KEY, ROOT_CERT, ROOT_KEY];
    let mut files = NewFiles::begin(Path::new(out), &names)?;
    files.add_pair(CA, &ca.own_pair())?;
    files.add_pair(ROOT, &root)?;
    files.keep();
    show(style, Path::new(out), "root", &root, [ROOT_CERT, ROOT_KEY])
}

/// Issues certificates for a tenant other than the caller's, whose CA the flags must locate.
pub(super) fn create_client(
    tenant: &str,
    args: &CreateClientArgs,
    style: Style,
) -> Result<(), Failure> {
    let (users, args) = (users(args)?, &args.issue);
    if args.out.is_none() && args.ca_dir.is_empty() {
        return bad_arguments("name the directory of the tenant's CA with --ca-dir or --out");
    }
    let dir = ca_dir(args)?;
    issue(&open_tenant_ca(dir, tenant)?, dir, &users, args, style)
}

/// The tenant of the caller's own certificate, and the directory in which its CA is expected.
/// `None` if the certificate names no tenant, or if the flags choose a CA of the platform.
pub(super) fn tenant_of_caller<'a>(
    globals: &'a Globals,
    args: &'a IssueArgs,
) -> Option<(String, &'a Path)> {
    let cert_file = Path::new(globals.tls.cert.as_ref()?);
    let own = first_in(cert_file)?;
    let tenant = own
        .issuer_tenant
        .or_else(|| own.user.ok()??.tenant)
        .filter(|name| name != "default")?;
    let ca_in = |dir: &Path| first_in(&dir.join(CA_CERT)).or_else(|| first_in(&dir.join("ca.crt")));
    // A directory that the flags name counts only if its CA is a tenant's. Without such a flag, the
    // CA is expected beside the caller's certificate.
    let chosen = match args.ca_dir.as_str() {
        "" => args
            .out
            .as_deref()
            .map(Path::new)
            .filter(|out| ca_in(out).is_some()),
        dir => Some(Path::new(dir)),
    };
    match chosen {
        Some(dir) => ca_in(dir)?.subject_tenant.map(|_| (tenant, dir)),
        None => Some((
            tenant,
            cert_file
                .parent()
                .filter(|dir| *dir != Path::new(""))
                .unwrap_or(Path::new(".")),
        )),
    }
}

/// Issues certificates with the CA of the caller's tenant. Otherwise a tenant's root would get
/// certificates for `default` from a CA in the working directory.
pub(super) fn create_clients_of_caller(
    tenant: &str,
    ca_dir: &Path,
    args: &CreateClientArgs,
    style: Style,
) -> Result<(), Failure> {
    let ca = open_tenant_ca(ca_dir, tenant).map_err(|failure| {
        let tenant = quote(tenant.as_bytes());
        failure.with_advice(format!(
            "Your certificate is of tenant {tenant}. Name the CA that is to sign with --ca-dir.\n"
        ))
    })?;
    issue(&ca, ca_dir, &users(args)?, &args.issue, style)
}

/// Writes a certificate for each user. An empty name stands for a certificate without a user.
fn issue(
    ca: &Ca,
    ca_dir: &Path,
    users: &[String],
    args: &IssueArgs,
    style: Style,
) -> Result<(), Failure> {
    let out = match args.out {
        Some(_) => out_dir(&args.out)?,
        None => ca_dir,
    };
    let (mut plan, mut all) = (FilePlan::new(args.renew), Vec::new());
    for user in users {
        for name in file_stems(ca, user, out, args.renew) {
            let request = LeafRequest::client(user).valid_for(args.validity);
            let issued = ca.issue(&request).map_err(failed)?;
            plan.add_pair(out, &name, &issued);
            all.push((user, issued, format!("{name}.crt"), format!("{name}.key")));
        }
    }
    plan.write(RENEW_ADVICE)?;
    all.iter()
        .try_for_each(|(user, issued, cert, key)| show(style, out, user, issued, [cert, key]))
}

/// The names of a user's files, without the extension. `tenant create --out` writes root's
/// certificate to `client.crt`, so a renewal replaces that file if it identifies the same user.
fn file_stems(ca: &Ca, user: &str, out: &Path, is_renewal: bool) -> Vec<String> {
    let is_of_user = |old: CertificateSummary| {
        old.issuer_tenant == ca.organization()
            && matches!(old.user, Ok(Some(holder)) if holder.user == user)
    };
    let mut stems = vec![file_stem(user)];
    if is_renewal && first_in(&out.join(ROOT_CERT)).is_some_and(is_of_user) {
        stems.retain(|stem| out.join(format!("{stem}.crt")).exists());
        stems.push(ROOT.to_owned());
    }
    stems
}

fn first_in(file: &Path) -> Option<CertificateSummary> {
    CertificateSummary::read(file).ok()?.into_iter().next()
}

fn show(
    style: Style,
    dir: &Path,
    user: &str,
    issued: &Issued,
    [cert, key]: [&str; 2],
) -> Result<(), Failure> {
    let path = |name: &str| dir.join(name).display().to_string();
    let since_1970 = issued.not_after.duration_since(SystemTime::UNIX_EPOCH);
    let certificate = ClientCertificate {
        user: user.to_owned(),
        cert_file: path(cert),
        key_file: path(key),
        serial: issued.serial_hex.clone(),
        expires_at_unix: since_1970.map_or(0, |since| since.as_secs()),
    };
    output::show(style, CommandOutput::ClientCertificate(&certificate))
}

/// Opens the client CA in `dir`, which must be that of the tenant: any other CA's certificates
/// would identify a user of another tenant, or nobody.
fn open_tenant_ca(dir: &Path, tenant: &str) -> Result<Ca, Failure> {
    let cert_file = dir.join(CA_CERT);
    let ca = Ca::read(dir, CA).map_err(|error| match error {
        IssueError::CaExpired { path, not_after } => Failure::new(
            Exit::Error,
            format!(
                "the CA in {} expired on {}; make a new one with `holdfastctl cert create-ca --tenant {tenant}`",
                path.display(),
                utc(not_after)
            ),
        ),
        error => failed(error),
    })?;
    match ca.organization() {
        Some(organization) if organization == tenant => Ok(ca),
        Some(organization) => {
            let organization = quote(organization.as_bytes());
            bad_arguments(format!(
                "{} is the CA of tenant {organization}, not of {}. If that is the tenant's previous name, give it as --tenant",
                cert_file.display(),
                quote(tenant.as_bytes())
            ))
        }
        None => bad_arguments(format!(
            "{} does not name a tenant: the subject needs one organization (O)",
            cert_file.display()
        )),
    }
}
