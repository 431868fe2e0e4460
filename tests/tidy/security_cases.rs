//! Checks that `docs/internals/security-cases.md` covers each known security case and names
//! existing tests for it.

use super::root;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// The cases. Each entry of the document begins with one of them.
const CASES: &[&str] = &[
    // etcd's security advisories and issues
    "CVE-2026-73499",
    "CVE-2026-73500",
    "CVE-2026-59818",
    "CVE-2026-44283",
    "CVE-2026-33343",
    "CVE-2026-33413",
    "etcd#21466, #21663",
    "CVE-2023-32082",
    "CVE-2021-28235",
    "CVE-2018-16886",
    "CVE-2018-1098",
    "CVE-2018-1099",
    "etcd#13300, #19828",
    "etcd#9713, #11735",
    "etcd#14571",
    "etcd#20580",
    // etcd's security audits of 2020 and 2022
    "Directories with wrong permissions",
    "Log records of absurd index, length or type",
    "Least length of passwords",
    "Negative and absurd numbers",
    "Credentials in the log",
    "Text that is not UTF-8",
    "Unknown enum values, missing oneofs",
    // The JSON gateway, locks and elections
    "Gateway: callers without the permission",
    "Gateway: tokens and passwords",
    "Gateway: certificates",
    "Gateway: streams that outlive their credentials",
    "Gateway: other tenants, and limits",
    "Gateway: calls without a trace, and secrets in traces",
    "Gateway: web pages",
    "Gateway: JSON bombs",
    "Gateway: slow senders and readers",
    "Gateway: memory and work that no account pays for",
    "Locks and elections: two owners",
    "Locks and elections: keys of others",
    "Locks and elections: waiters without bounds",
    // Holdfast's own cases
    "A leaked certificate",
    "A revoked certificate after a move, rollback or restore",
    "A revocation without effect",
    "A secret in an error",
    "A thief who fills the list of revocations",
    "A revoked subject",
    "A transaction with megabytes of keys",
    "A write that an audit search misses",
    "A chain that omits its revoked intermediate CA",
    "A revoked certificate of `root` after a reset",
    "Token: odd key sets",
    "Token: real issuers",
    "Token: pruned issuer",
    "Tenants: swapped names",
    "Streams that are never read",
    "HTTP/2: rapid reset",
    "HTTP/2: made you reset",
    "HTTP/2: continuation flood",
    "HTTP/2: HPACK bomb",
    "HTTP/2: memory that handlers keep",
    "HTTP/2: long parts of a head",
    "gRPC: a write that a proxy takes for a read",
    "HTTP/2: huge headers",
    "HTTP/2: zero windows",
    "HTTP/2: ping flood",
    "HTTP/2: settings flood",
    "HTTP/2: empty frames",
    "HTTP/2: priorities",
    "HTTP/2: slow preface",
    "Certificate: wrong CA",
    "Certificate: expired",
    "Certificate: not yet valid",
    "Certificate: wrong EKU",
    "Certificate: no SAN",
    "Certificate: two URI SANs",
    "Certificate: CA as leaf",
    "Certificate: peer's on the client port",
    "Certificate: client's on the peer port",
    "Certificate: CN of another user",
    "Certificate: TLS 1.2",
    "Certificate: resumption after revocation",
    "Token: alg none",
    "Token: public key as secret",
    "Token: other tenant",
    "Token: other audience",
    "Token: expired",
    "Token: old kid",
    "Token: future iat",
    "Token: 1 MiB",
    "Token: deleted user",
    "Token: user made again",
    "Password: unknown user or wrong password",
    "Password: 1,000 guesses",
    "Password: an old one, again and again",
    "Password: floods of a tenant",
    "Password: 10 MiB",
    "Certificates: an anchor that is no CA",
    "Certificates: the holder of an owned CA's key",
    "Certificates: a tenant gives up a CA that the platform trusts",
    "Certificates: revocation lists as a weapon",
    "Requests: small to send, large to answer",
    "Requests: one that keeps all others from writing",
    "Leases: one user takes all, or lets very many end together",
    "Requests: many at once that are short alone",
    "Requests: short ones about long values",
    "Resources: descriptors",
    "Resources: memory that no account counts",
    "Resources: gzip that takes long and has no content",
    "Resources: unread snapshots in all places",
    "Resources: a refusal that releases another's turn",
    "Imports: an end that fails again and again",
    "Imports: chosen revisions",
    "Terminal escapes",
    "Clocks: a token key that was rotated in the future",
    "Clocks: members that differ, and clocks that are set",
    "Peer: plaintext and other protocols",
    "Peer: certificate of another member",
    "Peer: member of another cluster",
    "Peer: somebody at a dead member's address",
    "Peer: floods of handshakes",
    "Peer: the right name in the wrong hands",
    "Peer: a member's word for who asked",
    "Peer: oversized and malformed batches",
    "Peer: raft messages that no member sends",
    "Peer: commands that cannot be applied",
    "Peer: calls without bounds",
    "Peer: replayed and forged snapshots",
    "Certificates that only a second verifier would accept",
    "Tenants: equal names, keys, leases and revisions",
    "Tenants: long compactions and deletions",
    "Tenants: audit records of a reused number or name",
    "Tenants: a written key is hidden from the audit log",
    "Tenants: ids of audit records count the calls of others",
    "Tenants: credentials without a trace",
    "Tenants: the platform acts unseen",
    "Tenants: floods of the audit log",
    "Audit: changes without a record",
    "Audit: a search that only looks complete",
    "Tenants: root of one of them",
    "Tenants: the administrator of the platform as a user of one",
    "Tenants: credentials of another one",
    "Tenants: the host name of another one",
    "Tenants: credentials that outlive theirs",
    "Tenants: a CA key that was computed from a signature",
    "Tenants: an administrator who renames or re-creates them",
    "Readers that a review of access overlooks",
    "Code in the quick start's server changes `root.env` or `ca.crt`",
    "Tenants: `holdfast:maintenance` in `default` raises an alarm",
    "Tenants: a client certificate expires unnoticed",
    "Tenants: hostile administrators, in random order",
    "Tenants: CAs with another's subject, or below another's CA",
    "Tenants: an administrator who abuses a recovery",
    "Tenants: owners who lock themselves out",
    "Tenants: a CA that expires or is replaced",
    "Tenants: limits that are used up",
    "Backups: the owner of the platform's snapshot",
    "Backups: damaged or hostile files",
    "Rollbacks",
    "Imports: a root that sends impossible rows",
    "Backups: whoever can write to the archive",
    "Backups: a tenant gets the data of another one",
    "Backups: a tenant fills the archive",
    "A user who fills the space",
    "A user who takes all watches, connections or request units",
    "A user with very many watches of one key, or huge events",
    "A user whose work is done elsewhere",
    "A user who delays its own calls",
    "Floods of a user or tenant",
    "Tenants: users and roles that fill the memory",
    "Tenants: the metrics of others",
    "Tenants: the health of others",
    "Move: a cluster outside the fleet",
    "Move: the tenant's root",
    "Move: another tenant's name or CA",
    "Move: a hostile sender",
    "Move: a less protected target",
    "Move: a tenant pins itself",
    "Move: two writable copies",
];

