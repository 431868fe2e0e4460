//! The tenants that are copied, and what their clients can see of each row of the table.

use crate::moves::{
    client::{Client, fence, import_revision, import_status, importer, raise_alarm, row},
    side::Side,
};
use crate::tenants::owners::{owner, owner_of, set_owner};
use holdfast_doubles::{TestCa, TestLeaf};
use holdfast_harness::{
    Kind, Raw,
    access::{merging, role, serial, trusting, user},
    cluster::Tenant,
    outcome, register_ca,
    wire::{del, everything, keys, put, put_leased, revision, values},
};
use holdfast_proto::{
    admin::{self as pb, admin_client::AdminClient, tenants_client::TenantsClient},
    etcdserverpb::{
        AlarmRequest, AlarmType, LeaseGrantRequest, LeaseTimeToLiveRequest, RangeRequest,
    },
};

pub(super) const ISSUER: &str = "https://issuer.test";
/// The public key of RFC 8037, A.2.
const ISSUER_KEYS: &str =
    r#"{"keys":[{"kty":"OKP","crv":"Ed25519","x":"11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;
const PASSWORD: &str = "long-enough-password";
const COMPACTED: i64 = 20;

/// Names of rows of the table, each with the observed value of every item that the row lists.
pub(super) type Observation = Vec<(&'static str, Vec<String>)>;

// One entry of an `Observation`.
macro_rules! part {
    ($name:literal, $($value:expr),+) => {
        ($name, vec![$(format!("{:?}", $value)),+])
    };
}

/// A tenant on one member.
pub(super) struct Location<'a> {
    pub(super) side: &'a Side,
    pub(super) member: usize,
    /// `None` for the tenant `default`.
    pub(super) ca: Option<&'a TestCa>,
}

impl<'a> Location<'a> {
    pub(super) fn new(side: &'a Side, ca: Option<&'a TestCa>) -> Self {
        Location {
            side,
            member: 0,
            ca,
        }
    }

    pub(super) fn client(&self, user: &str) -> Client {
        let issued = match self.ca {
            Some(ca) => ca.issue(&TestLeaf::client(user)).unwrap(),
            None => self.side.cluster.certificates().issue_client(user),
        };
        Client::new(self.side, self.member, &issued)
    }

    pub(super) fn run(&self, arguments: &str) -> Result<String, String> {
        outcome(&mut self.client("root").ctl(arguments))
    }
}

/// Creates an empty tenant, and returns its CA.
pub(super) async fn create_tenant(side: &Side, name: &str) -> TestCa {
    let (ca, admin) = (TestCa::new(name).unwrap(), Box::new(side.admin()));
    let request = pb::TenantCreateRequest {
        name: name.to_owned(),
        client_ca_pem: ca.cert_pem().to_owned(),
        ..Default::default()
    };
    let mut tenants = TenantsClient::new(admin.carrier.clone());
    tenants.tenant_create(request).await.unwrap();
    register_ca(&admin, name, &ca).await.unwrap();
    Location::new(side, Some(&ca))
        .client("root")
        .wait_accepted()
        .await;
    ca
}

/// The sample tenants. `Full` uses every feature, except for three states that would hide other
/// features: an unfinished import, a fence, and a rollback that is not committed (`Staging`).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sample {
    Full,
    Importing,
    Fenced,
    Staging,
}

impl Sample {
    pub(super) const ALL: [Sample; 4] = [Self::Full, Self::Importing, Self::Fenced, Self::Staging];

    pub(super) fn name(self) -> &'static str {
        ["full", "importing", "fenced", "staging"][self as usize]
    }

    pub(super) async fn fill(self, at: &Location<'_>) {
        let root = at.client("root").wait_accepted().await;
        if self != Sample::Importing {
            root.put(put("plain", "value")).await.unwrap();
        }
        match self {
            Sample::Full => Box::pin(fill_full(at, &root)).await,
            Sample::Importing => import_revision(&root, 2).await,
            Sample::Fenced => fence(&root).await,
            Sample::Staging => assert!(accepts_part(&root, 0).await),
        }
    }

    pub(super) async fn observe(self, at: &Location<'_>) -> Observation {
        let root = at.client("root").wait_accepted().await;
        let status = import_status(&root).await.unwrap();
        vec![match self {
            Sample::Full => return Box::pin(observe_full(at, &root, status.compacted)).await,
            Sample::Importing => part!(
                "unfinished import",
                status.phase,
                status.source,
                status.keys
            ),
            Sample::Fenced => part!("fence of a migration", status.fenced_for),
            Sample::Staging => part!("unfinished rollback", accepts_part(&root, 1).await),
        }]
    }
}

