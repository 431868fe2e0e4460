//! The commands that register the client CAs of a tenant. The owner of each CA must consent with a
//! proof: a certificate that the CA issues for the tenant's challenge, which is a text from the
//! cluster that identifies the tenant and this registration.

use std::time::SystemTime;

use holdfast_certs::{CaCertificate, Challenge, Consent};
use holdfast_proto::admin::{Tenant, TenantRegisterClientCasRequest, TenantSetClientCasRequest};

use super::{
    Context, bad_arguments, failed, items,
    tenant_files::certificates_pem,
    tenant_lookup::{get_by_name, get_own, show},
};
use crate::{
    Failure,
    cli::{ClientCaArgs, ConsentArgs},
    output,
};

/// The CAs of a command line, with what proves the consent of their owners.
pub(super) struct ClientCas {
    pem: String,
    pub(super) key_files: Vec<String>,
    accepts_platform_ca: bool,
    proof_pem: String,
}

impl ClientCas {
    /// These CAs in PEM, with the values of --ca-key and --accept-platform-ca.
    pub(super) fn new(args: &ConsentArgs, pem: String) -> ClientCas {
        ClientCas {
            pem,
            key_files: items(&args.ca_key).map(str::to_owned).collect(),
            accepts_platform_ca: args.accept_platform_ca,
            proof_pem: String::new(),
        }
    }

    fn read(args: &ClientCaArgs) -> Result<ClientCas, Failure> {
        let mut cas = ClientCas::new(&args.consent, certificates_pem(&args.pem_file)?);
        cas.proof_pem = items(&args.proof)
            .map(certificates_pem)
            .collect::<Result<_, _>>()?;
        Ok(cas)
    }

    fn consent(&self, challenge: &str) -> Result<Consent, Failure> {
        Ok(Consent {
            challenge: challenge.parse().map_err(failed)?,
            cas: CaCertificate::parse_all(self.pem.as_bytes(), SystemTime::now())
                .map_err(failed)?,
            accepts_platform_ca: self.accepts_platform_ca,
        })
    }

    /// Checks that the given keys can issue proofs, before a tenant and its challenge exist.
    pub(super) fn check_keys(&self) -> Result<(), Failure> {
        // No tenant with client CAs has the UID 0, so these proofs are worthless.
        self.proofs("none/0/0/0").map(drop)
    }

    /// The given proofs, and those that the given keys issue.
    fn proofs(&self, challenge: &str) -> Result<String, Failure> {
        if challenge.is_empty() {
            return Err(failed(
                "the client CAs of tenant default are those of --trusted-ca-file: for another tenant, connect as its root, or give its name to `tenant register-client-ca`",
            ));
        }
        let mut proofs = self.proof_pem.clone();
        for file in &self.key_files {
            proofs += &self
                .consent(challenge)?
                .prove(file.as_ref())
                .map_err(failed)?;
        }
        Ok(proofs)
    }

    /// Registers the CAs as an administrator of the platform.
    pub(super) async fn register(
        &self,
        context: &Context<'_>,
        tenant: &Tenant,
    ) -> Result<Option<Tenant>, Failure> {
        let request = TenantRegisterClientCasRequest {
            name: tenant.name.clone(),
            client_ca_pem: self.pem.clone(),
            accepts_platform_ca: self.accepts_platform_ca,
            proof_pem: self.proofs(&tenant.challenge)?,
        };
        let response = context.client.tenant_register_client_cas(&request);
        Ok(response.await?.tenant)
    }

    /// The remaining steps for a new tenant whose CAs are in `file`, a word for a shell.
    pub(super) fn next_steps(&self, tenant: &Tenant, file: &str) -> Result<String, Failure> {
        let challenge: Challenge = tenant.challenge.parse().map_err(failed)?;
        let flag = if self.accepts_platform_ca {
            " --accept-platform-ca"
        } else {
            ""
        };
        Ok(format!(
            "It accepts no client yet. The owner of each CA issues the proof that this command describes:\n\n  \
             holdfastctl tenant consent {challenge} {file}{flag}\n\n\
             Then register the CAs:\n\n  \
             holdfastctl tenant register-client-ca {} {file}{flag} --proof proof.crt\n",
            challenge.name
        ))
    }
}

pub(super) fn consent(
    challenge: &str,
    file: &str,
    args: &ConsentArgs,
    uid: Option<&str>,
) -> Result<(), Failure> {
    let cas = ClientCas::new(args, certificates_pem(file)?);
    let consent = cas.consent(challenge)?;
    check_uid(uid, &consent.challenge)?;
    if cas.key_files.is_empty() {
        return output::write_stdout(consent.to_string().as_bytes());
    }
    // The owner must see the text even if the proof goes to a file.
    output::write_stderr(consent.to_string().as_bytes());
    output::write_stdout(cas.proofs(challenge)?.as_bytes())
}

/// Checks that the challenge is for the tenant with the expected UID. The name proves nothing: a
/// platform administrator could give it to another tenant under their own control.
fn check_uid(uid: Option<&str>, challenge: &Challenge) -> Result<(), Failure> {
    match uid {
        // Generation 0 means that no CAs were registered yet.
        None if challenge.generation == 0 => Ok(()),
        None | Some("") => bad_arguments(
            "a tenant that is in use needs --uid: take its UID from your own records, not from the challenge or its sender",
        ),
        Some(uid) if u128::from_str_radix(uid, 16) == Ok(challenge.uid) => Ok(()),
        _ => Err(failed(
            "the challenge is for another tenant than --uid, even if the name is the same: do not issue a proof",
        )),
    }
}

pub(super) async fn register(
    context: &Context<'_>,
    name: &str,
    args: &ClientCaArgs,
) -> Result<(), Failure> {
    let cas = ClientCas::read(args)?;
    let tenant = get_by_name(context, name).await?;
    let tenant = cas.register(context, &tenant).await?;
    show(context, tenant, "Client CAs registered\n")
}

pub(super) async fn set(
    context: &Context<'_>,
    args: &ClientCaArgs,
    force: bool,
) -> Result<(), Failure> {
    let cas = ClientCas::read(args)?;
    let request = TenantSetClientCasRequest {
        proof_pem: match cas.key_files.is_empty() {
            true => cas.proof_pem,
            false => cas.proofs(&get_own(context).await?.challenge)?,
        },
        client_ca_pem: cas.pem,
        accepts_platform_ca: cas.accepts_platform_ca,
        force,
    };
    let response = context.client.tenant_set_client_cas(&request);
    show(context, response.await?.tenant, "Client CAs replaced\n")
}
