//! Tests of the file's format and of the lines in its errors.

use bytes::Bytes;
use holdfast_proto::{
    admin::{AccessSpec, IssuerSpec, RoleBinding, RoleSpec, UserSpec},
    authpb::Permission,
};
use proptest::{collection::vec, prelude::*, sample::select};

use super::{AccessFile, write};
use crate::key_range::prefix_range;

const NORMAL_FORM: &str = r#"roles:
  empty: {}
  shop:
    permissions:
      - {access: read, prefix: ""}
      - {access: readwrite, prefix: /shop/}
      - {access: write, from: a, to: c}
      - {access: read, key: {base64: "/w=="}}
users:
  bob:
    roles: [holdfast:backup, shop]
    limits:
      quota-bytes: 2Gi
      units-per-second: 1024
issuers:
  corp:
    url: https://id.example.com
    audience: holdfast
    subject-claim: email
    groups:
      "1": [empty]
      staff: [shop]
"#;

fn names() -> impl Strategy<Value = String> {
    let special = vec![
        "", "null", "~", "No", "inf", "NaN", "0x1", "1e3", "<<", "---", "a\u{85}b",
    ];
    prop_oneof![
        select(special).prop_map(str::to_owned),
        "[a/][a0/_.@:-]{0,4}",
        "[ -~]{1,4}",
        "a{990,1100}",
        vec(any::<char>(), 1..6).prop_map(|all| all.into_iter().collect::<String>()),
    ]
}

fn keys() -> impl Strategy<Value = Bytes> {
    let edges = vec(select(vec![0_u8, 1, 254, 255]), 1..3);
    prop_oneof![
        edges,
        vec(any::<u8>(), 1..6),
        names().prop_map(String::into_bytes)
    ]
    .prop_filter("keys are not empty", |key| !key.is_empty())
    .prop_map(Bytes::from)
}

fn permissions() -> impl Strategy<Value = Permission> {
    (0..3_i32, 0..4_u8, keys(), keys()).prop_map(|(perm_type, form, key, end)| {
        let (key, range_end) = match form {
            0 => prefix_range(&key),
            1 => (key, Bytes::from_static(b"\0")),
            2 if key < end => (key, end),
            _ => (key, Bytes::new()),
        };
        Permission {
            perm_type,
            key,
            range_end,
        }
    })
}

proptest! {
    #[test]
    fn any_names_keys_and_limits_survive_a_round_trip(
        name in names(),
        roles in vec(names(), 0..3),
        permissions in vec(permissions(), 0..4),
        sizes in vec((0..5000_i64, 0..50_u32), 0..3),
    ) {
        let values = sizes.iter().map(|(value, bits)| value << bits);
        let limits = ["quota-bytes", "weight"].map(str::to_owned).into_iter().zip(values);
        let role = RoleSpec { name: name.clone(), permissions, limits: limits.collect() };
        let bindings = vec![RoleBinding { name: name.clone(), roles: roles.clone() }];
        let issuer = IssuerSpec {
            name: name.clone(),
            url: name.clone(),
            audience: name.clone(),
            subject_claim: format!("{name}1"),
            groups_claim: String::new(),
            subjects: bindings.clone(),
            groups: bindings,
            keys: name.clone(),
            require_uid: Some(false),
        };
        let users = vec![UserSpec { name, roles, limits: role.limits.clone() }];
        let spec = AccessSpec { roles: vec![role], users, issuers: vec![issuer] };
        let text = write::file(&spec);
        prop_assert!(write::to_json(&text).is_ok());
        let parsed = AccessFile::parse("f", &text).map(|file| file.spec);
        prop_assert_eq!(parsed, Ok(spec), "{}", text);
    }
}

#[test]
fn the_normal_form_is_stable_and_omits_defaults() {
    let verbose = NORMAL_FORM
        .replace("empty: {}", "empty: {permissions: [], limits: {}}")
        .replace("prefix: /shop/", "from: /shop/, to: /shop0")
        .replace("2Gi", "2147483648")
        .replace("\"1\"", "1")
        + "    groups-claim: groups\n";
    for (text, normal) in [
        (NORMAL_FORM, NORMAL_FORM),
        (verbose.as_str(), NORMAL_FORM),
        ("{}", "{}\n"),
    ] {
        let file = AccessFile::parse("f", text).unwrap();
        assert_eq!(write::file(&file.spec), normal);
    }
}

#[track_caller]
fn check_error(text: &str, line: usize, reason: &str) {
    let error = AccessFile::parse("f", text).err().expect(text);
    assert!(error.starts_with(&format!("f:{line}: ")), "{error}\n{text}");
    assert!(
        error.contains(reason) && !error.contains("s3cret"),
        "{error}"
    );
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    check_error("", 1, "the file is empty");
    check_error("users: {}\n---\nroles: {}\n", 3, "one YAML document");
    // Each case replaces `old` with `new` in the valid file.
    for (old, new, line, reason) in [
        ("users:", "user:", 9, "unknown field \"user\""),
        ("empty: {}", "shop: {}", 3, "\"shop\" is given twice"),
        ("to: c", "to: c, to: d", 7, "\"to\" is given twice"),
        ("to: c", "prefix: c", 7, "exactly one of"),
        ("access: write", "access: all", 7, "read, write or"),
        ("/w==", "!", 8, "invalid base64"),
        (
            "    limits:",
            "    password: s3cret\n    limits:",
            12,
            "no passwords",
        ),
        ("2Gi", "much", 13, "such as 2Gi"),
        ("    audience: holdfast\n", "", 16, "audience is missing"),
        ("email", "a: b", 19, "not allowed"),
        ("[shop]", "shop", 22, "expected a list"),
    ] {
        check_error(&NORMAL_FORM.replace(old, new), line, reason);
    }
}

#[test]
fn a_forgotten_value_never_widens_a_permission() {
    for (keys, line, reason) in [
        ("", 4, "exactly one of"),
        ("prefix:", 5, "missing"),
        ("prefix: ~", 5, "missing"),
        ("prefix: #a", 5, "missing"),
        ("prefix: {}", 5, "missing"),
        ("prefix: !a", 5, "quotes"),
        ("prefix: 0x10", 5, "quotes"),
        ("from: ''", 5, "empty"),
        ("from: a\n     to:", 6, "missing"),
        ("from: a\n     to: \"\\0\"", 6, "greater"),
    ] {
        let text = format!("roles:\n r:\n  permissions:\n   - access: read\n     {keys}\n");
        check_error(&text, line, reason);
    }
}

#[test]
fn a_path_from_the_server_leads_to_its_line() {
    let file = AccessFile::parse("f", NORMAL_FORM).unwrap();
    for (path, line) in [
        ("roles[1]", 3),
        ("roles[1].name", 3),
        ("roles[1].permissions[2]", 7),
        ("users[7]", 9),
        ("users[0].roles[1]", 11),
        ("users[0].limits", 12),
        ("issuers[0].subject_claim", 19),
        ("issuers[0].groups[1].roles[0]", 22),
    ] {
        assert_eq!(file.locate(path), format!("f:{line}"), "{path}");
    }
}
