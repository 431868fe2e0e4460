//! Which records a tenant reads.

use crate::{LONG_TIMEOUT, TestLog, TestNode, alice};
use holdfast_audit::{
    Auditor, Subject,
    read::{Cursor, Filter, GapCause, Owner},
};

#[test]
fn a_record_without_a_uid_is_a_gap_and_belongs_to_no_tenant() {
    let log = TestLog::new();
    // All records have the tenant's name and number. Each start continues the file.
    for (id, tenant_uid) in [(1, None), (2, Some(77)), (3, Some(78))] {
        let (auditor, notices) = Auditor::start(log.config()).unwrap();
        assert_eq!(notices, []);
        let subject = Subject {
            tenant: "acme",
            tenant_id: Some(5),
            tenant_uid,
            ..alice()
        };
        let (writer, plan) = (auditor.writer(), auditor.plan(&subject, "KV/Put"));
        TestNode { writer, plan }.put(id);
        assert!(auditor.flush(LONG_TIMEOUT));
        auditor.stop(LONG_TIMEOUT);
    }
    let filter = Filter {
        owner: Some(Owner {
            uid: 77,
            name: "acme".to_owned(),
            created_at: 0,
        }),
        ..Filter::default()
    };
    assert_eq!(log.search(&filter), [2]);
    let mut cursor = Cursor::default();
    cursor.next_page(&log.path, &filter).unwrap();
    let causes = Vec::from_iter(cursor.coverage.gaps.iter().map(|gap| gap.cause));
    assert_eq!(causes, [GapCause::Damage]);
    log.assert_intact();
}
