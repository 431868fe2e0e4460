use super::*;
use holdfast_storage::Change;

const NOW: u64 = 1_000;

fn create(name: &str) -> TenantChange {
    TenantChange::Create {
        name: name.to_owned(),
        limits: TenantLimits::new(),
        uid: uid(name),
        accepts_platform_ca: false,
        has_optional_certificates: false,
        now: NOW,
        owner: None,
    }
}

fn uid(name: &str) -> TenantUid {
    TenantUid(
        name.bytes()
            .fold(1, |uid, byte| (uid << 8) | u128::from(byte)),
    )
}

fn register(name: &str, generation: u64, client_cas: Vec<ClientCa>) -> TenantChange {
    TenantChange::Register {
        uid: uid(name),
        registration: Registration {
            generation,
            client_cas,
            accepts_platform_ca: false,
        },
    }
}

fn ca(key: u8) -> ClientCa {
    ClientCa {
        key_sha256: [key; 32],
        subject_sha256: [0; 32],
        not_after: NOW,
        sequence: 0,
        certificate: Bytes::from_static(b"a certificate"),
    }
}

/// A registry together with its records in the store.
#[derive(Default)]
struct Stored {
    registry: Registry,
    records: BTreeMap<Bytes, Bytes>,
}

impl Stored {
    /// Applies a change. Checks that a refused one changes nothing, and that the stored records
    /// restore the registry.
    fn apply(&mut self, change: &TenantChange) -> Result<TenantId, TenantError> {
        let before = self.registry.clone();
        let applied = match self.registry.apply(change) {
            Ok(applied) => applied,
            Err(error) => {
                assert_eq!(
                    self.registry, before,
                    "{change:?} failed, but changed something"
                );
                return Err(error);
            }
        };
        self.write(applied.changes);
        Ok(applied.id)
    }

    fn write(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::PutMeta(key, value) => drop(self.records.insert(key, value)),
                Change::DropMeta(key) => assert!(self.records.remove(&key).is_some()),
                other => panic!("{other:?}"),
            }
        }
        let mut restored = Registry::default();
        for (key, value) in &self.records {
            restored.restore(key, value).unwrap();
        }
        restored.changes = self.registry.changes;
        restored.recent = self.registry.recent.clone();
        assert_eq!(restored, self.registry);
    }

    fn record(&self, name: &str) -> &TenantRecord {
        self.registry.named(name).unwrap().1
    }
}

#[test]
fn changed_since_names_the_recently_changed_tenants() {
    let mut stored = Stored::default();
    let a = stored.apply(&create("a")).unwrap();
    let seen = stored.registry.changes();
    assert_eq!(stored.registry.changed_since(seen), Some([].into()));
    let b = stored.apply(&create("b")).unwrap();
    assert_eq!(stored.registry.changed_since(seen), Some([b].into()));
    assert_eq!(stored.registry.changed_since(0), Some([a, b].into()));
    for n in 0..RECENT_CHANGES {
        let name = format!("tenant-{n}");
        stored.registry.apply(&create(&name)).unwrap();
    }
    assert_eq!(stored.registry.changed_since(seen), None);
    // Any tenant may differ in a registry that was received.
    let mut received = Registry::default();
    received.continue_change_count(&stored.registry);
    assert_eq!(received.changed_since(stored.registry.changes()), None);
}

#[test]
fn names_are_dns_labels() {
    let mut stored = Stored::default();
    let long = "a".repeat(64);
    for name in ["", "A", "1a", "-a", "a-", "a.b", "a_b", "ä", "a/b", &long] {
        assert_eq!(
            stored.apply(&create(name)),
            Err(TenantError::InvalidName),
            "{name}"
        );
    }
    for (name, id) in [("a", 2), ("a-1", 3), (&long[1..], 4)] {
        assert_eq!(stored.apply(&create(name)), Ok(TenantId(id)));
    }
    assert_eq!(stored.apply(&create("a")), Err(TenantError::Exists));
    assert_eq!(stored.apply(&create("default")), Err(TenantError::Exists));
}

#[test]
fn a_tenant_id_is_never_reused() {
    let mut stored = Stored::default();
    for id in 2..5 {
        assert_eq!(stored.apply(&create("a")), Ok(TenantId(id)));
        let delete = TenantChange::Delete {
            name: "a".to_owned(),
            purged_at: NOW + 10,
        };
        stored.apply(&delete).unwrap();
        assert_eq!(stored.apply(&create("a")), Err(TenantError::ExistsDeleted));
        let purge = |now| TenantChange::Purge {
            id: TenantId(id),
            now,
        };
        assert_eq!(stored.apply(&purge(NOW + 9)), Err(TenantError::NotDeleted));
        stored.apply(&purge(NOW + 10)).unwrap();
        assert!(stored.registry.is_former(TenantId(id)));
    }
}

