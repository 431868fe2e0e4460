//! `backup list`: shows the manifests of the archive.

use super::{Error, failure, print, source::open_archive};
use crate::{Failure, cli::ArchiveArgs};
use holdfast_backup::continuous::{Archive, ArchiveError, History, Manifest, time_text};
use serde_json::{Value, json};
use std::collections::HashMap;

pub(crate) async fn list(
    args: &ArchiveArgs,
    tenant: Option<&str>,
    is_json: bool,
) -> Result<(), Failure> {
    let archive = open_archive(args).map_err(failure)?;
    let text = describe(&archive, (args.timeline.as_deref(), tenant), is_json).await;
    text.map(print).map_err(failure)
}

/// Describes all timelines or one, the newest last. Fails if one cannot be read.
async fn describe(
    archive: &Archive,
    (timeline, tenant): (Option<&str>, Option<&str>),
    is_json: bool,
) -> Result<String, Error> {
    let mut found = archive.manifests().await?;
    found.retain(|id, _| timeline.is_none_or(|named| named == id));
    let (mut timelines, mut failures) = (Vec::new(), Vec::new());
    let mut damages = HashMap::new();
    for (id, manifest) in found {
        match manifest {
            Ok((manifest, damage)) => {
                damages.extend(damage.map(|error| (id.clone(), error.to_string())));
                timelines.push((id, manifest));
            }
            Err(error @ ArchiveError::NotFound(_)) if timeline.is_none() => failures.push(format!(
                "{error}. That is normal until the first backup of a new timeline has ended. Otherwise the archive is incomplete."
            )),
            Err(error) => failures.push(error.to_string()),
        }
    }
    timelines.sort_by_key(|(_, manifest)| holdfast_backup::continuous::unix_ms(manifest.time()));
    let (mut text, mut all) = (String::new(), Vec::new());
    for (id, manifest) in &timelines {
        let (cluster, chains) = (
            format!("{:x}", manifest.cluster_id),
            chains(manifest, tenant),
        );
        let (parent, time) = (
            manifest.parent.escape_debug().to_string(),
            time_text(manifest.time()),
        );
        let mut all_timelines = timelines.iter();
        let is_parallel =
            all_timelines.any(|(id, it)| *id == parent && manifest.is_parallel_to(it));
        let origin = match (parent.is_empty(), is_parallel) {
            (true, _) => "",
            (false, true) => ", parallel to timeline ",
            (false, false) => ", from timeline ",
        };
        let gaps = gaps(manifest, tenant);
        if !chains.is_empty() {
            text += &format!(
                "timeline {id} of cluster {cluster} until {time}{origin}{parent}\n{}",
                table(&chains)
            );
            text.extend(gaps.iter().map(|gap| {
                let [tenant, first, last] = ["tenant", "first_time", "last_time"]
                    .map(|name| gap[name].as_str().unwrap_or_default().escape_debug());
                format!("gap: {tenant} has no state from {first} to {last}\n")
            }));
            let damage = damages.get(id);
            text.extend(damage.map(|error| format!("gap: all after {time}: {error}\n")));
            all.push(json!({
                "damage": damage,
                "id": id, "parent": parent, "is_parallel": is_parallel, "cluster_id": cluster,
                "time": time, "chains": chains, "gaps": gaps,
            }));
        }
    }
    match is_json {
        _ if !failures.is_empty() => {
            Err(format!("the backups are incomplete:\n{text}{}", failures.join("\n")).into())
        }
        _ if all.is_empty() => {
            Err("--backup-url has no backups, or none of --timeline or --tenant".into())
        }
        true => Ok(format!("{}\n", json!({"timelines": all}))),
        false => Ok(text),
    }
}

/// All tenants with their UIDs, or the one with this name or UID.
fn selected<'a>(manifest: &'a Manifest, tenant: Option<&str>) -> Vec<(&'a String, &'a History)> {
    let mut tenants: Vec<_> = manifest.tenants().collect();
    tenants.retain(|(uid, history)| tenant.is_none_or(|name| name == *uid || name == history.name));
    tenants.sort_by_key(|(_, history)| (history.name != "default", &history.name));
    tenants
}

/// Describes the seconds that cannot be restored.
fn gaps(manifest: &Manifest, tenant: Option<&str>) -> Vec<Value> {
    let mut gaps = Vec::new();
    for (uid, history) in selected(manifest, tenant) {
        gaps.extend(manifest.gaps(history).into_iter().map(|(first, last)| {
            json!({
                "tenant": history.name,
                "uid": uid,
                "first_time": time_text(first),
                "last_time": time_text(last),
            })
        }));
    }
    gaps
}

/// Describes the chains: each is a full backup and the changes that follow it.
fn chains(manifest: &Manifest, tenant: Option<&str>) -> Vec<Value> {
    let mut chains = Vec::new();
    for (uid, history) in selected(manifest, tenant) {
        chains.extend(history.chains.iter().map(|chain| {
            json!({
                "tenant": history.name,
                "uid": uid,
                "key": format!("{:016x}", chain.key_id),
                "first_revision": chain.first_revision,
                "last_revision": chain.last.revision,
                // Rounded up to a whole second, so that `--at` accepts the time that is shown.
                "first_time": time_text(chain.first_time.saturating_add(999).min(chain.last.until)),
                "last_time": time_text(chain.last.until),
                "bytes": chain.bytes,
                "is_removed": history.removed.is_some(),
                "is_damaged": chain.is_damaged,
            })
        }));
    }
    chains
}

fn table(chains: &[Value]) -> String {
    let mut rows = vec![["TENANT", "REVISIONS", "FROM", "TO", "MB"].map(str::to_owned)];
    for chain in chains {
        let text = |name: &str| {
            chain[name]
                .as_str()
                .unwrap_or_default()
                .escape_debug()
                .to_string()
        };
        let note = |name: &str, note| if chain[name] == true { note } else { "" };
        let (first, last) = (&chain["first_revision"], &chain["last_revision"]);
        rows.push([
            text("tenant") + note("is_removed", " (removed)"),
            format!("{first}-{last}{}", note("is_damaged", " (damaged)")),
            text("first_time"),
            text("last_time"),
            format!("{:.1}", chain["bytes"].as_f64().unwrap_or(0.0) / 1e6),
        ]);
    }
    let widths = [0, 1, 2, 3, 4].map(|at| rows.iter().map(|row| row[at].len()).max().unwrap_or(0));
    let line = |row: &[String; 5]| {
        let cells = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell:width$}  "));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    rows.iter().map(line).collect()
}
