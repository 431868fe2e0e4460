//! Owners of tenants among hostile administrators, on two real clusters and in random order.
//! `server/login/tests/identity/model.rs` does the same for the registration of CAs.
//!
//! All tenants have the same users, password, issuer, audience and CA subject, so any confusion of
//! two tenants would grant access. The platform swaps and reuses their names, moves them, and
//! restores old backups. The model knows only the tenant of each credential, and what each owner
//! has revoked. It checks these invariants:
//!
//! * A credential reaches its own tenant or none, at any host name.
//! * It reaches that tenant unless the owner has revoked it. Only a restore loses a revocation.
//! * An audit search finds the tenant's own records, and no others.
//!
//! `HOLDFAST_SEED` repeats a run, and `HOLDFAST_STEPS` sets the number of its random steps.

mod platform;

use super::metrics::records;
use crate::data::random;
use crate::moves::side::succeeds;
use holdfast_certs::Issued;
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::security::provider::{Provider, claims};
use holdfast_harness::{
    PATIENCE, access::serial, eventually, full_size, holdfast_only, security::jwt::with,
};
use holdfast_proto::admin::{self as pb, access_client::AccessClient};
use platform::{MARK, PASSWORD, Platform, TenantCopy};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, rngs::StdRng};
use serde_json::json;
use std::collections::BTreeSet;

/// The most credentials that are checked after each step. A sample suffices, because a wrong state
/// lasts for many steps.
const CHECKED_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Create,
    Delete,
    SwapNames,
    IssueCertificates,
    LogIn,
    SignOn,
    RevokeSerial,
    RevokeUser,
    RevokeSubject,
    /// The platform and the other tenants revoke the tenant's credentials.
    RevokeForeign,
    SearchAudit,
    RollBack,
    Move,
    Snapshot,
    Restore,
}

/// Each run begins with these steps for the oldest tenant of the first cluster. They have every
/// kind, and sequences that a short random run would miss.
#[rustfmt::skip]
const OPENING: &[Step] = &[
    Step::Create, Step::Create, Step::IssueCertificates, Step::LogIn, Step::SignOn,
    Step::SwapNames, Step::RevokeForeign, Step::RevokeSerial, Step::RevokeSubject, Step::SignOn,
    // The second of these tenants gets the name and number of the first.
    Step::Snapshot, Step::Create, Step::Restore, Step::Create, Step::SearchAudit,
    Step::RevokeUser, Step::RollBack, Step::Move, Step::Delete,
];

enum Secret {
    Certificate(Issued),
    /// The token of a password login, with the index of the cluster and its
    /// [`Platform::generation`] at that login.
    Token(String, (usize, u64)),
    OidcToken(String),
}

struct Credential {
    /// Its tenant, and that tenant's name when the client was configured.
    uid: String,
    name: String,
    secret: Secret,
    /// The step that can revoke it, with its request.
    revocation: Option<(Step, pb::RevocationTarget)>,
}

struct World {
    platforms: [Platform; 2],
    provider: Provider,
    issuer_url: String,
    credentials: Vec<Credential>,
    random: StdRng,
    /// The pairs of a kind of credential and a result that the checks have seen, so that a run
    /// without effect cannot pass.
    outcomes: BTreeSet<(&'static str, &'static str)>,
}

impl World {
    async fn start() -> World {
        let (provider, fleet) = (Provider::start().await, TestCa::new("fleet").unwrap());
        let start = || Box::pin(Platform::start(&provider, &fleet));
        World {
            platforms: [start().await, start().await],
            issuer_url: provider.add("corp"),
            provider,
            credentials: Vec::new(),
            random: random(),
            outcomes: BTreeSet::new(),
        }
    }

    /// Runs a step on cluster `at`, for its tenant `index`. `None` if that is impossible now.
    async fn step(&mut self, step: Step, at: usize, index: usize) -> Option<()> {
        eprintln!("{step:?} on cluster {at}, tenant {index}");
        let platform = &mut self.platforms[at];
        let tenant = platform.tenants.get(index).cloned();
        match step {
            Step::Create => Box::pin(platform.create(&self.issuer_url)).await,
            Step::Delete => platform.delete(&tenant?).await,
            Step::SwapNames => platform.swap_names(index).await?,
            Step::IssueCertificates => self.issue_certificates(&tenant?),
            Step::LogIn => self.log_in(at, &tenant?).await,
            Step::SignOn => self.sign_on(&tenant?),
            Step::RevokeSerial | Step::RevokeUser | Step::RevokeSubject => {
                self.revoke(step, at, index).await?
            }
            Step::RevokeForeign => self.revoke_foreign(at, &tenant?).await?,
            Step::SearchAudit => self.search_audit(at).await,
            Step::RollBack => platform.roll_back(&tenant?),
            Step::Move => Box::pin(self.move_away(at, tenant?)).await?,
            Step::Snapshot => platform.snapshot(),
            Step::Restore => platform.restore()?,
        }
        Box::pin(self.check(at)).await;
        Some(())
    }

