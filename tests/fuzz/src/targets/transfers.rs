//! Moves, imports and rollbacks from a hostile sender. If a cluster accepts the input, it must
//! still be able to write to the tenant, restart, and save and restore a backup.
//!
//! The input is a list of steps. Each has a kind and bytes with their length: a tenant's record,
//! the body of a command of an import, or the state records of a move.

use crate::input::Input;
use crate::seeds::long;
use bytes::Bytes;
use holdfast_auth::{AuthChange, Caller};
use holdfast_proto::fleet::transfer_request::Step;
use holdfast_proto::fleet::{Offer, TransferRequest};
use holdfast_simulator::fleet::{Cluster, receive};
use holdfast_state::request::Put;
use holdfast_state::{
    Command, CopyPath, ImportStep, Refusal, RequestKind, RollbackPart, RollbackStep, Tenant,
    TenantChange, TenantError, TenantMode, TenantUid, Validator,
};
use holdfast_storage::lease::LeaseRecord;
use holdfast_storage::level::newest_level;
use holdfast_storage::{Revision, Row, TenantId};

const MOVED: TenantUid = TenantUid(7);
const IMPORTED: TenantUid = TenantUid(8);

/// The kinds of steps. The first four are requests of a move's source for the tenant `MOVED`.
/// `CLIENT_STEP` is a client's import or rollback in the tenant `IMPORTED`.
const OFFER: u8 = 0;
const OPEN: u8 = 1;
const MOVE_STEP: u8 = 2;
const MOVE_RECORDS: u8 = 3;
const CLIENT_STEP: u8 = 4;
/// The length, the kind and the tenant of a command.
const HEAD_BYTES: usize = 9;

fn encoded(step: ImportStep) -> Vec<u8> {
    let mut out = Vec::new();
    Command::Import(step).encode(TenantId::DEFAULT, &Caller::Server, &mut out);
    out
}

/// The command of an import with this body, so that a mutation needs no matching length.
fn with_head(body: &[u8]) -> Bytes {
    let length = (body.len() + HEAD_BYTES - 4) as u32;
    [
        &length.to_le_bytes(),
        &encoded(ImportStep::AdoptAll)[4..HEAD_BYTES],
        body,
    ]
    .concat()
    .into()
}

fn row(main: i64, key: &'static [u8], value: &[u8]) -> Row {
    Row {
        revision: Revision::first(main),
        key: key.into(),
        value: value.to_vec().into(),
        create_revision: main,
        version: 1,
        lease: 0,
        tombstone: false,
        writer: 0,
    }
}

fn put(key: Bytes, lease: i64) -> Command {
    Command::Put(Put {
        key,
        value: "v".into(),
        lease,
        previous: false,
        keep_value: false,
        keep_lease: false,
    })
}

pub(crate) fn run(data: &[u8]) -> bool {
    let mut input = Input::new(data);
    let cluster = Cluster::new(1).expect("a new cluster");
    cluster.create("imported", IMPORTED).expect("a new tenant");
    let mut is_accepted = !input.is_empty();
    while !input.is_empty() {
        is_accepted &= feed(&cluster, input.u8() % 5, input.long());
    }
    check_copies(&cluster);
    for (tenant, record) in [MOVED, IMPORTED]
        .into_iter()
        .filter_map(|uid| cluster.find(uid))
    {
        if !record.is_elsewhere() {
            change(&cluster, &tenant);
        }
    }
    check_copies(&cluster);
    is_accepted
}

/// Gives one step to the cluster, and returns whether the cluster accepted it.
fn feed(cluster: &Cluster, kind: u8, bytes: &[u8]) -> bool {
    let offer = || Offer {
        record: bytes.to_vec().into(),
        ..Offer::default()
    };
    let step = match kind {
        OFFER => Step::Offer(offer()),
        OPEN => Step::Open(offer()),
        MOVE_STEP => Step::Import(with_head(bytes)),
        MOVE_RECORDS => {
            let revision = cluster
                .find(MOVED)
                .map_or(1, |(tenant, _)| tenant.revision());
            let rows = vec![row(revision + 1, b"", bytes)];
            Step::Import(
                encoded(ImportStep::Rows {
                    after: Revision::last(revision),
                    rows,
                    through: 0,
                    held_max: 1,
                })
                .into(),
            )
        }
        _ => {
            let Ok(Some((_, _, Command::Import(step)))) =
                Command::decode_next(&mut with_head(bytes))
            else {
                return false;
            };
            let (tenant, _) = cluster
                .find(IMPORTED)
                .expect("no move removes another tenant");
            return Validator(CopyPath::Migrate).step(&step).is_ok()
                && cluster
                    .apply(tenant.id, &Cluster::root(&tenant), &Command::Import(step))
                    .is_ok();
        }
    };
    let id = Bytes::from(MOVED.0.to_be_bytes().to_vec());
    receive(
        cluster,
        TransferRequest {
            tenant_uid: id.clone(),
            move_id: id,
            level: newest_level(),
            step: Some(step),
            ..TransferRequest::default()
        },
    )
    .is_ok()
}

