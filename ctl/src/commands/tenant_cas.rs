//! The commands that register the client CAs of a tenant, with the proofs of their owners' consent.

use std::{fmt::Display, time::SystemTime};

use holdfast_certs::{CaCertificate, Challenge, Consent};
use holdfast_proto::admin::{Tenant, TenantRegisterClientCasRequest, TenantSetClientCasRequest};

use super::{
    Context, bad_arguments,
    tenant::{one, own, show},
    tenant_files::certificates_pem,
    text,
};
use crate::{Exit, Failure, cli::Read, connect::Retry, output};

/// The CAs of a command line, with what proves the consent of their owners.
pub(super) struct GivenCas {
    pub(super) pem: String,
    pub(super) key_files: Vec<String>,
    accepts_platform_ca: bool,
    proof_pem: String,
}

impl GivenCas {
    /// These CAs in PEM, with the values of --ca-key and --accept-platform-ca.
    pub(super) fn new(line: &Read, pem: String) -> GivenCas {
        GivenCas {
            pem,
            key_files: files(line, "ca-key").map(str::to_owned).collect(),
            accepts_platform_ca: line.flag("accept-platform-ca"),
            proof_pem: String::new(),
        }
    }

    fn read(line: &Read, file: &[u8]) -> Result<GivenCas, Failure> {
        let pem = certificates_pem(&text(file, "file name")?)?;
        Ok(GivenCas::new(line, pem))
    }

    fn with_proofs(mut self, line: &Read) -> Result<GivenCas, Failure> {
        self.proof_pem = files(line, "proof")
            .map(certificates_pem)
            .collect::<Result<_, _>>()?;
        Ok(self)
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
        let response = context.client.call(Retry::Unsafe, |link| {
            let request = request.clone();
            async move { link.tenants().tenant_register_client_cas(request).await }
        });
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

pub(super) fn consent(line: &Read) -> Result<(), Failure> {
    let [challenge, file] = line.positional() else {
        return bad_arguments("tenant consent command requires a challenge and a PEM file");
    };
    let (challenge, cas) = (text(challenge, "challenge")?, GivenCas::read(line, file)?);
    let consent = cas.consent(&challenge)?;
    check_uid(line, &consent.challenge)?;
    if cas.key_files.is_empty() {
        return output::write_stdout(consent.to_string().as_bytes());
    }
    // The owner must see the text even if the proof goes to a file.
    output::write_stderr(consent.to_string().as_bytes());
    output::write_stdout(cas.proofs(&challenge)?.as_bytes())
}

/// The platform's administrator can give the name of the owner's tenant to one that he controls.
fn check_uid(line: &Read, challenge: &Challenge) -> Result<(), Failure> {
    match line.text("uid") {
        "" if challenge.generation == 0 && !line.is_given("uid") => Ok(()),
        "" => bad_arguments(
            "a tenant that is in use needs --uid: take its UID from your own records, not from the challenge or its sender",
        ),
        uid if u128::from_str_radix(uid, 16) == Ok(challenge.uid) => Ok(()),
        _ => Err(failed(
            "the challenge is for another tenant than --uid, even if the name is the same: do not issue a proof",
        )),
    }
}

pub(super) async fn register(context: &Context<'_>) -> Result<(), Failure> {
    let line = context.line;
    let [name, file] = line.positional() else {
        return bad_arguments(
            "tenant register-client-ca command requires a tenant name and a PEM file",
        );
    };
    let cas = GivenCas::read(line, file)?.with_proofs(line)?;
    let tenant = one(context, &text(name, "tenant name")?).await?;
    let tenant = cas.register(context, &tenant).await?;
    show(context, tenant, "Client CAs registered\n")
}

pub(super) async fn set(context: &Context<'_>) -> Result<(), Failure> {
    let line = context.line;
    let [file] = line.positional() else {
        return bad_arguments("tenant set-client-ca command requires a PEM file as its argument");
    };
    let cas = GivenCas::read(line, file)?.with_proofs(line)?;
    let request = TenantSetClientCasRequest {
        proof_pem: match cas.key_files.is_empty() {
            true => cas.proof_pem,
            false => cas.proofs(&own(context).await?.challenge)?,
        },
        client_ca_pem: cas.pem,
        accepts_platform_ca: cas.accepts_platform_ca,
        force: line.flag("force"),
    };
    let response = context.client.call(Retry::Unsafe, |link| {
        let request = request.clone();
        async move { link.tenants().tenant_set_client_cas(request).await }
    });
    show(context, response.await?.tenant, "Client CAs replaced\n")
}

fn files<'a>(line: &'a Read, flag: &'static str) -> impl Iterator<Item = &'a str> {
    line.text(flag).split(',').filter(|file| !file.is_empty())
}

fn failed(error: impl Display) -> Failure {
    Failure::new(Exit::Error, error.to_string())
}