#[test]
fn a_registration_follows_the_uid_and_is_applied_once() {
    let mut stored = Stored::default();
    let a = stored.apply(&create("a")).unwrap();
    let rename = TenantChange::Rename {
        name: "a".to_owned(),
        new_name: "b".to_owned(),
    };
    stored.apply(&rename).unwrap();
    // The name is free, but the UID is not.
    assert_eq!(stored.apply(&create("a")), Err(TenantError::Exists));
    assert_eq!(stored.apply(&rename), Err(TenantError::NotFound));
    let first = register("a", 0, vec![ca(1)]);
    assert_eq!(stored.apply(&first), Ok(a));
    assert_eq!(stored.apply(&first), Err(TenantError::StaleRegistration));
    // The new CA gets sequence number 2, and the CA that is registered again keeps 1.
    stored.apply(&register("a", 1, vec![ca(2), ca(1)])).unwrap();
    let cas = stored.record("b").client_cas.iter();
    assert_eq!(cas.map(|ca| ca.sequence).collect::<Vec<_>>(), [2, 1]);
    stored.apply(&create("c")).unwrap();
    let onto_other = TenantChange::Rename {
        name: "c".to_owned(),
        new_name: "b".to_owned(),
    };
    assert_eq!(stored.apply(&onto_other), Err(TenantError::Exists));
}

#[test]
fn a_deleted_tenant_can_be_restored() {
    let mut stored = Stored::default();
    stored.apply(&create("full")).unwrap();
    let delete = TenantChange::Delete {
        name: "full".to_owned(),
        purged_at: NOW,
    };
    let undelete = TenantChange::Undelete {
        name: "full".to_owned(),
    };
    assert_eq!(stored.apply(&undelete), Err(TenantError::NotDeleted));
    stored.apply(&delete).unwrap();
    stored.apply(&delete).unwrap();
    stored.apply(&undelete).unwrap();
    assert!(!stored.record("full").is_deleted());
}

#[test]
fn the_default_tenant_cannot_be_renamed_suspended_or_deleted() {
    let mut stored = Stored::default();
    let name = || DEFAULT_TENANT.to_owned();
    for change in [
        TenantChange::Delete {
            name: name(),
            purged_at: 0,
        },
        TenantChange::SetMode {
            name: name(),
            mode: TenantMode::Frozen,
        },
        TenantChange::Rename {
            name: name(),
            new_name: "other".to_owned(),
        },
    ] {
        assert_eq!(stored.apply(&change), Err(TenantError::Default));
    }
    let limit = TenantChange::from(TenantUpdate {
        name: name(),
        set: [(TenantLimit::Bytes, 5)].into(),
        reset: Vec::new(),
        ..TenantUpdate::default()
    });
    stored.apply(&limit).unwrap();
    assert_eq!(stored.record(DEFAULT_TENANT).limits[&TenantLimit::Bytes], 5);
    let refused = stored
        .registry
        .set_client_cas(TenantId::DEFAULT, &Registration::default());
    assert_eq!(refused.err(), Some(TenantError::Default));
}

#[test]
fn a_client_ca_belongs_to_one_tenant() {
    let mut stored = Stored::default();
    stored.apply(&create("a")).unwrap();
    stored.apply(&create("b")).unwrap();
    stored.apply(&register("a", 0, vec![ca(1), ca(2)])).unwrap();
    let many = (0..=CLIENT_CAS_MAX).map(|key| ca(10 + key as u8)).collect();
    for (cas, error) in [
        (vec![ca(3), ca(2)], TenantError::ClientCaInUse),
        (vec![ca(3), ca(3)], TenantError::DuplicateClientCa),
        (Vec::new(), TenantError::NoClientCa),
        (many, TenantError::TooManyClientCas),
    ] {
        assert_eq!(stored.apply(&register("b", 0, cas)), Err(error));
    }
    stored.apply(&register("a", 1, vec![ca(2), ca(3)])).unwrap();
    // The first one is free again.
    stored.apply(&register("b", 0, vec![ca(1)])).unwrap();
}