/// Whether the tenant accepts this part of a rollback, which it does only if it has all earlier
/// parts.
async fn accepts_part(root: &Raw, part: u64) -> bool {
    let request = pb::ImportStageRequest {
        id: 1,
        part,
        rows: row(part as i64),
        ..Default::default()
    };
    importer(root).import_stage(request).await.is_ok()
}

async fn fill_full(at: &Location<'_>, root: &Raw) {
    root.user_add("alice", PASSWORD).await.unwrap();
    let mut access = trusting("corp", ISSUER);
    access
        .issuers
        .extend(trusting("pods", "https://kubernetes.default.svc").issuers);
    access.issuers[1].keys = ISSUER_KEYS.to_owned();
    access
        .roles
        .push(role("writer", &[(Kind::Readwrite, "a/", "a0")]));
    access.users.push(user("alice", &["writer"]));
    root.access_apply(merging(access)).await.unwrap();
    root.revoke_credentials(vec![serial("bad")]).await.unwrap();
    at.run("user limit alice quota-bytes=90000").unwrap();
    at.run("role limit writer weight=3").unwrap();
    for round in 0..COMPACTED / 2 {
        root.put(put("changed", &round.to_string())).await.unwrap();
        root.put(put("deleted", "value")).await.unwrap();
        root.delete(del("deleted")).await.unwrap();
    }
    root.compact(COMPACTED).await.unwrap();
    let alice = at.client("alice").connect().await.unwrap();
    alice
        .grant(LeaseGrantRequest { id: 7, ttl: 9_000 })
        .await
        .unwrap();
    alice.put(put_leased("a/leased", "value", 7)).await.unwrap();
    raise_alarm(root, AlarmType::Nospace).await;
    set_owner(&at.side.admin(), "full", owner("team/full"))
        .await
        .unwrap();
    for command in [
        "tenant update full --limit=keys=999 --client-url=https://full.test:2379",
        "tenant suspend full --mode=read-only",
    ] {
        at.side.run(Tenant::Default, command);
    }
}

async fn observe_full(at: &Location<'_>, root: &Raw, compacted: i64) -> Observation {
    let now = root.range(everything()).await.unwrap();
    let mut history = Vec::new();
    for revision in COMPACTED.max(compacted)..=revision(&now.header) {
        let earlier = root.range(RangeRequest {
            revision,
            ..everything()
        });
        history.extend(earlier.await.map(|found| found.kvs));
    }
    let id = now.kvs.first().map_or(0, |leased| leased.lease);
    let lease = root.time_to_live(LeaseTimeToLiveRequest { id, keys: true });
    let lease = lease.await.unwrap();
    let alice = at.client("alice").connect().await.unwrap();
    // A user's list has only its own leases.
    let is_owner = alice.leases().await.is_ok_and(|own| own.contains(&id));
    let has_password = alice.authenticate("alice", PASSWORD).await.is_ok();
    let request = pb::GetLimitsRequest {
        name: "alice".to_owned(),
    };
    let limits = AdminClient::new(root.carrier.clone())
        .get_user_limits(request)
        .await;
    let limits = limits.into_iter().flat_map(|all| all.into_inner().limits);
    let used: i64 = limits.filter_map(|limit| limit.used).sum();
    let mut tenants = TenantsClient::new(root.carrier.clone());
    let own = tenants
        .tenant_get_own(pb::TenantGetOwnRequest::default())
        .await;
    let own = own.unwrap().into_inner().tenant.unwrap();
    let admin = Location { ca: None, ..*at }
        .client("root")
        .wait_accepted()
        .await;
    let owner = owner_of(&admin, &own.name).await;
    let alarms = root.alarm(AlarmRequest::default()).await.unwrap().alarms;
    let revocations = root.revocations().await;
    let (access, _) = root.access_export().await;
    vec![
        part!("keys and values", keys(&now), values(&now)),
        part!("earlier revisions of keys", history),
        part!("users' used quota", used),
        part!("owners of leases", is_owner),
        part!(
            "UID, name, mode, limits, address, client CAs, owner",
            own.uid,
            own.name,
            own.mode,
            own.limits,
            own.client_url,
            own.client_ca_pem,
            owner
        ),
        part!("revision", revision(&now.header)),
        part!("compacted revision", compacted),
        part!("leases", lease.granted_ttl, lease.keys),
        part!("alarms", Vec::from_iter(alarms.iter().map(|it| it.alarm))),
        part!(
            "users, roles, issuers, revocations",
            revocations,
            access.users,
            has_password,
            access.roles,
            access.issuers
        ),
    ]
}
