//! Compares every response in every output format with the golden files in `tests/golden`.
//!
//! The formats are those of etcdctl 3.7.1 for the same responses, with `leader_id` in JSON.
//! `UPDATE_GOLDEN=1 cargo test` rewrites the files.

use std::{fmt::Write, fs, path::Path};

use holdfast_ctl::output::{
    ClientCertificate, CommandOutput, EndpointHealth, EndpointResponse, Format, SnapshotSummary,
    Style, render,
};
use holdfast_proto::{
    admin::{
        ClusterUsage, Limit, ListTokenKeysResponse, RotateTokenKeyResponse, Tenant, TenantMode,
        TenantUsage, TokenKey,
    },
    authpb::Permission,
    etcdserverpb::*,
    mvccpb::{Event, KeyValue},
};

fn header() -> Option<ResponseHeader> {
    Some(ResponseHeader {
        cluster_id: 15118495548433857066,
        member_id: 13668033151171901709,
        revision: 10,
        raft_term: 2,
        leader_id: 171,
    })
}

fn pair(key: &'static [u8], value: &'static [u8], lease: i64) -> KeyValue {
    KeyValue {
        key: key.into(),
        create_revision: 9,
        mod_revision: 10,
        version: 2,
        value: value.into(),
        lease,
    }
}

