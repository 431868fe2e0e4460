//! Finds what would fail or stay behind, before the target is changed.

use std::collections::{BTreeMap, HashMap};
use std::{io, slice};

use holdfast_backup::file::ProgressBar;
use holdfast_client::http::Page;
use holdfast_proto::admin::ImportStatusResponse;
use holdfast_state::{HELD_BYTES_MAX, ROW_OVERHEAD_BYTES, STEP_ROWS, TenantImage};
use serde_json::Value;

use super::{failed, keys::KeyMap, print_line, side::ImportClient, users};
use crate::{
    Failure,
    cli::{Globals, StartArgs},
    http_client::HttpClient,
};

/// The lowest value of each limit that permits the data, by the names in the target's status.
/// A name that begins with `--` is a flag of the server; the others are limits of the tenant.
#[derive(Default)]
pub(crate) struct RequiredLimits(BTreeMap<&'static str, u64>);

impl RequiredLimits {
    pub(crate) fn require(&mut self, limit: &'static str, value: usize) {
        let needed = self.0.entry(limit).or_default();
        *needed = (value as u64).max(*needed);
    }

    /// Counts a row, and returns its size.
    pub(crate) fn add_row(&mut self, key_bytes: usize, value_bytes: usize) -> u64 {
        self.require("--max-request-bytes", key_bytes + value_bytes);
        let bytes = (key_bytes + value_bytes) as u64 + ROW_OVERHEAD_BYTES;
        // The size must stay below the quota.
        *self.0.entry("bytes").or_insert(1) += bytes;
        bytes
    }

    /// Counts the lease of each key that exists; 0 is none.
    pub(crate) fn add_leases(&mut self, of_keys: impl Iterator<Item = i64>) {
        let mut keys = HashMap::<i64, usize>::new();
        for lease in of_keys.filter(|lease| *lease != 0) {
            *keys.entry(lease).or_default() += 1;
        }
        self.require("leases", keys.len());
        self.require("--max-leases", keys.len());
        self.require("--max-deleted-keys", keys.into_values().max().unwrap_or(0));
    }

    /// A sentence for each limit that is too low.
    pub(crate) fn unmet(&self, target: &ImportStatusResponse) -> Vec<String> {
        let unmet = self.0.iter().filter_map(|(name, needed)| {
            let limit_value = target
                .limits
                .get(*name)
                .filter(|limit_value| *limit_value < needed)?;
            Some(format!(
                "The limit {name} is {limit_value}, but the data needs {needed}. Raise it."
            ))
        });
        unmet.collect()
    }
}

/// Fails with all problems, if there are any.
pub(crate) fn report(problems: &[String]) -> Result<(), Failure> {
    match problems {
        [] => Ok(()),
        _ => Err(failed(format!(
            "the target was not changed:\n* {}",
            problems.join("\n* ")
        ))),
    }
}

/// Checks a migration that has not begun. `backup` is a snapshot of its source, and `etcd` is that
/// source unless it is a Holdfast.
pub(super) async fn check(
    target: &ImportClient<'_>,
    status: &ImportStatusResponse,
    backup: &TenantImage,
    map: &KeyMap,
    etcd: Option<&Globals>,
    args: &StartArgs,
) -> Result<(), Failure> {
    let (is_whole, source_users) = (!map.is_partial(), &backup.records.auth);
    let (mut needs, too_large) = measure(backup.clone())
        .map_err(|error| failed(format!("cannot read the snapshot again: {error}")))?;
    // Users, roles and leases without keys are copied only if all keys are.
    if is_whole {
        let mut names = users::names(target).await?;
        names
            .users
            .extend(source_users.users().map(|user| user.name.to_string()));
        names
            .roles
            .extend(source_users.spec().roles.keys().map(ToString::to_string));
        needs.require("users", names.users.len());
        needs.require("roles", names.roles.len());
        for limit in ["leases", "--max-leases"] {
            needs.require(limit, backup.records.leases.len());
        }
    }
    let mut problems = needs.unmet(status);
    problems.extend(too_large.map(|revision| {
        format!("Revision {revision} changes more than {HELD_BYTES_MAX} bytes. Compact the source above it.")
    }));
    let brings_users = is_whole && source_users.is_enabled();
    if !brings_users && !args.accept_missing_users && users::is_auth_enabled(target).await? {
        problems.push(
            "Authentication is on in the target, but the clients bring no users from the source. They will get `permission denied`. \
             Create a user with a role for the common name of each client certificate, then give --accept-missing-users."
                .to_owned(),
        );
    }
    if is_whole
        && let Some(source) = etcd
        && !args.leave_v2_keys
    {
        problems.extend(v2_problem(source).await?.map(|problem| {
            format!("{problem}. They do not move: copy them through the v2 API, and give --leave-v2-keys.")
        }));
    }
    report(&problems)
}

/// The limits that the history requires, and the last revision that is too large for any limit.
fn measure(mut backup: TenantImage) -> io::Result<(RequiredLimits, Option<i64>)> {
    let (mut needs, mut leases, mut too_large) = (RequiredLimits::default(), HashMap::new(), None);
    // The current revision, and the number and size of its rows so far.
    let (mut revision, mut rows, mut bytes) = (0, 0, 0);
    let (mut live_keys, mut key_bytes) = (0, 0);
    let _bar = ProgressBar::of_images("checking", slice::from_mut(&mut backup));
    backup.rows().read(&mut |row| {
        let key = &row.key;
        if row.revision.main != revision {
            (revision, rows, bytes) = (row.revision.main, 0, 0);
        }
        rows += 1;
        bytes += needs.add_row(key.len(), row.value.len());
        // The limit applies only to transactions that take several requests.
        if rows > STEP_ROWS {
            needs.require("--max-deleted-keys", rows);
        }
        if bytes > HELD_BYTES_MAX {
            too_large = Some(revision);
        }
        // `leases` has every key so far, with `None` for a deleted one. A deleted key still
        // counts towards `total-key-bytes`, because it stays in the target's index.
        let before = leases.insert(key.to_vec(), (!row.tombstone).then_some(row.lease));
        key_bytes += before.map_or(key.len(), |_| 0);
        live_keys += usize::from(!row.tombstone);
        live_keys -= usize::from(before.flatten().is_some());
        needs.require("keys", live_keys);
        Ok(())
    })?;
    needs.require("total-key-bytes", key_bytes);
    needs.add_leases(leases.into_values().flatten());
    Ok((needs, too_large))
}

/// Describes the problem if the source has v2 keys, or cannot be checked. etcd's v2 store is in no
/// snapshot, so only its API shows whether it has keys.
async fn v2_problem(source: &Globals) -> Result<Option<String>, Failure> {
    let (pages, mut reason) = (HttpClient::new(source), String::new());
    for endpoint in &source.endpoints {
        let page = pages.fetch(endpoint, "/v2/keys/").await;
        if page.as_ref().is_ok_and(|page| page.status == 404) {
            print_line(
                "Note: The source serves no v2 API. If it once did, those keys stay behind.",
            )?;
            return Ok(None);
        }
        let page = page.and_then(Page::into_text);
        match page.map(|text| serde_json::from_str::<Value>(&text).unwrap_or_default()) {
            Ok(root) if root["node"].is_object() => {
                let first = root["node"]["nodes"][0]["key"].as_str();
                return Ok(first.map(|key| format!("The source has v2 keys, such as {key:?}")));
            }
            Ok(_) => "its response is no directory".clone_into(&mut reason),
            Err(error) => reason = error.to_string(),
        }
    }
    Ok(Some(format!(
        "The source cannot be checked for v2 keys: {}",
        reason.trim().escape_debug()
    )))
}
