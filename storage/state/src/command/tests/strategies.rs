//! Generates commands and callers.

use super::*;

fn bytes() -> impl Strategy<Value = Bytes> {
    proptest::collection::vec(any::<u8>(), 0..6).prop_map(Bytes::from)
}

fn keys() -> impl Strategy<Value = KeyRange> {
    (bytes(), bytes()).prop_map(|(key, end)| KeyRange::from_pair(key, end))
}

fn put() -> impl Strategy<Value = Put> {
    (bytes(), bytes(), any::<i64>(), any::<[bool; 3]>()).prop_map(
        |(key, value, lease, [previous, keep_value, keep_lease])| Put {
            key,
            value,
            lease,
            previous,
            keep_value,
            keep_lease,
        },
    )
}

fn range() -> impl Strategy<Value = Range> {
    let target = prop_oneof![
        Just(SortTarget::Key),
        Just(SortTarget::Version),
        Just(SortTarget::Create),
        Just(SortTarget::Mod),
        Just(SortTarget::Value),
    ];
    let order = (0..3, target, any::<bool>()).prop_map(|(kind, target, descending)| match kind {
        0 => Order::Natural,
        1 => Order::SortedPrefix(target),
        _ => Order::Sorted { target, descending },
    });
    let filter = any::<[i64; 4]>().prop_map(|f| RevisionFilter {
        min_mod: f[0],
        max_mod: f[1],
        min_create: f[2],
        max_create: f[3],
    });
    (
        keys(),
        any::<u64>(),
        any::<i64>(),
        order,
        any::<[bool; 2]>(),
        filter,
    )
        .prop_map(
            |(keys, limit, revision, order, [keys_only, count_only], filter)| Range {
                keys,
                limit,
                revision,
                order,
                keys_only,
                count_only,
                filter,
            },
        )
}

fn compare() -> impl Strategy<Value = Compare> {
    let relation = prop_oneof![
        Just(Relation::Equal),
        Just(Relation::Greater),
        Just(Relation::Less),
        Just(Relation::NotEqual),
    ];
    let operand = (0..5, any::<i64>(), bytes()).prop_map(|(kind, n, value)| match kind {
        0 => Operand::Version(n),
        1 => Operand::Create(n),
        2 => Operand::Mod(n),
        3 => Operand::Value(value),
        _ => Operand::Lease(n),
    });
    (keys(), relation, operand).prop_map(|(keys, relation, operand)| Compare {
        keys,
        relation,
        operand,
    })
}

fn txn() -> impl Strategy<Value = Txn> {
    let leaf = prop_oneof![
        range().prop_map(Op::Range),
        put().prop_map(Op::Put),
        (keys(), any::<bool>())
            .prop_map(|(keys, previous)| Op::DeleteRange(DeleteRange { keys, previous })),
    ];
    let op = leaf.prop_recursive(3, 12, 3, |inner| {
        let arm = proptest::collection::vec(inner, 0..3);
        (proptest::collection::vec(compare(), 0..3), arm.clone(), arm).prop_map(
            |(compares, success, failure)| {
                Op::Txn(Txn {
                    compares,
                    success,
                    failure,
                })
            },
        )
    });
    proptest::collection::vec(op, 0..4).prop_map(|success| Txn {
        success,
        ..Txn::default()
    })
}

fn text() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => proptest::collection::vec(any::<char>(), 0..4).prop_map(String::from_iter),
        1 => Just("x".repeat(256)),
    ]
}

fn hash() -> impl Strategy<Value = PasswordHash> {
    prop::sample::select(vec![
        "$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$MTIzNDU2Nzg5MDEyMzQ1Njc4OTAxMjM0NTY3ODkwMTI",
        "$2a$10$N9qo8uLOickgx2ZMRZoMyeIjZAgcfl7p92ldGxad68LJZdL17lhWy",
    ])
    .prop_map(|text| PasswordHash::parse(text).unwrap())
}