#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn each_output(check: &mut dyn FnMut(&str, CommandOutput<'_>)) {
    let odd = pair(
        b"b<a>&r\"\xff\x01",
        "é\t\u{a0}\n\\".as_bytes(),
        4111120120404231983,
    );
    let range = RangeResponse {
        header: header(),
        kvs: vec![pair(b"foo", b"bar", 0), odd.clone()],
        more: true,
        count: 3,
    };
    let put = PutResponse {
        header: header(),
        prev_kv: Some(pair(b"foo", b"", 0)),
    };
    let delete = DeleteRangeResponse {
        header: header(),
        deleted: 2,
        prev_kvs: vec![pair(b"foo", b"bar", 0)],
    };
    check("get", CommandOutput::Get(&range));
    check(
        "get nothing",
        CommandOutput::Get(&RangeResponse {
            header: header(),
            ..Default::default()
        }),
    );
    check("put", CommandOutput::Put(&put));
    check(
        "put without previous",
        CommandOutput::Put(&PutResponse {
            header: header(),
            prev_kv: None,
        }),
    );
    check("del", CommandOutput::Delete(&delete));

    let inner = Some(ResponseHeader {
        revision: 10,
        ..Default::default()
    });
    let op = |response| ResponseOp {
        response: Some(response),
    };
    let txn = TxnResponse {
        header: header(),
        succeeded: true,
        responses: vec![
            op(response_op::Response::ResponseRange(RangeResponse {
                header: inner,
                ..range
            })),
            op(response_op::Response::ResponsePut(PutResponse {
                header: inner,
                ..put
            })),
            op(response_op::Response::ResponseDeleteRange(
                DeleteRangeResponse {
                    header: inner,
                    ..delete
                },
            )),
        ],
    };
    check("txn", CommandOutput::Txn(&txn));
    check(
        "txn failed",
        CommandOutput::Txn(&TxnResponse {
            header: header(),
            ..Default::default()
        }),
    );

    let event = |r#type, kv: KeyValue, prev_kv| Event {
        r#type,
        kv: Some(kv),
        prev_kv,
    };
    let deleted = KeyValue {
        key: "foo".into(),
        mod_revision: 11,
        ..Default::default()
    };
    let watch = WatchResponse {
        header: header(),
        events: vec![
            event(0, pair(b"foo", b"bar", 0), None),
            event(1, deleted, Some(pair(b"foo", b"bar", 0))),
        ],
        ..Default::default()
    };
    check("watch", CommandOutput::Watch(&watch));
    let compacted = WatchResponse {
        header: header(),
        canceled: true,
        compact_revision: 3,
        ..Default::default()
    };
    check("watch compacted", CommandOutput::Watch(&compacted));

    let id = 0x390da1f7c5a7c711;
    let grant = LeaseGrantResponse {
        header: header(),
        id,
        ttl: 100,
        error: String::new(),
    };
    check("lease grant", CommandOutput::Grant(&grant));
    check(
        "lease revoke",
        CommandOutput::Revoke(id, &LeaseRevokeResponse { header: header() }),
    );
    let renewed = LeaseKeepAliveResponse {
        header: header(),
        id,
        ttl: 100,
    };
    check("lease keep-alive", CommandOutput::KeepAlive(&renewed));
    let alive = LeaseTimeToLiveResponse {
        header: header(),
        id: 0x99,
        ttl: 99,
        granted_ttl: 100,
        keys: vec!["lk".into(), "lk2".into()],
    };
    check(
        "lease timetolive --keys",
        CommandOutput::TimeToLive {
            response: &alive,
            keys: true,
        },
    );
    let bare = LeaseTimeToLiveResponse {
        keys: Vec::new(),
        ..alive
    };
    check(
        "lease timetolive",
        CommandOutput::TimeToLive {
            response: &bare,
            keys: false,
        },
    );
    let expired = LeaseTimeToLiveResponse {
        ttl: -1,
        granted_ttl: 0,
        ..bare
    };
    check(
        "lease timetolive expired",
        CommandOutput::TimeToLive {
            response: &expired,
            keys: false,
        },
    );
    let leases = LeaseLeasesResponse {
        header: header(),
        leases: vec![LeaseStatus { id }, LeaseStatus { id: 1 }],
    };
    check("lease list", CommandOutput::Leases(&leases));
    check(
        "lease list empty",
        CommandOutput::Leases(&LeaseLeasesResponse {
            header: header(),
            leases: Vec::new(),
        }),
    );

    let member = Member {
        id: 13668033151171901709,
        name: "m1".to_owned(),
        peer_ur_ls: vec![
            "http://127.0.0.1:2380".to_owned(),
            "http://[::1]:2380".to_owned(),
        ],
        client_ur_ls: vec!["http://127.0.0.1:2379".to_owned()],
        is_learner: false,
    };
    let unstarted = Member {
        id: 1,
        is_learner: true,
        ..Default::default()
    };
    let members = MemberListResponse {
        header: header(),
        members: vec![member, unstarted],
    };
    check("member list", CommandOutput::Members(&members));

    let alarm = AlarmMember {
        member_id: 13668033151171901709,
        alarm: 1,
    };
    let alarms = AlarmResponse {
        header: header(),
        alarms: vec![alarm],
    };
    check("alarm list", CommandOutput::Alarms(&alarms));
    check(
        "alarm disarm nothing",
        CommandOutput::Alarms(&AlarmResponse::default()),
    );

    let health = [
        EndpointHealth {
            endpoint: "127.0.0.1:2379".to_owned(),
            took: "3.267903ms".to_owned(),
            error: None,
        },
        EndpointHealth {
            endpoint: "b:1".to_owned(),
            took: "1.5s".to_owned(),
            error: Some("Active Alarm(s): NOSPACE ".to_owned()),
        },
    ];
    check("endpoint health", CommandOutput::Health(&health));
    let status = StatusResponse {
        header: header(),
        version: "3.7.1".to_owned(),
        db_size: 20480,
        leader: 13668033151171901709,
        raft_index: 16,
        raft_term: 2,
        raft_applied_index: 15,
        errors: vec![
            "memberID:1 alarm:NOSPACE".to_owned(),
            "etcdserver: no leader".to_owned(),
        ],
        db_size_in_use: 16384,
        is_learner: false,
        storage_version: "3.7.0".to_owned(),
        db_size_quota: 2147483648,
        downgrade_info: Some(DowngradeInfo::default()),
    };
    let each = |endpoint: &str, response| EndpointResponse {
        endpoint: endpoint.to_owned(),
        response,
    };
    let statuses = [
        each("127.0.0.1:2379", status),
        each("c:1", StatusResponse::default()),
    ];
    check("endpoint status", CommandOutput::Status(&statuses));
    check("endpoint status of none", CommandOutput::Status(&[]));
    let hash = HashKvResponse {
        header: header(),
        hash: 4221722301,
        compact_revision: -1,
        hash_revision: 8,
    };
    let hashes = [EndpointResponse {
        endpoint: "127.0.0.1:2379".to_owned(),
        response: hash,
    }];
    check("endpoint hashkv", CommandOutput::HashKv(&hashes));
    access(check);
}

