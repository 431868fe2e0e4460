//! What probes, scrapers and operators read: the HTTP pages and the health report.

pub(crate) mod health_report;
pub(crate) mod pages;
pub(crate) mod probe;