fn revocation_ids() -> impl Strategy<Value = Arc<[RevocationId]>> {
    proptest::collection::vec(any::<u64>().prop_map(RevocationId), 0..4).prop_map(Arc::from)
}

fn revocation() -> impl Strategy<Value = Revocation> {
    ("[1-9a-f]{1,40}", any::<(Option<[u8; 32]>, u64)>()).prop_map(
        |(serial, (issuer, revoked_at))| Revocation {
            target: RevocationTarget::Certificate {
                serial: serial.into(),
                issuer,
            },
            revoked_at,
            revoked_by: "root".into(),
        },
    )
}

pub(super) fn caller() -> impl Strategy<Value = Caller> {
    let token = any::<Option<(u64, u64)>>()
        .prop_map(|token| token.map(|(epoch, credential)| TokenEpochs { epoch, credential }));
    let ca = any::<Option<[u8; 16]>>()
        .prop_map(|key| key.map_or(IssuingCa::Platform, IssuingCa::Tenant));
    prop_oneof![
        Just(Caller::Server),
        Just(Caller::Anonymous),
        (revocation_ids(), any::<u64>(), proptest::option::of(ca)).prop_map(
            |(ids, issued_at, ca)| {
                Caller::Anonymous.with_certificate(Some(&CertificateIds { ids, issued_at, ca }))
            }
        ),
        (
            any::<u64>(),
            "[a-z:]{0,9}",
            proptest::collection::vec(text(), 0..4)
        )
            .prop_map(|(epoch, name, groups)| Caller::Oidc(Arc::new(
                holdfast_auth::OidcCaller {
                    name: name.into(),
                    epoch,
                    groups: groups.into_iter().map(Arc::from).collect()
                }
            ))),
        (any::<u64>(), token).prop_map(|(id, token)| Caller::User {
            id: UserId(id),
            token
        }),
        (text(), proptest::collection::vec(text(), 0..4)).prop_map(|(subject, roles)| {
            Caller::External {
                subject: subject
                    .chars()
                    .filter(|c| c.is_ascii())
                    .collect::<String>()
                    .into(),
                roles: roles.iter().map(|role| Arc::from(role.as_str())).collect(),
            }
        }),
    ]
}

fn auth_change() -> impl Strategy<Value = AuthChange> {
    let permission = (keys(), 0..3usize).prop_map(|(keys, kind)| Permission {
        keys,
        kind: [
            PermissionKind::Read,
            PermissionKind::Write,
            PermissionKind::ReadWrite,
        ][kind],
    });
    prop_oneof![
        Just(AuthChange::Enable),
        Just(AuthChange::Disable),
        (text(), proptest::option::of(hash()))
            .prop_map(|(name, password)| AuthChange::UserAdd { name, password }),
        text().prop_map(|name| AuthChange::UserDelete { name }),
        (text(), proptest::option::of(hash()))
            .prop_map(|(name, password)| AuthChange::UserChangePassword { name, password }),
        (text(), text()).prop_map(|(user, role)| AuthChange::UserGrantRole { user, role }),
        (text(), text()).prop_map(|(user, role)| AuthChange::UserRevokeRole { user, role }),
        text().prop_map(|name| AuthChange::RoleAdd { name }),
        text().prop_map(|name| AuthChange::RoleDelete { name }),
        (text(), proptest::option::of(permission))
            .prop_map(|(role, permission)| AuthChange::RoleGrantPermission { role, permission }),
        (text(), keys()).prop_map(|(role, keys)| AuthChange::RoleRevokePermission { role, keys }),
        Just(AuthChange::RecordWriters),
        revocation_ids().prop_map(AuthChange::Unrevoke),
        revocation().prop_map(|one| AuthChange::Revoke([one].into())),
        (any::<u64>(), "[a-z]{1,9}").prop_map(|(revision, name)| AuthChange::Batch(Arc::new(
            holdfast_auth::AccessChanges {
                revision,
                users: [(name.into(), None)].into(),
                ..Default::default()
            }
        ))),
        (text(), limit_changes())
            .prop_map(|(name, changes)| AuthChange::UserSetLimits { name, changes }),
        (text(), limit_changes())
            .prop_map(|(name, changes)| AuthChange::RoleSetLimits { name, changes }),
        (any::<u64>(), any::<u64>(), hash()).prop_map(|(user, credential, password)| {
            AuthChange::UpgradePassword {
                user: UserId(user),
                credential,
                password,
            }
        }),
    ]
}