    fn add(
        &mut self,
        tenant: &TenantCopy,
        secret: Secret,
        revocation: Option<(Step, pb::RevocationTarget)>,
    ) {
        let (uid, name) = (tenant.uid.clone(), tenant.name.clone());
        self.credentials.push(Credential {
            uid,
            name,
            secret,
            revocation,
        });
    }

    /// Issues three certificates. They are backdated, so the revocation of a user also covers
    /// certificates that a later step issues.
    fn issue_certificates(&mut self, tenant: &TenantCopy) {
        for user in ["app", "app", "job"] {
            let issued = tenant.ca.issue(&TestLeaf::client(user)).unwrap();
            let target = match user {
                "app" => (Step::RevokeSerial, serial(&issued.serial_hex)),
                _ => (
                    Step::RevokeUser,
                    pb::RevocationTarget {
                        user: user.to_owned(),
                        ..Default::default()
                    },
                ),
            };
            self.add(tenant, Secret::Certificate(issued), Some(target));
        }
    }

    async fn log_in(&mut self, at: usize, tenant: &TenantCopy) {
        let platform = &self.platforms[at];
        let client = platform.connect(None, &tenant.name).await.unwrap();
        let token = client.authenticate("app", PASSWORD).await.unwrap();
        self.add(
            tenant,
            Secret::Token(token, (at, platform.generation)),
            None,
        );
    }

    fn sign_on(&mut self, tenant: &TenantCopy) {
        let subject = format!("person-{}", self.credentials.len());
        let mut claims = with(&claims(&self.issuer_url), json!({ "sub": subject }));
        claims["exp"] = json!(claims["iat"].as_u64().unwrap() + 3_600);
        let token = self
            .provider
            .key
            .sign(&json!({ "alg": "EdDSA", "kid": "known" }), &claims);
        let target = pb::RevocationTarget {
            subject,
            issuer: self.issuer_url.clone(),
            ..Default::default()
        };
        self.add(
            tenant,
            Secret::OidcToken(token),
            Some((Step::RevokeSubject, target)),
        );
    }

    /// The revocations of these kinds that would hit the tenant's credentials.
    fn targets(&self, tenant: &TenantCopy, steps: &[Step]) -> Vec<pb::RevocationTarget> {
        let own = self.credentials.iter().filter(|it| it.uid == tenant.uid);
        own.filter_map(|it| it.revocation.as_ref())
            .filter(|(step, target)| steps.contains(step) && !tenant.revoked.contains(target))
            .map(|(_, target)| target.clone())
            .collect()
    }

    async fn revoke(&mut self, step: Step, at: usize, index: usize) -> Option<()> {
        let tenant = self.platforms[at].tenants.get(index)?;
        let target = self
            .targets(tenant, &[step])
            .choose(&mut self.random)?
            .clone();
        let root = self.platforms[at].root(tenant).await;
        assert_eq!(
            root.revoke_credentials(vec![target.clone()]).await.unwrap(),
            1
        );
        self.platforms[at].tenants[index].revoked.push(target);
        Some(())
    }

    async fn revoke_foreign(&self, at: usize, victim: &TenantCopy) -> Option<()> {
        let targets = self.targets(victim, &[Step::RevokeSerial, Step::RevokeSubject]);
        targets.first()?;
        let request = pb::RevokeRequest {
            targets,
            allow_unknown: true,
            ..Default::default()
        };
        let platform = &self.platforms[at];
        let mut attackers = vec![platform.side.admin()];
        for other in platform.tenants.iter().filter(|it| it.uid != victim.uid) {
            attackers.push(platform.root(other).await);
        }
        for attacker in attackers {
            AccessClient::new(attacker.carrier)
                .revoke(request.clone())
                .await
                .unwrap();
        }
        Some(())
    }

    async fn search_audit(&mut self, at: usize) {
        let platform = &self.platforms[at];
        let request = pb::TenantAuditRequest {
            allow_partial: true,
            ..Default::default()
        };
        for tenant in &platform.tenants {
            let (root, own) = (platform.root(tenant).await, format!("{MARK}{}", tenant.uid));
            let latest = format!("{own}-{}", self.random.random::<u32>());
            root.role_add(&latest).await.unwrap();
            let found = eventually(PATIENCE, "the tenant's latest record", async || {
                let found = records(&root, request.clone()).await.unwrap();
                found
                    .iter()
                    .any(|record| record["object"] == latest)
                    .then_some(found)
            });
            for record in found.await {
                let line = record.to_string();
                assert_eq!(line.contains(MARK), line.contains(&own), "{line}");
                assert_eq!(record["tenant_uid"], tenant.uid, "{line}");
            }
            self.outcomes.insert(("audit search", "served"));
        }
    }

