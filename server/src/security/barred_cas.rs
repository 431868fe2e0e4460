//! Keeps a tenant's CA from becoming the platform's (docs/operations/certificates.md).
//!
//! A CA in `--trusted-ca-file` has no rights of the platform while a tenant has registered it. But
//! the tenant can end that registration, and would then be the platform's root. A member with such
//! a file therefore refuses to change the tenant's CAs, and to delete or move the tenant. That is
//! not enough, because another member, with another file, may get the request. So the member also
//! *bars* the CA's key from the platform's rights for good, and records that in its data directory.

use holdfast_certs::ServerTls;
use holdfast_runtime::files;
use holdfast_storage::TenantId;
use std::cell::Cell;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use tonic::Status;

/// The file `barred-cas`. Each line has the SHA-256 of a public key, in hexadecimal. Only an
/// administrator can make it grow, by a change of `--trusted-ca-file`.
pub(crate) struct BarredCas<'a> {
    tls: &'a ServerTls,
    path: PathBuf,
    saved_count: Cell<usize>,
}

impl<'a> BarredCas<'a> {
    /// Bars the recorded keys, and those that are shared now. Must be called before the listeners
    /// accept clients or follow the changes of tenants.
    pub(crate) fn load(tls: &'a ServerTls, data_dir: &Path) -> Result<Self, String> {
        let path = data_dir.join("barred-cas");
        let text = match fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            read => Some(read.map_err(|error| format!("cannot read {}: {error}", path.display()))?),
        };
        // The file is never written without a key, so an empty one counts as an invalid line.
        for line in text.iter().flat_map(|text| text.trim_end().split('\n')) {
            let mut key = [0; 32];
            hex::decode_to_slice(line, &mut key).map_err(|_| {
                format!(
                    "{} is damaged. Make sure that --trusted-ca-file has only the platform's CAs, \
                     and then delete the damaged file",
                    path.display()
                )
            })?;
            tls.owned_cas().bar([key]);
        }
        let barred_cas = BarredCas {
            tls,
            path,
            saved_count: tls.owned_cas().barred().len().into(),
        };
        if let Err(problem) = barred_cas.update() {
            tracing::warn!(problem, "cannot use a CA of --trusted-ca-file");
        }
        Ok(barred_cas)
    }

    /// Bars the keys that are shared now. Must follow each reload, before the listeners adopt
    /// another change of a tenant. The error says what the administrator must do.
    pub(crate) fn update(&self) -> Result<(), String> {
        let (shared, cas) = (self.tls.shared_cas(), self.tls.owned_cas());
        cas.bar(shared.iter().map(|ca| ca.key_sha256));
        let barred = cas.barred();
        let mut unsaved = String::new();
        if barred.len() > self.saved_count.get() {
            let text = String::from_iter(barred.iter().map(|key| hex::encode(key) + "\n"));
            let temporary = self.path.with_extension("tmp");
            match files::replace(&self.path, &temporary, text.as_bytes(), 0o600) {
                Ok(()) => self.saved_count.set(barred.len()),
                Err(error) => unsaved = format!("; cannot write {}: {error}", self.path.display()),
            }
        }
        match shared.first() {
            None => Ok(()),
            Some(ca) => Err(format!(
                "{:?} is or was a tenant's CA, or above or below one: remove it from the file on \
                 all members{unsaved}",
                ca.subject
            )),
        }
    }
}

/// Refuses an action that may end the registration of a CA that the tenant shares with the
/// platform. Members that are added or restored later would not know that they must bar it.
pub(crate) fn check_not_shared(tls: &ServerTls, tenant: TenantId) -> Result<(), Status> {
    let shared = tls.shared_cas();
    match shared.iter().find(|ca| ca.owner == Some(tenant.0)) {
        None => Ok(()),
        Some(ca) => Err(Status::failed_precondition(format!(
            "etcdserver: the CA {:?} of --trusted-ca-file is a CA of the tenant, or above or below \
             one: the platform's administrator must first remove it from that file on all members",
            ca.subject
        ))),
    }
}