fn limit_changes() -> impl Strategy<Value = LimitChanges> {
    let values = proptest::collection::vec(any::<Option<u64>>(), 0..=UserLimit::ALL.len());
    values.prop_map(|values| UserLimit::ALL.into_iter().zip(values).collect())
}

fn token_key() -> impl Strategy<Value = Command> {
    let key = (
        text(),
        any::<[u8; 32]>(),
        any::<[u64; 2]>(),
        any::<Option<u64>>(),
    );
    (key, any::<Option<u64>>()).prop_map(
        |((kid, public_key, [made_at, member], retires_at), retire_older_at)| {
            Command::PublishTokenKey {
                key: TokenKeyRecord {
                    kid,
                    public_key,
                    made_at,
                    member,
                    retires_at,
                },
                retire_older_at,
            }
        },
    )
}

fn member_command() -> impl Strategy<Value = Command> {
    let urls = || proptest::collection::vec(text(), 0..4);
    let version = || (any::<u32>(), text()).prop_map(|(level, text)| MemberVersion { level, text });
    let of_publish = (any::<u64>(), text(), urls(), any::<u64>(), version());
    prop_oneof![
        (any::<u64>(), urls(), any::<bool>(), any::<u32>()).prop_map(
            |(id, peer_urls, is_learner, max_learners)| Command::MemberAdd {
                id,
                peer_urls,
                is_learner,
                max_learners,
                wants_vote: is_learner && id % 2 == 0,
            }
        ),
        any::<u64>().prop_map(|id| Command::MemberPromote { id }),
        any::<u64>().prop_map(|id| Command::MemberRemove { id }),
        (any::<u64>(), urls()).prop_map(|(id, peer_urls)| Command::MemberUpdate { id, peer_urls }),
        of_publish.prop_map(
            |(id, name, client_urls, instance, version)| Command::MemberPublish {
                id,
                name,
                client_urls,
                instance,
                version,
            }
        ),
        any::<(u64, [u8; 32])>().prop_map(|(id, key)| Command::MemberKey { id, key }),
    ]
}

fn registration() -> impl Strategy<Value = Registration> {
    let ca = (any::<([[u8; 32]; 2], u64)>(), bytes());
    let ca = ca.prop_map(|((hashes, not_after), certificate)| ClientCa {
        key_sha256: hashes[0],
        subject_sha256: hashes[1],
        not_after,
        sequence: 0,
        certificate,
    });
    (proptest::collection::vec(ca, 0..3), any::<(u64, bool)>()).prop_map(
        |(client_cas, (generation, accepts_platform_ca))| Registration {
            generation,
            client_cas,
            accepts_platform_ca,
        },
    )
}

