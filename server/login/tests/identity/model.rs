//! A randomized test: honest CA owners, a hostile platform administrator and hostile tenants act in
//! random order. No honest certificate may reach another tenant, and no owner may be locked out.
//!
//! The attackers know all certificates and proofs, and get any URI from the platform's CA. They
//! lack only the keys of the honest CAs and of the platform's. All CAs have the same subject.
//!
//! `tests/blackbox/tenants/model/` has the steps that need running clusters.

use super::*;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use std::collections::{BTreeMap, BTreeSet};

const NAMES: [&str; 7] = ["a", "b", "c", "d", "e", "f", "g"];
const OWNERS: usize = 3;
const STEPS: usize = 300;
/// All steps fit into the day for which client certificates are valid.
const STEP: Duration = Duration::from_secs(120);

/// An honest owner of a CA.
struct Owner {
    ca: TestCa,
    not_after: SystemTime,
    /// The tenant that it has chosen.
    home: Option<TenantId>,
    accepts_platform_ca: bool,
    /// A client certificate from `ca` that names the CA's key in its authority key identifier.
    with_key_id: String,
    /// A client certificate from `ca` that names the CA only by its subject.
    without_key_id: String,
    /// Whether `without_key_id` was accepted in this tenant. If so, it must keep working when
    /// further CAs with the same subject are registered.
    was_found_by_name: bool,
}

impl Owner {
    fn new(now: SystemTime) -> Owner {
        let not_after = now + HOUR + STEP / 2;
        let root = TestCa::valid_between("root CA", SystemTime::UNIX_EPOCH, not_after);
        let ca = root.unwrap().intermediate(SUBJECT).unwrap();
        let bare = |has_key_id| root_of(&ca, has_key_id).replace(ca.cert_pem(), "");
        Owner {
            with_key_id: bare(true),
            without_key_id: bare(false),
            ca,
            not_after,
            home: None,
            accepts_platform_ca: false,
            was_found_by_name: false,
        }
    }
}

struct World {
    platform: Platform,
    random: StdRng,
    owners: Vec<Owner>,
    /// The attackers' CAs, each with a certificate of `root`.
    hostile: Vec<(TestCa, String)>,
    /// All requests of honest owners so far.
    seen: Vec<TestRegistration>,
    /// URI certificates of the platform's CA, with the tenant for which they were issued.
    uris: Vec<(String, TenantId)>,
    /// Certificates of CAs that their owners have replaced.
    retired: Vec<String>,
    platform_root: String,
    /// What has happened, so that a run without effect cannot pass.
    events: BTreeSet<&'static str>,
}

impl World {
    fn new(seed: u64) -> World {
        let platform = Platform::new();
        let hostile = (0..24).map(|_| {
            let ca = new_ca();
            let root = root_of(&ca, true);
            (ca, root)
        });
        World {
            random: StdRng::seed_from_u64(seed),
            owners: (0..OWNERS).map(|_| Owner::new(platform.now)).collect(),
            hostile: hostile.collect(),
            seen: vec![TestRegistration::default()],
            uris: Vec::new(),
            retired: Vec::new(),
            platform_root: root_of(&platform.ca, false),
            events: BTreeSet::new(),
            platform,
        }
    }

    fn name(&mut self) -> String {
        (*NAMES.choose(&mut self.random).unwrap()).to_owned()
    }

    /// Takes one random step: of an honest owner, of the tenants' life cycle, or of an attacker.
    fn step(&mut self) {
        self.platform.now += STEP;
        let name = self.name();
        let id = self
            .platform
            .machine
            .tenants()
            .registry()
            .named(&name)
            .map(|(id, _)| id);
        let (event, result) = match (self.random.random_range(0..14), id) {
            (0..=3, _) => return self.honest_step(&name),
            (4..=6, None) => ("create", self.platform.create(&name, self.random.random())),
            (_, None) => return,
            (4, _) => {
                let new_name = self.name();
                (
                    "rename",
                    self.platform
                        .change(TenantChange::Rename { name, new_name }),
                )
            }
            (5 | 6, _) => (
                "delete",
                self.platform
                    .change(TenantChange::Delete { name, purged_at: 1 }),
            ),
            (7, _) => (
                "undelete",
                self.platform.change(TenantChange::Undelete { name }),
            ),
            (8 | 9, Some(id)) => (
                "purge",
                self.platform.change(TenantChange::Purge { id, now: 1 }),
            ),
            (_, Some(id)) => return self.attack(id),
        };
        self.events.extend(result.ok().map(|_| event));
        // An owner whose tenant was purged starts over.
        for owner in &mut self.owners {
            if owner
                .home
                .take_if(|id| self.platform.record(*id).is_none())
                .is_some()
            {
                owner.was_found_by_name = false;
            }
        }
    }

