//! A real Prometheus that evaluates the shipped rules, with their real durations.

use crate::{retry::retry, world::World};
use anyhow::{Context, Result, ensure};
use holdfast_harness::{Running, free_port, require_program};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fs, process::Command, time::Duration};

const RULES: &str = include_str!("../../../../deploy/prometheus/rules.yml");
/// As in `deploy/prometheus/prometheus.yml`.
const SCRAPE_INTERVAL: &str = "15s";
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum State {
    /// The rule's condition holds, but not yet for the rule's duration.
    Pending,
    Firing,
    /// Prometheus cannot evaluate the rule.
    Broken,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Alert {
    /// The name and the cause, such as `HoldfastDown/restarts`. Each cause has its own rule.
    pub(super) name: String,
    pub(super) cluster: usize,
    pub(super) state: State,
}

/// The process ends when this is dropped. Its data stays, for queries after the run.
pub(super) struct Prometheus {
    _process: Running,
    client: reqwest::Client,
    port: u16,
}

fn rules_file(cluster: &str) -> String {
    format!("rules-{cluster}.yml")
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

impl Prometheus {
    pub(super) async fn start(world: &World) -> Result<Self> {
        let directory = world.options.out.join("prometheus");
        fs::create_dir(&directory)?;
        let mut jobs = Vec::new();
        for cluster in &world.clusters {
            // The rules take one job for one cluster.
            let rules = RULES.replace("job=\"holdfast\"", &format!("job=\"{}\"", cluster.name));
            fs::write(directory.join(rules_file(cluster.name)), rules)?;
            let targets = Vec::from_iter(cluster.members.iter().map(|member| {
                let address = format!("127.0.0.1:{}", member.ports.metrics);
                json!({"targets": [address], "labels": {"instance": member.name}})
            }));
            jobs.push(json!({"job_name": cluster.name, "static_configs": targets}));
        }
        let settings = json!({
            "global": {"scrape_interval": SCRAPE_INTERVAL, "evaluation_interval": SCRAPE_INTERVAL},
            "rule_files": [rules_file("*")],
            "scrape_configs": jobs,
        });
        fs::write(directory.join("prometheus.yml"), settings.to_string())?;
        let port = free_port();
        let process = Running::start(
            Command::new(require_program("prometheus"))
                .current_dir(directory)
                .args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"])
                .arg(format!("--web.listen-address=127.0.0.1:{port}")),
        );
        let client = reqwest::Client::builder().no_proxy().timeout(QUERY_TIMEOUT);
        let prometheus = Self {
            _process: process,
            client: client.build()?,
            port,
        };
        retry(|| prometheus.alerts(world)).await?;
        Ok(prometheus)
    }

    /// The current alerts, each with its summaries or its error.
    pub(super) async fn alerts(&self, world: &World) -> Result<BTreeMap<Alert, String>> {
        let url = format!("http://127.0.0.1:{}/api/v1/rules", self.port);
        let response = self.client.get(url).send().await?.error_for_status()?;
        let response: Value = serde_json::from_slice(&response.bytes().await?)?;
        let groups = items(&response["data"]["groups"]);
        ensure!(!groups.is_empty(), "Prometheus has loaded no rules");
        let mut found = BTreeMap::<_, String>::new();
        for group in groups {
            let mut clusters = world.clusters.iter();
            let cluster = clusters.position(|it| group["file"] == rules_file(it.name));
            let cluster = cluster.context("Prometheus has loaded other rules")?;
            for rule in items(&group["rules"]) {
                let mut add = |state, text: &Value| {
                    let name = [&rule["name"], &rule["labels"]["cause"]];
                    let name: Vec<_> = name.into_iter().filter_map(Value::as_str).collect();
                    let name = name.join("/");
                    *found
                        .entry(Alert {
                            name,
                            cluster,
                            state,
                        })
                        .or_default() += &format!(" {text}");
                };
                if rule["health"] == "err" {
                    add(State::Broken, &rule["lastError"]);
                }
                for alert in items(&rule["alerts"]) {
                    let state = match alert["state"] == "pending" {
                        true => State::Pending,
                        false => State::Firing,
                    };
                    add(state, &alert["annotations"]["summary"]);
                }
            }
        }
        Ok(found)
    }
}