#[test]
fn damaged_records_are_refused() {
    let mut stored = Stored::default();
    let change = TenantChange::Create {
        name: "a".to_owned(),
        limits: [(TenantLimit::Bytes, 5)].into(),
        uid: uid("a"),
        accepts_platform_ca: false,
        has_optional_certificates: false,
        now: NOW,
        owner: None,
    };
    stored.apply(&change).unwrap();
    stored.apply(&register("a", 0, vec![ca(1)])).unwrap();
    for (key, value) in &stored.records {
        for cut in 0..value.len() {
            let restored = Registry::default().restore(key, &value.slice(..cut));
            assert!(restored.is_err(), "{key:?} at {cut}");
        }
        let longer = [value, &b"x"[..]].concat().into();
        assert!(Registry::default().restore(key, &longer).is_err());
    }
}

#[test]
fn records_of_a_backup_that_contradict_each_other_are_refused() {
    let mut stored = Stored::default();
    let (a, b) = (create("a"), create("b"));
    let (a, b) = (stored.apply(&a).unwrap(), stored.apply(&b).unwrap());
    let records = stored.registry.to_records();
    assert!(Registry::from_records(&records).is_ok());
    let named = |id, name: &str| {
        let name = name.to_owned();
        let record = TenantRecord {
            name,
            uid: uid("unique"),
            ..TenantRecord::default()
        };
        record::put_tenant(id, &record)
    };
    for change in [
        record::put_last(a, 0),
        record::put_tenant(
            b,
            &TenantRecord {
                uid: uid("a"),
                ..stored.record("b").clone()
            },
        ),
        named(TenantId(0), "zero"),
        named(b, "a"),
        named(b, "default"),
        named(TenantId::DEFAULT, "other"),
    ] {
        let Change::PutMeta(key, value) = &change else {
            unreachable!()
        };
        let records = [&records[..], &[(key.clone(), value.clone())]].concat();
        assert!(Registry::from_records(&records).is_err(), "{change:?}");
    }
}

fn set_owner(name: &str) -> TenantUpdate {
    TenantUpdate {
        name: name.to_owned(),
        owner: Some(Some(TenantOwner::new("team/a", b"data").unwrap())),
        ..TenantUpdate::default()
    }
}

#[test]
fn an_owner_survives_other_changes_and_leaves_the_old_format_when_it_is_removed() {
    let mut stored = Stored::default();
    let id = stored.apply(&create("a")).unwrap();
    let name = || "b".to_owned();
    for change in [
        set_owner("a").into(),
        TenantChange::Rename {
            name: "a".to_owned(),
            new_name: name(),
        },
        TenantUpdate {
            owner: None,
            ..set_owner("b")
        }
        .into(),
        TenantChange::Delete {
            name: name(),
            purged_at: NOW,
        },
        TenantChange::Undelete { name: name() },
        TenantChange::Reset {
            id,
            last_revision: 1,
            revocations: [].into(),
        },
    ] {
        stored.apply(&change).unwrap();
    }
    assert_eq!(Some(stored.record("b").owner.clone()), set_owner("b").owner);
    assert_eq!(stored.record("b").encode()[0], 3);
    let remove = TenantUpdate {
        owner: Some(None),
        ..set_owner("b")
    };
    stored.apply(&remove.into()).unwrap();
    assert_eq!(stored.record("b").encode()[0], 2);
}

#[test]
fn default_can_have_an_owner_and_an_update_with_a_refused_part_changes_nothing() {
    let mut stored = Stored::default();
    let with_address = TenantUpdate {
        client_url: Some("https://a".to_owned()),
        ..set_owner(DEFAULT_TENANT)
    };
    assert_eq!(
        stored.apply(&with_address.into()),
        Err(TenantError::Default)
    );
    assert_eq!(
        stored.apply(&set_owner(DEFAULT_LIMITS).into()),
        Err(TenantError::NotFound)
    );
    stored.apply(&set_owner(DEFAULT_TENANT).into()).unwrap();
    assert!(stored.record(DEFAULT_TENANT).owner.is_some());
}

#[test]
fn the_owner_can_change_until_the_fence_of_a_move() {
    let mut stored = Stored::default();
    let id = stored.apply(&create("a")).unwrap();
    for (step, expected) in [
        (MoveStep::Start(Box::default()), Ok(id)),
        (MoveStep::Follow, Ok(id)),
        (MoveStep::Fence, Err(TenantError::Away)),
    ] {
        let (uid, id) = (uid("a"), 1);
        stored.apply(&TenantChange::Move { uid, id, step }).unwrap();
        assert_eq!(stored.apply(&set_owner("a").into()), expected);
    }
}