    /// An owner gets a tenant, recovers, rotates or renews. No attacker can make that fail.
    fn honest_step(&mut self, name: &str) {
        let (now, platform) = (self.platform.now, &mut self.platform);
        let owner = &mut self.owners[self.random.random_range(0..OWNERS)];
        let (id, applicant, event) = match owner.home {
            None => match platform.create(name, false) {
                Ok(id) => (id, Applicant::Platform, "register"),
                Err(_) => return,
            },
            Some(id) if platform.record(id).unwrap().is_deleted() => return,
            Some(id) if owner.not_after < now => (id, Applicant::Platform, "recover"),
            Some(id) if self.random.random() => (id, Applicant::Tenant, "rotate"),
            Some(id) => (id, Applicant::Tenant, "renew"),
        };
        if event == "rotate" {
            self.retired
                .push(std::mem::replace(owner, Owner::new(now)).with_key_id);
        } else {
            owner.not_after = now + self.random.random_range(1..30) * STEP + STEP / 2;
            owner.ca = owner.ca.with_same_key(SUBJECT, owner.not_after).unwrap();
        }
        if event != "recover" {
            owner.accepts_platform_ca = self.random.random();
        }
        let provers = if event == "renew" {
            vec![]
        } else {
            vec![&owner.ca]
        };
        let offer = platform.offer(id, owner.ca.cert_pem(), owner.accepts_platform_ca, &provers);
        if applicant == Applicant::Platform {
            // The request passes through the administrator's hands.
            let (own, _) = self.hostile.choose(&mut self.random).unwrap();
            let both = [&offer.cas, own.cert_pem()].concat();
            let mut altered = platform.offer(id, &both, offer.accepts_platform_ca, &[own]);
            altered.proofs += &offer.proofs;
            platform.register(id, applicant, &altered).unwrap_err();
        }
        owner.home = Some(platform.register(id, applicant, &offer).unwrap());
        self.seen.push(offer);
        self.events.insert(event);
    }

    /// Attacks tenant `id` with a certificate of the platform's CA, a replayed registration, and a
    /// forged registration.
    fn attack(&mut self, id: TenantId) {
        let (platform, random) = (&mut self.platform, &mut self.random);
        let record = platform.record(id).unwrap();
        let tenant = if random.random() {
            record.name.clone()
        } else {
            record.uid.to_string()
        };
        let leaf = TestLeaf::client_uri(&format!("spiffe://td/tenant/{tenant}/user/root"));
        self.uris
            .push((platform.ca.issue(&leaf).unwrap().cert_pem, id));

        let (victim, seen) = (
            self.owners.choose(random).unwrap(),
            self.seen.choose(random).unwrap(),
        );
        // The forgery may include a CA whose private key the attackers lack: one from an earlier
        // request, or one whose public key was computed to fit the signature of a certificate.
        let (foreign, proof) = match random.random_range(0..7) {
            0 => (seen.cas.clone(), &seen.proofs),
            1 => (
                victim
                    .ca
                    .with_key_computed_from(&victim.without_key_id)
                    .unwrap(),
                &victim.without_key_id,
            ),
            2 => (
                platform
                    .ca
                    .with_key_computed_from(&self.platform_root)
                    .unwrap(),
                &self.platform_root,
            ),
            _ => (String::new(), &seen.proofs),
        };
        let own = self
            .hostile
            .chunks(3)
            .nth(random.random_range(0..8))
            .unwrap();
        let own: Vec<_> = own.iter().map(|(ca, _)| ca).collect();
        let cas = own.iter().fold(foreign, |all, ca| all + ca.cert_pem());
        let mut forged = platform.offer(id, &cas, random.random(), &own);
        forged.proofs += proof;
        // In an honest tenant, the attackers can act only as the platform.
        let is_honest = self.owners.iter().any(|owner| owner.home == Some(id));
        let applicant = match is_honest || record.generation == 0 {
            true => Applicant::Platform,
            false => Applicant::Tenant,
        };
        for offer in [seen, &forged] {
            if platform.register(id, applicant, offer).is_ok() {
                assert!(!is_honest, "the administrator has changed an owner's CAs");
                self.events.insert("hostile registration");
            }
        }
    }

    /// Asserts that honest certificates reach exactly their tenant, and that hostile or retired
    /// ones reach no honest tenant.
    fn check(&mut self) {
        let (platform, random) = (&self.platform, &mut self.random);
        assert_eq!(
            platform.tenant_of(&self.platform_root),
            Some(TenantId::DEFAULT)
        );
        let mut homes = BTreeMap::new();
        for owner in &mut self.owners {
            homes.extend(owner.home.map(|id| (id, owner.accepts_platform_ca)));
            let expected = owner.home.filter(|_| platform.now < owner.not_after);
            assert_eq!(platform.tenant_of(&owner.with_key_id), expected);
            let with_ca = [&owner.without_key_id, owner.ca.cert_pem()].concat();
            assert_eq!(platform.tenant_of(&with_ca), expected);
            let by_name = platform.tenant_of(&owner.without_key_id);
            owner.was_found_by_name |= by_name.is_some();
            assert_eq!(by_name, expected.filter(|_| owner.was_found_by_name));
        }
        // Samples, because these lists are long, and a wrong state lasts for many steps.
        for _ in 0..3 {
            let found = platform.tenant_of(&self.hostile.choose(random).unwrap().1);
            assert!(found.is_none_or(|id| id != TenantId::DEFAULT && !homes.contains_key(&id)));
            assert_eq!(
                self.retired
                    .choose(random)
                    .and_then(|pem| platform.tenant_of(pem)),
                None
            );
            if let Some((pem, issued_for)) = self.uris.choose(random)
                && let Some(id) = platform.tenant_of(pem)
            {
                assert_eq!(id, *issued_for);
                assert_ne!(homes.get(&id), Some(&false));
                self.events.insert("access by URI");
            }
        }
    }
}

fn run(seeds: impl IntoIterator<Item = u64>) {
    let mut events = BTreeSet::new();
    for seed in seeds {
        eprintln!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..STEPS {
            world.step();
            world.check();
        }
        events.append(&mut world.events);
    }
    // Each of the 11 kinds of events has happened.
    assert_eq!(events.len(), 11, "{events:?}");
}

#[test]
fn no_certificate_is_captured_and_no_owner_locked_out() {
    run([0]);
}

#[test]
#[ignore = "slow: verifies 40,000 certificates"]
fn no_certificate_is_captured_with_more_seeds() {
    run(1..=8);
}