fn tenant_change() -> impl Strategy<Value = TenantChange> {
    let limits = || {
        let values = proptest::collection::vec(any::<u64>(), 0..=TenantLimit::ALL.len());
        values.prop_map(|values| {
            let all = TenantLimit::ALL.iter().zip(values);
            all.map(|(limit, value)| {
                (
                    *limit,
                    value.clamp(*limit.values().start(), *limit.values().end()),
                )
            })
            .collect()
        })
    };
    let mode = prop_oneof![
        Just(TenantMode::Active),
        Just(TenantMode::ReadOnly),
        Just(TenantMode::Frozen),
    ];
    prop_oneof![
        (text(), limits(), any::<(u128, bool, bool, u64)>(), owner()).prop_map(
            |(name, limits, (uid, accepts_platform_ca, has_optional_certificates, now), owner)| {
                TenantChange::Create {
                    name,
                    limits,
                    uid: TenantUid(uid),
                    accepts_platform_ca,
                    has_optional_certificates,
                    now,
                    owner,
                }
            }
        ),
        (
            text(),
            limits(),
            any::<bool>(),
            proptest::option::of(text()),
            proptest::option::of(owner()),
            any::<Option<bool>>()
        )
            .prop_map(
                |(name, set, all, client_url, owner, has_optional_certificates)| TenantChange::from(
                    crate::TenantUpdate {
                        name,
                        set,
                        reset: if all {
                            TenantLimit::ALL.to_vec()
                        } else {
                            Vec::new()
                        },
                        client_url,
                        owner,
                        has_optional_certificates,
                    }
                )
            ),
        (text(), text()).prop_map(|(name, new_name)| TenantChange::Rename { name, new_name }),
        (any::<u128>(), registration()).prop_map(|(uid, registration)| TenantChange::Register {
            uid: TenantUid(uid),
            registration
        }),
        (text(), mode).prop_map(|(name, mode)| TenantChange::SetMode { name, mode }),
        (text(), any::<u64>())
            .prop_map(|(name, purged_at)| { TenantChange::Delete { name, purged_at } }),
        any::<(u128, u128, Option<[u64; 4]>)>().prop_map(|(id, parent, claims)| {
            let claims = claims.unwrap_or_default();
            TenantChange::BeginTimeline(crate::Timeline { id, parent, claims })
        }),
        (text(), text()).prop_map(|(name, url)| TenantChange::from(crate::TenantUpdate {
            name,
            client_url: Some(url),
            ..crate::TenantUpdate::default()
        })),
        (any::<(u128, u128)>(), move_step()).prop_map(|((uid, id), step)| TenantChange::Move {
            uid: TenantUid(uid),
            id,
            step
        }),
        text().prop_map(|name| TenantChange::Undelete { name }),
        (any::<(u32, u64)>(), revocation()).prop_map(|((id, last_revision), one)| {
            TenantChange::Reset {
                id: TenantId(id),
                last_revision,
                revocations: [one].into(),
            }
        }),
        (any::<u32>(), any::<u64>()).prop_map(|(id, now)| TenantChange::Purge {
            id: TenantId(id),
            now,
        }),
    ]
}

fn owner() -> impl Strategy<Value = Option<Arc<crate::TenantOwner>>> {
    let owner = any::<Vec<u8>>().prop_map(|data| crate::TenantOwner::new("a/b", &data).unwrap());
    proptest::option::of(owner)
}

fn move_step() -> impl Strategy<Value = crate::MoveStep> {
    use crate::{Move, MovePhase, MoveStep, TenantRecord};
    (any::<(u128, u64, bool)>(), text(), 0..MovePhase::ALL.len()).prop_flat_map(
        |((id, number, hold), text, phase)| {
            let last = Box::new(Move {
                id,
                source_cluster: number,
                target_cluster: !number,
                accepted_risks: (id % 2 == 0).then_some(number as u32),
                arrived_by: !id,
                phase: MovePhase::ALL[phase],
                hold,
                reference: text.clone(),
                target_urls: vec![text.clone(); phase],
                message: "m".into(),
                reason: "r".into(),
            });
            let record = Box::new(TenantRecord {
                client_url: text.clone(),
                optional_certificates: crate::OptionalCertificates {
                    by_platform: number % 3 == 0,
                    by_tenant: number % 5 == 0,
                },
                last_move: hold.then(|| last.clone()),
                owner: (number % 2 == 0).then(|| crate::TenantOwner::new("a/b", b"data").unwrap()),
                ..TenantRecord::default()
            });
            proptest::sample::select(vec![
                MoveStep::Start(last),
                MoveStep::Restart,
                MoveStep::Report(text.clone()),
                MoveStep::Follow,
                MoveStep::Finish,
                MoveStep::Fence,
                MoveStep::Complete(number),
                MoveStep::Abort(text),
                MoveStep::Reopen,
                MoveStep::Receive(record.clone()),
                MoveStep::Open(record),
                MoveStep::Discard(number),
                MoveStep::Accept(number as u32),
                MoveStep::ForceOpen(MovePhase::ALL[phase], None),
                MoveStep::ForceOpen(MovePhase::ALL[phase], Some(1 << 40)),
                MoveStep::Keep {
                    from: number,
                    until: !number,
                },
            ])
        },
    )
}

