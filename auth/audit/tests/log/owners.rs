//! Which records of format level 1 a tenant reads.

use crate::{LONG_TIMEOUT, TestLog, TestNode, alice};
use holdfast_audit::{
    Auditor, AuditorConfig, NodeKey, Subject,
    read::{Cursor, Filter, Owner},
};

#[test]
fn a_record_without_a_uid_counts_only_from_the_present_data_directory() {
    let log = TestLog::new();
    let other_key = NodeKey::from_seed([8; 32]).unwrap();
    // Write one record for each case. The tenant's name only labels the case.
    for (name, cluster, key, id, tenant_uid) in [
        ("other-cluster", "cluster-0", &log.key, 5, None),
        ("other-directory", "cluster-1", &other_key, 5, None),
        ("by-uid", "cluster-0", &other_key, 4, Some(77)),
        ("other-number", "cluster-1", &log.key, 6, None),
        ("other-uid", "cluster-1", &log.key, 5, Some(78)),
        ("by-number", "cluster-1", &log.key, 5, None),
    ] {
        let config = AuditorConfig {
            cluster: cluster.to_owned(),
            key: key.clone(),
            ..log.config()
        };
        let (auditor, _) = Auditor::start(config).unwrap();
        let subject = Subject {
            tenant: name,
            tenant_id: Some(id),
            tenant_uid,
            ..alice()
        };
        let (writer, plan) = (auditor.writer(), auditor.plan(&subject, "KV/Put"));
        TestNode { writer, plan }.put(1);
        auditor.stop(LONG_TIMEOUT);
    }
    // Search as the tenant with UID 77 and number 5, which was created at the given time.
    let found = |created_at| {
        let owner = Owner {
            uid: 77,
            name: "renamed".to_owned(),
            id: 5,
            created_at,
            cluster: "cluster-1".to_owned(),
            member_key: log.key.public(),
        };
        let filter = Filter {
            owner: Some(owner),
            ..Filter::default()
        };
        let entries = Cursor::default().next_page(&log.path, &filter).unwrap();
        let record = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
        Vec::from_iter(entries.iter().map(|it| record(&it.line)["tenant"].clone()))
    };
    assert_eq!(found(0), ["by-uid", "by-number"]);
    // A record without a UID from before the tenant's creation is not the tenant's.
    assert_eq!(found(u64::from(u32::MAX)), ["by-uid"]);
}