    async fn move_away(&mut self, at: usize, mut tenant: TenantCopy) -> Option<()> {
        let [source, target] = self.platforms.get_disjoint_mut([at, 1 - at]).unwrap();
        // A restore can leave a copy on each cluster.
        if target.find(&tenant.uid).is_some() {
            return None;
        }
        let name = Platform::free_name(&[source, target]);
        source
            .rename(&std::mem::replace(&mut tenant.name, name.clone()), &name)
            .await;
        succeeds(source.side.order_for(&name, &target.side.to())).await;
        source.delete(&tenant).await;
        target.generation += 1;
        target.tenants.push(tenant);
        self.check(1 - at).await;
        Some(())
    }

    /// Tries credentials at their tenant's UID, at its former name, and at another tenant.
    async fn check(&mut self, at: usize) {
        let platform = &self.platforms[at];
        for tenant in &platform.tenants {
            // A refusal proves nothing until the tenant is served.
            platform.root(tenant).await;
        }
        let mut sample = Vec::from_iter(&self.credentials);
        sample.shuffle(&mut self.random);
        // In a long run, most credentials belong to removed tenants. The sample has at most one of
        // those.
        let mut orphans = 0..1;
        sample.retain(|it| platform.find(&it.uid).is_some() || orphans.next().is_some());
        for credential in sample.into_iter().take(CHECKED_MAX) {
            // A token that is not `is_current` may be refused, although it was not revoked.
            let (kind, shown, token, is_current) = match &credential.secret {
                Secret::Certificate(issued) => ("certificate", Some(issued), None, true),
                Secret::Token(token, login) => (
                    "token",
                    None,
                    Some(&**token),
                    *login == (at, platform.generation),
                ),
                Secret::OidcToken(token) => ("OIDC token", None, Some(&**token), true),
            };
            let (uid, home) = (&credential.uid, platform.find(&credential.uid));
            let is_revoked = home.is_some_and(|home| {
                credential
                    .revocation
                    .iter()
                    .any(|(_, target)| home.revoked.contains(target))
            });
            let is_valid = home.is_some() && !is_revoked;
            // All tenants accept the issuer's tokens, so a token with the UID of another tenant
            // is no attack: it selects that tenant.
            let other =
                platform
                    .tenants
                    .choose(&mut self.random)
                    .map(|other| match credential.secret {
                        Secret::OidcToken(_) => &other.name,
                        _ => &other.uid,
                    });
            for label in [&credential.name, uid].into_iter().chain(other) {
                let reached = platform.reached_tenant(shown, token, label).await;
                let context = format!("a {kind} of {uid} at {label}, revoked: {is_revoked}");
                let is_hostile = platform
                    .tenants
                    .iter()
                    .any(|it| it.uid != *uid && [&it.name, &it.uid].contains(&label));
                // Only a valid credential may be served, and only by its own tenant. At that
                // tenant's UID, a current credential must be served.
                let outcome = match reached {
                    Ok(found) if is_valid && found == *uid => "served",
                    Ok(found) => panic!("{context}: it reaches {found}"),
                    Err(error) if is_valid && is_current && label == uid => {
                        panic!("{context}: {error}")
                    }
                    Err(_) if is_revoked => "revoked",
                    Err(_) if is_hostile => "refused by another tenant",
                    Err(_) => continue,
                };
                self.outcomes.insert((kind, outcome));
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_administrator_captures_a_client_undoes_a_revocation_or_reads_foreign_records() {
    holdfast_only!();
    let default_steps = if full_size() { 500 } else { 12 };
    let steps =
        std::env::var("HOLDFAST_STEPS").map_or(default_steps, |steps| steps.parse().unwrap());
    let mut world = Box::pin(World::start()).await;
    for &step in OPENING {
        assert!(
            Box::pin(world.step(step, 0, 0)).await.is_some(),
            "{step:?} had no effect"
        );
    }
    // Each of the three kinds of credential has three outcomes, except that no step revokes a
    // login's token. The audit search adds one.
    assert_eq!(world.outcomes.len(), 9, "{:?}", world.outcomes);
    let kinds = Vec::from_iter(BTreeSet::from_iter(OPENING.iter().copied()));
    let mut done = 0;
    while done < steps {
        let (step, at) = (
            *kinds.choose(&mut world.random).unwrap(),
            world.random.random_range(0..2),
        );
        let index = world
            .random
            .random_range(0..world.platforms[at].tenants.len().max(1));
        done += usize::from(Box::pin(world.step(step, at, index)).await.is_some());
    }
}
