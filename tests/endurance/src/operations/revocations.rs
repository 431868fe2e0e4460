//! Operations that end a credential: `docs/reference/access-file.md` and
//! `docs/operations/certificates.md`.

use super::{
    revoked::{Credential, PREFIX, check_revocation},
    subject::{Claim, Subject, create_directory, unique_name},
};
use crate::{
    activity::{Activity, Outcome},
    retry::retry,
};
use anyhow::Result;
use futures::future::select_ok;
use holdfast_certs::{Ca, LeafRequest, utc};
use holdfast_harness::cluster::lazy_client;
use rand::RngExt;
use std::{
    fs,
    future::ready,
    path::PathBuf,
    time::{Duration, SystemTime},
};

const VALIDITY: Duration = Duration::from_secs(365 * 86_400);
const PASSWORD: &str = "correct-horse-battery";

/// A user who exists for one operation, and gets a certificate for it.
struct Visitor {
    subject: Subject,
    name: String,
    directory: PathBuf,
}

impl Visitor {
    /// Begins the activity. The certificate names the user if `is_named` is set.
    fn begin(activity: &mut Activity, is_named: bool) -> Result<Option<Self>> {
        let Some(subject) = Subject::choose(activity, Claim::Credentials) else {
            return Ok(None);
        };
        activity.begin(subject.name());
        let (name, directory) = (unique_name(activity), create_directory(activity)?);
        let ca = Ca::read(&subject.tenant.access().directory, "client-ca")?;
        let user = if is_named { name.as_str() } else { "" };
        let issued = ca.issue(&LeafRequest::client(user).valid_for(VALIDITY))?;
        issued.write(&directory, "visitor")?;
        Ok(Some(Self {
            subject,
            name,
            directory,
        }))
    }

    fn credential(&self, token: Option<String>) -> Result<Credential> {
        Ok(Credential {
            label: self.name.clone(),
            tenant: self.subject.tenant.clone(),
            tls: self
                .subject
                .home()
                .tls(&self.directory.join("visitor.crt"))?,
            token,
        })
    }

    async fn log_in(&self) -> Result<Credential> {
        let tls = self.credential(None)?.tls;
        let logins = self.subject.home().members.iter().map(|member| {
            let client = lazy_client(member.ports.client, Some(tls.clone()));
            Box::pin(async move { client.authenticate(&self.name, PASSWORD).await })
        });
        self.credential(Some(select_ok(logins).await?.0))
    }

    /// Applies an access file with `entries` and the role `visitor`. With `--auth-revision`, an
    /// attempt that has timed out cannot undo a later change.
    async fn apply(&self, entries: String) -> Result<String> {
        let file = self.directory.join("access.yaml");
        let role = format!("visitor: {{permissions: [{{access: readwrite, prefix: {PREFIX}}}]}}");
        fs::write(&file, format!("roles:\n  {role}\n{entries}\n"))?;
        let command = format!("access apply -f {} --auth-revision", file.display());
        retry(|| async {
            let ctl = self.subject.ctl();
            let status = ctl.json("auth status").await?;
            ctl.run(&format!("{command}={}", status["authRevision"]))
                .await
        })
        .await
    }

    async fn set_roles(&self, roles: &str) -> Result<String> {
        self.apply(format!("users:\n  {}: {{roles: [{roles}]}}", self.name))
            .await
    }
}

/// Gives a role to a user with a certificate or a password, and takes it away again.
pub(super) async fn grant_and_withdraw(activity: &mut Activity) -> Result<Outcome> {
    let has_password = activity.random.random_bool(0.5);
    let Some(visitor) = Visitor::begin(activity, !has_password)? else {
        return Ok(Outcome::Abandoned);
    };
    let Visitor { subject, name, .. } = &visitor;
    if has_password {
        retry(|| async {
            // This also fails if an earlier attempt has added the user.
            let _ = subject
                .ctl()
                .run(&format!("user add {name}:{PASSWORD}"))
                .await;
            subject.ctl().run(&format!("user get {name}")).await
        })
        .await?;
    }
    visitor.set_roles("visitor").await?;
    let obtain = || async {
        match has_password {
            true => visitor.log_in().await,
            false => visitor.credential(None),
        }
    };
    check_revocation(subject, obtain, visitor.set_roles("")).await?;
    Ok(Outcome::Completed)
}

/// Revokes a certificate, all certificates of a user, or a subject of an issuer. The role stays.
pub(super) async fn revoke(activity: &mut Activity) -> Result<Outcome> {
    let has_token = activity.random.random_ratio(1, 3);
    let Some(visitor) = Visitor::begin(activity, !has_token)? else {
        return Ok(Outcome::Abandoned);
    };
    let Visitor {
        subject,
        name,
        directory,
    } = &visitor;
    let (target, token) = if has_token {
        let (services, uid) = (&subject.world.services, &subject.tenant.uid);
        let url = services.provider.add("visitors");
        // The audience serves as the group of all visitors, so that the earlier ones stay bound.
        let audience = format!("visitors-{uid}");
        let issuer = format!(
            "issuers:\n  visitors: {{url: '{url}', audience: {audience}, groups-claim: aud, \
             groups: {{{audience}: [visitor]}}}}"
        );
        visitor.apply(issuer).await?;
        let token = services.token(&url, name, &audience);
        (format!("--subject=visitors:{name}"), Some(token))
    } else {
        visitor.set_roles("visitor").await?;
        // The default is the time of a member, whose clock may be behind.
        let now = utc(SystemTime::now() + Duration::from_secs(1));
        match activity.random.random_bool(0.5) {
            true => (format!("--all-of={name} --issued-before={now}"), None),
            false => (format!("{}/visitor.crt", directory.display()), None),
        }
    };
    let obtain = || ready(visitor.credential(token.clone()));
    check_revocation(
        subject,
        obtain,
        subject.run(&format!("cert revoke {target}")),
    )
    .await?;
    Ok(Outcome::Completed)
}

/// Registers a new CA beside the old one, gives it to the clients, and removes the old one.
pub(super) async fn replace_tenant_ca(activity: &mut Activity) -> Result<Outcome> {
    let Some(visitor) = Visitor::begin(activity, true)? else {
        return Ok(Outcome::Abandoned);
    };
    let Visitor {
        subject, directory, ..
    } = &visitor;
    visitor.set_roles("visitor").await?;
    let (old, new) = (subject.tenant.access(), directory.display());
    let create = format!("cert create-ca --tenant={} --out={new}", old.name);
    subject.ctl().run(&create).await?;
    let [old_ca, new_ca] = [&old.directory, directory].map(|it| fs::read(it.join("client-ca.crt")));
    fs::write(directory.join("both.crt"), [old_ca?, new_ca?].concat())?;
    let add = format!("tenant set-client-ca {new}/both.crt --ca-key={new}/client-ca.key");
    subject.run(&add).await?;
    subject
        .tenant
        .update(|access| access.directory.clone_from(directory));

    let obtain = || ready(visitor.credential(None));
    let remove = format!("tenant set-client-ca {new}/client-ca.crt");
    check_revocation(subject, obtain, subject.run(&remove)).await?;
    Ok(Outcome::Completed)
}