/// Raises every counter of a tenant: its revisions, and the version of each key.
fn change(cluster: &Cluster, tenant: &Tenant) {
    let apply = |command| cluster.apply(tenant.id, &Caller::Server, &command);
    // First end what the input may have left that blocks writes: the tenant's mode, a running
    // rollback and a fence.
    let resume = TenantChange::SetMode {
        name: tenant.name().to_string(),
        mode: TenantMode::Active,
    };
    cluster
        .apply(TenantId::DEFAULT, &Caller::Server, &Command::Tenant(resume))
        .expect("it is resumed");
    while tenant.serving.transfers().rollback.is_running() {
        apply(Command::Import(ImportStep::Rollback(
            RollbackStep::Continue(tenant.revision()),
        )))
        .expect("a rollback continues");
    }
    if let Some(target) = tenant.serving.transfers().fence {
        apply(Command::Import(ImportStep::Fence {
            target,
            lifts: true,
        }))
        .expect("its fence is lifted");
    }
    let name = format!("role {:x}", tenant.auth_hash());
    let added = apply(Command::Auth(AuthChange::RoleAdd { name }));
    assert!(
        matches!(
            added,
            Ok(_) | Err(Refusal::Tenant(TenantError::TooManyRoles))
        ),
        "{added:?}"
    );
    // During an import, no keys can be written. The import must be able to continue.
    if tenant.serving.transfers().import.is_some() {
        assert!(
            tenant.serving.permits(RequestKind::Import)
                || tenant.serving.permits(RequestKind::StageRollback),
            "its import cannot continue"
        );
        return;
    }
    for row in cluster
        .tenants
        .store()
        .view()
        .scan(tenant.id, Revision::first(0), i64::MAX)
    {
        apply(put(row.expect("a row").key, 0)).expect("a key is written");
    }
    for id in tenant.leases.ids() {
        apply(Command::LeaseRevoke { id }).expect("a lease is revoked");
    }
}

/// Checks that both tenants are the same after a restart, and after a backup and restore.
fn check_copies(cluster: &Cluster) {
    let restarted = cluster.restarted().expect("the cluster starts again");
    let restored =
        Cluster::restored(2, &cluster.tenants.store().view()).expect("it is saved and restored");
    for uid in [MOVED, IMPORTED] {
        let describe = |cluster: &Cluster| {
            let (tenant, _) = cluster
                .find(uid)
                .filter(|(_, record)| !record.is_elsewhere())?;
            Some(cluster.describe(&tenant))
        };
        assert_eq!(describe(&restarted), describe(cluster));
        assert_eq!(describe(&restored), describe(cluster));
    }
}

fn input_of(kind: u8, step: ImportStep) -> Vec<u8> {
    [vec![kind], long(&encoded(step)[HEAD_BYTES..])].concat()
}

/// The input that moves a tenant after these commands.
fn move_after(commands: &[Command]) -> Vec<u8> {
    let source = Cluster::new(2).expect("a new cluster");
    source.create("moved", MOVED).expect("a new tenant");
    let (tenant, record) = source.find(MOVED).expect("the tenant");
    for command in commands {
        source
            .apply(tenant.id, &Cluster::root(&tenant), command)
            .expect("a valid command");
    }
    let export = source.tenants.export(&tenant).expect("an export");
    let mut input = [vec![OFFER], long(&record.encode())].concat();
    let rows = export.row_steps(1).flatten().chain([ImportStep::Follow {
        compacted: export.compacted,
    }]);
    input.extend(rows.flat_map(|step| input_of(MOVE_STEP, step)));
    for step in export.final_steps().expect("the records") {
        input.extend(match step {
            ImportStep::Rows { rows, .. } => [vec![MOVE_RECORDS], long(&rows[0].value)].concat(),
            step => input_of(MOVE_STEP, step),
        });
    }
    [input, vec![OPEN], long(&record.encode())].concat()
}

pub(crate) fn seeds() -> Vec<(&'static str, Vec<u8>)> {
    let (leases, rows) = (
        vec![(5, LeaseRecord::nearest(60, 0))],
        vec![
            row(2, b"a", b"1"),
            Row {
                lease: 5,
                ..row(3, b"b", b"2")
            },
        ],
    );
    let import = [
        ImportStep::Begin {
            source: "etcd".to_owned(),
            source_compacted: 0,
        },
        ImportStep::Rows {
            after: Revision::last(1),
            rows: rows.clone(),
            through: 3,
            held_max: 9,
        },
        ImportStep::Follow { compacted: 2 },
        ImportStep::Leases(leases.clone()),
        ImportStep::Finish { lease_keys_max: 9 },
    ];
    let mut users = holdfast_auth::AuthState::new();
    users
        .apply(&AuthChange::UserAdd {
            name: "alice".to_owned(),
            password: None,
        })
        .expect("a new user");
    let rollback = [
        RollbackStep::Stage(RollbackPart {
            id: 1,
            number: 0,
            leases,
            rows,
            bytes_max: 9_999,
            lease_keys_max: 9,
        }),
        RollbackStep::StageAccess {
            id: 1,
            number: 1,
            bytes_max: 9_999,
            piece: users.encode(),
        },
        RollbackStep::CommitWithAccess {
            id: 1,
            parts: 2,
            leases_max: 9,
            end: 2,
            auth_revision: 4,
        },
    ];
    let used = [
        Command::LeaseGrant { id: 5, ttl: 60 },
        put("a".into(), 0),
        put("a".into(), 5),
        put("b".into(), 0),
        Command::Compact { revision: 3 },
        Command::Import(ImportStep::Fence {
            target: "other".to_owned(),
            lifts: false,
        }),
    ];
    let of_client = |steps: &[ImportStep]| {
        steps
            .iter()
            .flat_map(|step| input_of(CLIENT_STEP, step.clone()))
            .collect()
    };
    vec![
        ("import", of_client(&import)),
        ("rollback", of_client(&rollback.map(ImportStep::Rollback))),
        ("move_with_fence", move_after(&used)),
        (
            "move_with_import",
            move_after(&import.map(Command::Import)[..2]),
        ),
    ]
}