/// Responses about users, roles and tokens.
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn access(check: &mut dyn FnMut(&str, CommandOutput<'_>)) {
    check(
        "role add",
        CommandOutput::Changed {
            header: header().as_ref(),
            message: b"Role r created\n",
        },
    );
    for (name, enabled) in [("auth status", true), ("auth status off", false)] {
        let status = AuthStatusResponse {
            header: header(),
            enabled,
            auth_revision: 7,
        };
        check(name, CommandOutput::AuthStatus(&status));
    }
    let names = vec!["a".to_owned(), "b<\"".to_owned()];
    let user = AuthUserGetResponse {
        header: header(),
        roles: names.clone(),
    };
    let name = "u";
    check(
        "user get",
        CommandOutput::User {
            name,
            response: &user,
        },
    );
    let bare = AuthUserGetResponse {
        header: header(),
        roles: Vec::new(),
    };
    check(
        "user get without roles",
        CommandOutput::User {
            name,
            response: &bare,
        },
    );
    let users = AuthUserListResponse {
        header: header(),
        users: names.clone(),
    };
    check("user list", CommandOutput::Users(&users));
    let roles = AuthRoleListResponse {
        header: header(),
        roles: names,
    };
    check("role list", CommandOutput::Roles(&roles));
    check(
        "role list of none",
        CommandOutput::Roles(&AuthRoleListResponse {
            header: header(),
            roles: Vec::new(),
        }),
    );
    let permission = |perm_type, key: &'static [u8], range_end: &'static [u8]| Permission {
        perm_type,
        key: key.into(),
        range_end: range_end.into(),
    };
    let role = AuthRoleGetResponse {
        header: header(),
        perm: vec![
            permission(2, b"", b"\0"),
            permission(1, b"\0", b""),
            permission(0, b"a", b"b"),
            permission(1, b"a", b"c"),
            permission(2, b"foo/", b"foo0"),
            permission(0, b"\xff\xfe", b"\xff\xff"),
            permission(1, b"f", b"\0"),
            permission(9, b"unknown", b""),
        ],
    };
    check(
        "role get",
        CommandOutput::Role {
            name: "r",
            response: &role,
        },
    );
    let key = |id: &str, retires_at_unix| TokenKey {
        key_id: id.to_owned(),
        member_id: 13668033151171901709,
        made_at_unix: 1_767_225_600,
        retires_at_unix,
    };
    let keys = ListTokenKeysResponse {
        keys: vec![key("k1", 1_767_226_200), key("k2", 0)],
    };
    check("token-key list", CommandOutput::TokenKeys(&keys));
    let rotated = EndpointResponse {
        endpoint: "127.0.0.1:2379".to_owned(),
        response: RotateTokenKeyResponse {
            key_id: "k2".to_owned(),
            previous_retire_at_unix: 1_767_226_200,
        },
    };
    check("token-key rotate", CommandOutput::TokenKeyRotated(&rotated));
    let backup = SnapshotSummary {
        hash: 0xfe01_cf57,
        revision: 10,
        keys: 7,
        bytes: 2_097_184,
        version: "3.6.0".to_owned(),
        ..SnapshotSummary::default()
    };
    check("snapshot status", CommandOutput::Backup(&backup));
    tenants(check);
    limits(check);
}

/// The limits of a user.
fn limits(check: &mut dyn FnMut(&str, CommandOutput<'_>)) {
    let limit = |name: &str, own, effective, used| Limit {
        name: name.to_owned(),
        own,
        effective,
        used,
    };
    let limits = [
        limit("weight", Some(3), Some(3), None),
        limit("units-per-second", None, None, None),
        limit("quota-bytes", None, Some(1_000), Some(66)),
    ];
    check("user limit", CommandOutput::Limits(&limits));
}

/// Responses about tenants, and a client certificate.
fn tenants(check: &mut dyn FnMut(&str, CommandOutput<'_>)) {
    let limits = [("keys", 1000), ("bytes", 2_147_483_648)];
    let ca = "-----BEGIN CERTIFICATE-----\nMIIB\n-----END CERTIFICATE-----\n";
    let acme = Tenant {
        name: "acme".to_owned(),
        id: 3,
        mode: TenantMode::ReadOnly.into(),
        created_at_unix: 1_767_225_600,
        purged_at_unix: 0,
        limits: limits.map(|(name, value)| (name.to_owned(), value)).into(),
        client_ca_pem: ca.repeat(2),
        uid: format!("{:032x}", 0xacce),
        challenge: format!("acme/{:032x}/{:016x}/1", 0xacce, 7),
        accepts_platform_ca: true,
        client_ca_expires_at_unix: 2_082_758_400,
        usage: Some(TenantUsage {
            connections: 3,
            requests: 4_567,
            received_bytes: 89_000,
            sent_bytes: 1_234_567,
            units: 48_255,
            keys: 12,
            bytes: 20_480,
            revision: 345,
            leases: 6,
            watch_streams: 7,
            users: 2,
        }),
        ..Tenant::default()
    };
    let deleted = Tenant {
        name: "old".to_owned(),
        mode: 9,
        purged_at_unix: 1_767_312_000,
        ..Tenant::default()
    };
    check(
        "tenant get",
        CommandOutput::Tenant {
            tenant: &acme,
            message: None,
        },
    );
    check(
        "tenant suspend",
        CommandOutput::Tenant {
            tenant: &acme,
            message: Some("Tenant acme is now read-only\n"),
        },
    );
    let mut all = [acme, deleted];
    check("tenant list", CommandOutput::Tenants(&all));
    check("tenant list of none", CommandOutput::Tenants(&[]));
    all[0].cluster_usage = Some(ClusterUsage {
        requests_per_second: 250,
        units_per_second: 900,
        quota_bytes: Some(2 << 30),
        last_backup_at_unix: 1_767_312_000,
        ..ClusterUsage::default()
    });
    all[1].cluster_usage = Some(ClusterUsage {
        quarantined_on: vec!["n1".to_owned()],
        ..ClusterUsage::default()
    });
    check("tenant usage", CommandOutput::TenantUsage(&all));
    let certificate = ClientCertificate {
        user: "alice".to_owned(),
        cert_file: "acme/client-alice.crt".to_owned(),
        key_file: "acme/client-alice.key".to_owned(),
        serial: "2f01".to_owned(),
        expires_at_unix: 1_798_761_600,
    };
    check(
        "cert create-client",
        CommandOutput::ClientCertificate(&certificate),
    );
    let token = "5f3a";
    let flags = &[
        ("discovery-token", token.to_owned()),
        ("discovery-cacert", "/etc/our ca.crt".to_owned()),
    ];
    check(
        "discovery create",
        CommandOutput::Discovery { token, flags },
    );
}

fn render_all(style: Style) -> String {
    let mut text = String::new();
    each_output(&mut |name, output| {
        writeln!(text, "== {name}").unwrap();
        match render(style, output) {
            Ok(printed) => {
                // Escape raw bytes, so that the golden file is valid text.
                let show = |bytes: &[u8]| {
                    let chunks = bytes.utf8_chunks();
                    let shown = chunks.map(|chunk| {
                        format!("{}{}", chunk.valid(), chunk.invalid().escape_ascii())
                    });
                    // Tools treat a file with zero bytes as binary.
                    shown.collect::<String>().replace('\0', "\\x00")
                };
                text.push_str(&show(&printed.out));
                if !printed.err.is_empty() {
                    write!(text, "on stderr: {}", show(&printed.err)).unwrap();
                }
            }
            Err(failure) => writeln!(text, "exit {}: {failure}", failure.exit() as u8).unwrap(),
        }
    });
    text
}

#[track_caller]
fn check_golden(name: &str, format: Format, hex: bool, value_only: bool) {
    let style = Style {
        format,
        hex,
        value_only,
        width: usize::MAX,
    };
    compare(name, &render_all(style));
}

#[track_caller]
fn compare(name: &str, text: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{name}.txt"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, text).unwrap();
    }
    let expected = fs::read_to_string(&path).unwrap();
    for (number, (line, expected)) in text.lines().zip(expected.lines()).enumerate() {
        assert_eq!(line, expected, "{name}.txt line {}", number + 1);
    }
    assert_eq!(text, expected);
}

#[test]
fn the_simple_format_matches_its_golden_files() {
    check_golden("simple", Format::Simple, false, false);
    check_golden("simple_hex", Format::Simple, true, false);
    check_golden("simple_values", Format::Simple, false, true);
}

#[test]
fn the_json_format_matches_its_golden_files() {
    check_golden("json", Format::Json, false, false);
    check_golden("json_hex", Format::Json, true, false);
}

#[test]
fn the_fields_format_matches_its_golden_files() {
    check_golden("fields", Format::Fields, false, false);
    check_golden("fields_hex", Format::Fields, true, false);
}

#[test]
fn the_table_format_matches_its_golden_file() {
    check_golden("table", Format::Table, false, false);
}

#[test]
fn every_table_fits_80_columns() {
    let text = render_all(Style {
        format: Format::Table,
        hex: false,
        value_only: false,
        width: 80,
    });
    assert!(
        text.lines().all(|line| line.chars().count() <= 80),
        "{text}"
    );
    compare("table_80", &text);
}

#[test]
fn unknown_formats_are_refused() {
    for name in ["protobuf", "yaml", ""] {
        let failure = Format::parse(name).unwrap_err();
        assert_eq!(failure.text(), Some("unsupported output format"));
    }
}