pub(super) fn command() -> impl Strategy<Value = Command> {
    let alarm = (any::<u64>(), any::<bool>()).prop_map(|(member, space)| Alarm {
        member,
        kind: if space {
            AlarmKind::NoSpace
        } else {
            AlarmKind::Corrupt
        },
    });
    prop_oneof![
        put().prop_map(Command::Put),
        (keys(), any::<bool>())
            .prop_map(|(keys, previous)| Command::DeleteRange(DeleteRange { keys, previous })),
        txn().prop_map(Command::Txn),
        any::<i64>().prop_map(|revision| Command::Compact { revision }),
        (any::<i64>(), any::<i64>()).prop_map(|(id, ttl)| Command::LeaseGrant { id, ttl }),
        any::<i64>().prop_map(|id| Command::LeaseRevoke { id }),
        proptest::collection::vec((any::<i64>(), any::<i64>()), 0..4)
            .prop_map(Command::LeaseCheckpoint),
        Just(Command::EnableLeaseOwnership),
        any::<(u32, u32)>().prop_map(|(a, b)| Command::Verify(TenantId(a)..=TenantId(b))),
        alarm.clone().prop_map(Command::RaiseAlarm),
        alarm.prop_map(Command::ClearAlarm),
        auth_change().prop_map(Command::Auth),
        token_key(),
        member_command(),
        tenant_change().prop_map(Command::Tenant),
        (registration(), any::<u64>()).prop_map(|(cas, index)| Command::SetClientCas(cas, index)),
        any::<(bool, u64)>()
            .prop_map(|(is_optional, index)| Command::SetOptionalCertificates(is_optional, index)),
        import_step().prop_map(Command::Import),
    ]
}

fn import_step() -> impl Strategy<Value = ImportStep> {
    use holdfast_storage::{Revision, Row, lease::LeaseRecord};
    use proptest::collection::vec;
    let revision = || any::<(i64, u32)>().prop_map(|(main, sub)| Revision { main, sub });
    let fields = any::<([u8; 3], [u8; 9], [i64; 3], bool)>();
    let row = (revision(), fields).prop_map(|(revision, (key, value, numbers, tombstone))| Row {
        revision,
        key: key.to_vec().into(),
        value: value.to_vec().into(),
        create_revision: numbers[0],
        version: numbers[1],
        lease: numbers[2],
        tombstone,
        writer: numbers[0].max(0) as u64,
    });
    let lease = (any::<i64>(), 0..100_i64, 0..100_i64)
        .prop_map(|(id, ttl, remaining)| (id, LeaseRecord::nearest(ttl, remaining)));
    prop_oneof![
        any::<(u64, i64)>().prop_map(|(source, source_compacted)| ImportStep::Begin {
            source: source.to_string(),
            source_compacted,
        }),
        (revision(), vec(row, 0..4), any::<(i64, u64)>()).prop_map(
            |(after, rows, (through, held_max))| ImportStep::Rows {
                after,
                rows,
                through,
                held_max
            }
        ),
        any::<i64>().prop_map(|compacted| ImportStep::Follow { compacted }),
        Just(ImportStep::Adopt),
        vec(lease, 0..4).prop_map(ImportStep::Leases),
        any::<(u64, bool)>().prop_map(|(target, lifts)| ImportStep::Fence {
            target: target.to_string(),
            lifts
        }),
        any::<u64>().prop_map(|lease_keys_max| ImportStep::Finish { lease_keys_max }),
    ]
}