fn page() -> String {
    fs::read_to_string(root().join("docs/internals/security-cases.md")).unwrap()
}

/// The case and the tests of each entry: `* **CASE**: what is tried`, then a line for each test.
pub(crate) fn entries(page: &str) -> Vec<(String, Vec<String>)> {
    let mut entries: Vec<(String, Vec<String>)> = Vec::new();
    for line in page.lines() {
        if let Some(rest) = line.strip_prefix("* ") {
            let case = rest.split("**").nth(1).unwrap();
            entries.push((case.to_owned(), Vec::new()));
        } else if let Some(test) = line.strip_prefix("  * ") {
            let (_, tests) = entries.last_mut().unwrap();
            tests.push(test.replace('`', ""));
        }
    }
    entries
}

/// The tests in a file: functions with a `test` attribute.
pub(crate) fn tests_of(file: &Path) -> BTreeSet<String> {
    let source = fs::read_to_string(file).unwrap_or_default();
    let mut found = BTreeSet::new();
    let mut is_test = false;
    for line in source.lines().map(str::trim) {
        if line.starts_with("#[test") || line.starts_with("#[tokio::test") {
            is_test = true;
        } else if let Some((_, rest)) = line.split_once("fn ")
            && std::mem::take(&mut is_test)
        {
            let name = rest.split(['(', '<']).next().unwrap_or_default();
            found.insert(name.to_owned());
        }
    }
    found
}

#[test]
fn every_case_names_tests_that_exist() {
    let mut wrong = Vec::new();
    let mut seen = BTreeSet::new();
    let mut files = BTreeMap::new();
    for (case, tests) in entries(&page()) {
        if !CASES.contains(&&*case) {
            wrong.push(format!("{case:?} is not in the list of cases"));
        }
        if !seen.insert(case.clone()) {
            wrong.push(format!("{case:?} has two entries"));
        }
        if tests.is_empty() {
            wrong.push(format!("{case:?} has no test"));
        }
        for test in tests {
            let Some((file, name)) = test.split_once("::") else {
                wrong.push(format!("{case:?}: {test:?} is not file::test"));
                continue;
            };
            let path = root().join(file);
            let known = files
                .entry(file.to_owned())
                .or_insert_with(|| tests_of(&path));
            if !known.contains(name) {
                wrong.push(format!("{case:?}: there is no test {name} in {file}"));
            }
        }
    }
    for case in CASES {
        if !seen.contains(*case) {
            wrong.push(format!("{case:?} has no entry"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_case_has_a_black_box_test() {
    // Each case needs a black-box test, because unit tests do not show that the parts work
    // together.
    let missing: Vec<_> = entries(&page())
        .into_iter()
        .filter(|(_, tests)| !tests.iter().any(|test| test.starts_with("tests/blackbox/")))
        .map(|(case, _)| case)
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}
