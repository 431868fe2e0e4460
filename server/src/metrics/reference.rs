//! The page docs/reference/metrics.md is made from the code. `UPDATE_GOLDEN=1` rewrites it.

use super::{Metrics, problems, tenants};
use holdfast_backup::continuous::metrics::BackupMetrics;
use holdfast_config::FeatureGates;
use holdfast_node::admission::metrics::AccountGauges;
use holdfast_node::traces::TraceMetrics;
use holdfast_runtime::metrics::{MetricDescription, families_registered_by};
use holdfast_runtime::terminal::markdown::{escape, generated_page, item, paragraph};
use std::path::{Path, PathBuf};
use std::{env, fs};

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Every metric, also those that appear only with a setting or after an event.
pub(super) fn families() -> Vec<MetricDescription> {
    let mut families = families_registered_by(|| {
        let metrics = Metrics::new(true);
        metrics.export_feature_gates(&FeatureGates::default());
        let registry = &metrics.registry;
        BackupMetrics::new(registry);
        TraceMetrics::new(registry);
        AccountGauges::default().export(registry);
        tenants::QuotaUse::default().export(registry);
        tenants::export(registry, &[]);
        tenants::export_expiries(registry, &[]);
        problems::export(registry, &[]);
    });
    families.sort();
    families
}

#[test]
fn the_reference_page_of_metrics_is_current() {
    let mut page = generated_page("Metrics");
    page += &paragraph(
        "`/metrics` serves these in the text format of Prometheus. A metric with labels may appear only after its first \
         event. `holdfast_backup_*` needs `--backup-url`, `holdfast_traces_*` needs `--enable-distributed-tracing`, and \
         `grpc_server_handling_seconds` needs `--metrics=extensive`. \
         A histogram has the series `_bucket`, `_sum` and `_count`.",
    );
    let section_of = |family: &MetricDescription| match family.name.split('_').next() {
        Some("holdfast") => "Holdfast's own",
        Some("etcd" | "grpc") => "With etcd's names",
        _ => "The process",
    };
    let families = families();
    for section in ["With etcd's names", "Holdfast's own", "The process"] {
        page += &format!("## {section}\n\n");
        for family in families.iter().filter(|one| section_of(one) == section) {
            let labels = match family.labels.is_empty() {
                true => String::new(),
                false => format!(" by `{}`", family.labels.join("`, `")),
            };
            let (name, kind, help) = (&family.name, &family.kind, escape(&family.help));
            page += &item(&format!("**`{name}`** ({kind}{labels}): {help}"));
        }
        page.push('\n');
    }
    page.pop();
    let path = repository().join("docs/reference/metrics.md");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == page,
        "the page is stale: run UPDATE_GOLDEN=1 cargo test reference"
    );
}

/// Detects a metric that is registered by code that [`families`] does not call.
#[test]
fn every_metric_in_the_sources_is_on_the_page() {
    let known: Vec<String> = families().into_iter().map(|family| family.name).collect();
    let folders = ["auth", "certs", "cluster", "runtime", "server", "storage"];
    let mut pending_paths = Vec::from(folders.map(|folder| repository().join(folder)));
    let mut checked = 0;
    while let Some(path) = pending_paths.pop() {
        pending_paths.extend(
            fs::read_dir(&path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|one| one.path()),
        );
        let source = fs::read_to_string(&path).unwrap_or_default();
        let code = source.split("#[cfg(test)]\nmod tests").next().unwrap();
        let is_test = path.ends_with("tests.rs") || path.ends_with(file!());
        if !code.contains("use holdfast_runtime::metrics::") || is_test {
            continue;
        }
        // Every string literal that looks like the name of a metric must be on the page.
        let is_name = |text: &&str| {
            (text.starts_with("holdfast_") || text.starts_with("etcd_")) && !text.contains(' ')
        };
        for name in code.split('"').filter(is_name) {
            assert!(known.iter().any(|one| one == name), "{name} in {path:?}");
            checked += 1;
        }
    }
    assert!(checked > 100, "{checked}");
}
