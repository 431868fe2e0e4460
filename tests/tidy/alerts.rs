//! Checks that the alert rules show the members' judgement.

use super::{none, root};
use holdfast_proto::problem::{ProblemKind, Urgency};
use std::fs;

#[test]
fn each_alert_on_a_problem_names_a_known_kind_and_has_its_severity() {
    let rules = fs::read_to_string(root().join("deploy/prometheus/rules.yml")).unwrap();
    let (mut faults, mut checked) = (Vec::new(), 0);
    for rule in rules.split("- alert: ").skip(1) {
        let is_critical = rule.contains("{severity: critical");
        for selector in rule.split("holdfast_health_problems{").skip(1) {
            let kinds = selector.split('"').nth(3).unwrap();
            let kinds = kinds.replace("near_.+", "near_quota|near_keys|near_leases");
            // This rule also requires that no leader makes backups, which no member can know.
            for name in kinds.split('|').filter(|name| *name != "no_backup_url") {
                let urgency = ProblemKind::from_name(name).map(ProblemKind::urgency);
                if urgency.map(|it| it == Urgency::Critical) != Some(is_critical) {
                    faults.push(format!("{name} has the urgency {urgency:?}"));
                }
                checked += 1;
            }
        }
    }
    assert!(checked > 30, "{checked}");
    none("alerts that disagree with the members", &faults);
}
