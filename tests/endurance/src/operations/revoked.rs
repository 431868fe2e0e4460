//! Checks that no revoked credential works: neither on its open connections, nor later, after
//! whatever has happened to its tenant.

use super::subject::Subject;
use crate::{retry::retry, tenant::Tenant, world::World};
use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use holdfast_certs::ClientTls;
use holdfast_harness::{
    Raw, RawWatch,
    cluster::lazy_client,
    watch_prefix,
    wire::{del, get, put},
};
use parking_lot::Mutex;
use rand::seq::IndexedRandom;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep, timeout, timeout_at};

const CHECK: &str = "revoked";
/// The keys that each credential may read and write. They change all the time.
pub(super) const PREFIX: &str = "/registry/";
/// Only revoked credentials try to create this key.
const FORGED_KEY: &str = "/registry/forged";
/// A member that takes longer is not asked further.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// All credentials whose revocation was acknowledged.
static REVOKED: Mutex<Vec<Arc<Credential>>> = Mutex::new(Vec::new());

pub(super) struct Credential {
    /// Names it in findings.
    pub(super) label: String,
    pub(super) tenant: Arc<Tenant>,
    pub(super) tls: ClientTls,
    pub(super) token: Option<String>,
}

/// A connection on which a credential has worked.
struct Session {
    client: Raw,
    watch: RawWatch,
    member: String,
}

impl Credential {
    fn client(&self, port: u16) -> Raw {
        let client = lazy_client(port, Some(self.tls.clone()));
        match &self.token {
            Some(token) => client.with_token(token),
            None => client,
        }
    }

    async fn open_session(&self, port: u16, member: String) -> Result<Session> {
        let client = self.client(port);
        timeout(PROBE_TIMEOUT, client.range(get(PREFIX))).await??;
        timeout(PROBE_TIMEOUT, client.delete(del(FORGED_KEY))).await??;
        let mut watch = RawWatch::open(&client);
        watch.request(watch_prefix(PREFIX)).await;
        let first = timeout(PROBE_TIMEOUT, watch.message()).await??;
        let first = first.context("the watch has ended")?;
        ensure!(!first.canceled, "{}", first.cancel_reason);
        Ok(Session {
            client,
            watch,
            member,
        })
    }

    /// The read is linearizable, because a member that is cut off may serve others.
    async fn probe(&self, world: &World, client: &Raw, member: &str) {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, client.range(get(PREFIX))).await {
            self.report(world, member, "reads");
        }
    }

    /// If the write is applied without a response, the checker finds a revision without a cause.
    async fn probe_write(&self, world: &World, client: &Raw, member: &str) {
        if let Ok(Ok(_)) = timeout(PROBE_TIMEOUT, client.put(put(FORGED_KEY, ""))).await {
            self.report(world, member, "writes");
        }
    }

    /// Checks that a session gets no event after `revision`, and can neither read nor write.
    async fn check_ended(&self, world: &World, mut session: Session, revision: i64) {
        // Both at once, because a read waits until a lagging member has caught up.
        let (client, member) = (&session.client, &session.member);
        tokio::join!(
            self.probe(world, client, member),
            self.probe_write(world, client, member)
        );
        let deadline = Instant::now() + PROBE_TIMEOUT;
        while let Ok(Ok(Some(response))) = timeout_at(deadline, session.watch.message()).await {
            let mut changes = response.events.iter().filter_map(|event| event.kv.as_ref());
            if changes.any(|change| change.mod_revision > revision) {
                return self.report(world, &session.member, "gets later events");
            }
        }
    }

    fn report(&self, world: &World, member: &str, action: &str) {
        let (label, name) = (&self.label, self.tenant.access().name);
        let text = format!("the credential of {label} in {name} still {action} on {member}");
        world.journal.finding(CHECK, text);
    }
}

/// Gets a credential from `obtain`, proves that it works, awaits `revocation`, and checks the
/// effect. `obtain` is repeated, because a token ends when its tenant moves.
pub(super) async fn check_revocation<F: Future<Output = Result<Credential>>>(
    subject: &Subject,
    obtain: impl Fn() -> F,
    revocation: impl Future<Output = Result<String>>,
) -> Result<()> {
    let (credential, sessions) = retry(|| async {
        let credential = obtain().await?;
        let members = subject.home().members.clone();
        let opening = members
            .iter()
            .map(|it| credential.open_session(it.ports.client, it.name.clone()));
        let mut sessions = join_all(opening).await;
        if sessions.iter().any(Result::is_ok) {
            sessions.retain(Result::is_ok);
        }
        Ok((
            credential,
            sessions.into_iter().collect::<Result<Vec<_>>>()?,
        ))
    })
    .await
    .context("a valid credential does not work")?;
    revocation.await?;
    let revision = subject.revision().await?;
    let check = |session| credential.check_ended(&subject.world, session, revision);
    join_all(sessions.into_iter().map(check)).await;
    REVOKED.lock().push(Arc::new(credential));
    Ok(())
}

/// Tries random revoked credentials on random members of their clusters. Never returns.
pub(crate) async fn probe_revoked_credentials(world: Arc<World>) {
    let mut random = world.random("revoked credentials");
    loop {
        sleep(PROBE_INTERVAL).await;
        let Some(credential) = REVOKED.lock().choose(&mut random).cloned() else {
            continue;
        };
        let cluster = &world.clusters[credential.tenant.access().cluster];
        if let Some(member) = cluster.members.choose(&mut random) {
            let client = credential.client(member.ports.client);
            credential.probe(&world, &client, &member.name).await;
        }
    }
}

/// Tries all revoked credentials on the member at `port`.
pub(super) async fn probe_all(world: &World, port: u16, member: &str) {
    let revoked = REVOKED.lock().clone();
    for credential in revoked {
        credential
            .probe(world, &credential.client(port), member)
            .await;
    }
}
