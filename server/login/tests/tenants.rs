//! Tokens and certificates are valid only in their own tenant.
#![expect(
    clippy::unwrap_used,
    clippy::panic,
    reason = "a helper that fails fails its test"
)]

mod identity;

use bytes::Bytes;
use holdfast_auth::token::Claims;
use holdfast_auth::{AuthChange, Caller, Denied};
use holdfast_config::{Config, Outcome, Profile};
use holdfast_doubles::MemoryStore;
use holdfast_login::{ConnectionIdentity, TokenScope, Tokens, unix_now};
use holdfast_peer::MemberClocks;
use holdfast_state::{
    Command, Machine, MachineOptions, Member, Tenant, TenantChange, TenantLimits, TenantUid,
};
use holdfast_storage::backend::StoreOptions;
use holdfast_storage::lease::Millis;
use holdfast_storage::{LogPosition, TenantId};
use http::{HeaderMap, HeaderValue};
use std::io;
use std::path::Path;
use std::sync::Arc;

fn config(data_dir: &Path) -> Config {
    let flag = format!("--data-dir={}", data_dir.display());
    let no_file = |_: &Path| Err(io::ErrorKind::NotFound.into());
    match holdfast_config::load(Path::new("etcd"), vec![flag], [], no_file).unwrap() {
        Outcome::Serve(config) => *config,
        _ => panic!("no configuration"),
    }
}

fn machine() -> Machine {
    let (store, _) = MemoryStore::default()
        .open(StoreOptions::default())
        .unwrap();
    let options = MachineOptions {
        quota_bytes: None,
        index_bytes_max: u64::MAX,
        lease_checkpoint_interval: Millis(10_000),
        lease_ownership: false,
        founding: vec![Member {
            id: 1,
            name: "m1".to_owned(),
            peer_urls: vec!["http://m1:1".to_owned()],
            ..Member::default()
        }],
    };
    let applied = LogPosition::default();
    Machine::restore(Arc::new(store), applied, options, Millis(0)).unwrap()
}

fn apply(machine: &mut Machine, index: u64, commands: &[Command]) {
    let mut data = Vec::new();
    for command in commands {
        command.encode(TenantId::DEFAULT, &Caller::Server, &mut data);
    }
    let mut outcomes = Vec::new();
    let position = LogPosition { index, term: 1 };
    machine
        .apply(position, Bytes::from(data), Millis(0), &mut outcomes)
        .unwrap();
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
}

#[test]
fn a_token_is_refused_by_another_tenant() {
    let data_dir = tempfile::tempdir().unwrap();
    let mut machine = machine();
    let tenants = machine.tenants().clone();
    let scope = TokenScope {
        cluster: 7,
        member: 1,
        profile: Profile::Strict,
    };
    let config = config(data_dir.path());
    let tokens = Tokens::open(
        &config,
        scope,
        tenants.clone(),
        MemberClocks::default(),
        None,
    )
    .unwrap();
    let key = tokens.unpublished(unix_now()).unwrap().unwrap();
    let user = |name: &str| AuthChange::UserAdd {
        name: name.to_owned(),
        password: None,
    };
    let root = AuthChange::UserGrantRole {
        user: "root".to_owned(),
        role: "root".to_owned(),
    };
    let changes = [user("root"), root, AuthChange::Enable];
    let mut commands: Vec<_> = changes.map(Command::Auth).into();
    commands.push(Command::PublishTokenKey {
        key,
        retire_older_at: None,
    });
    // A new tenant's root has the same id as the first user of another one.
    commands.push(Command::Tenant(TenantChange::Create {
        name: "acme".to_owned(),
        limits: TenantLimits::new(),
        uid: TenantUid(1),
        accepts_platform_ca: true,
        has_optional_certificates: false,
        now: 1,
        owner: None,
    }));
    apply(&mut machine, 2, &commands);
    let acme = tenants.registry().named("acme").unwrap().0;
    let acme = tenants.get(acme).unwrap();
    let default = tenants.get(TenantId::DEFAULT).unwrap();
    let auth = acme.auth().clone();
    let user = auth.user("root").unwrap();
    assert_eq!(default.auth().user("root").unwrap().id, user.id);
    let epochs = auth.epochs(user);
    let now = unix_now();
    let claims = Claims {
        user: "root".to_owned(),
        user_id: user.id.0,
        tenant: acme.token_name(),
        epoch: epochs.epoch,
        credential: epochs.credential,
        password: None,
        member: Some(1),
        issued_at: now,
        expires_at: now + 60,
    };
    let token = tokens.mint(&claims).unwrap().unwrap();
    let headers = HeaderMap::from_iter([(
        http::HeaderName::from_static("token"),
        HeaderValue::from_str(&token).unwrap(),
    )]);
    let in_tenant = |tenant: &Tenant| {
        let connection = ConnectionIdentity::new(None, false);
        let found = connection.identify(&auth, tenant, &tokens, &headers);
        found.map(|who| who.name.clone())
    };
    assert_eq!(in_tenant(&acme), Ok(Some("root".into())));
    assert_eq!(in_tenant(&default), Err(Denied::InvalidToken));
}
