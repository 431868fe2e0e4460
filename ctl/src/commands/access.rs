//! access export, diff and apply.

use std::{collections::BTreeSet, io, num::NonZeroU64};

use holdfast_client::Error;
use holdfast_proto::{
    FIELD_HEADER,
    admin::{AccessApplyRequest, AccessApplyResponse, AccessExportRequest, AccessSpec},
};
use holdfast_runtime::input;
use serde_json::{Value, json};
use similar::TextDiff;

use super::{Context, bad_arguments};
use crate::{
    Exit, Failure,
    access_file::{AccessFile, write},
    cli::{AccessCommand, AccessFileArgs},
    output::{self, Format},
};

/// The maximum size of an access file, far above that of a request.
const MAX_FILE_BYTES: u64 = 64 << 20;

pub(super) async fn run(context: &Context<'_>, command: &AccessCommand) -> Result<(), Failure> {
    let (args, dry_run, auth_revision) = match command {
        AccessCommand::Export => return export(context).await,
        AccessCommand::Diff(args) => (args, true, 0),
        AccessCommand::Apply {
            args,
            auth_revision,
        } => (args, false, auth_revision.map_or(0, NonZeroU64::get)),
    };
    let (name, text) = read(args)?;
    let file =
        AccessFile::parse(&name, &text).map_err(|text| Failure::new(Exit::InvalidInput, text))?;
    let request = AccessApplyRequest {
        spec: Some(file.spec.clone()),
        prune: args.prune,
        dry_run,
        auth_revision,
    };
    let response = apply(context, &file, &request).await?;
    for warning in &response.warnings {
        output::write_stderr(format!("Warning: {}\n", output::printable(warning)).as_bytes());
    }
    let (tenant, revision) = (response.tenant, response.auth_revision);
    let before = response.before.unwrap_or_default();
    let after = response.after.unwrap_or_default();
    let changes = changes(&before, &after);
    let text = if context.style.format == Format::Json {
        let json = json!({
            "tenant": tenant,
            "auth_revision": revision,
            "changes": changes.iter().map(Change::json).collect::<Value>(),
            "before": write::to_json(&write::file(&before))?,
            "after": write::to_json(&write::file(&after))?,
        });
        format!("{json}\n")
    } else {
        let lines: String = changes.iter().map(|change| change.text(dry_run)).collect();
        let summary = match (dry_run, changes.is_empty()) {
            (true, true) => "No differences from",
            (true, false) => "Compared with",
            (false, true) => "Nothing changed in",
            (false, false) => "Applied to",
        };
        format!("{lines}{summary} tenant {tenant} at auth revision {revision}\n")
    };
    output::write_stdout(text.as_bytes())?;
    match dry_run && !changes.is_empty() {
        true => Err(Failure::reported(Exit::Differences)),
        false => Ok(()),
    }
}

async fn export(context: &Context<'_>) -> Result<(), Failure> {
    let response = context
        .client
        .access_export(&AccessExportRequest {})
        .await?;
    let mut text = write::file(&response.spec.unwrap_or_default());
    if context.style.format == Format::Json {
        let json = json!({
            "tenant": response.tenant,
            "auth_revision": response.auth_revision,
            "spec": write::to_json(&text)?,
        });
        text = format!("{json}\n");
    }
    output::write_stdout(text.as_bytes())
}

/// Returns the name and the text of the file.
fn read(args: &AccessFileArgs) -> Result<(String, String), Failure> {
    // kubectl merges repeated files. If the last one won, --prune would delete the others' contents.
    let [path] = args.file.as_slice() else {
        return bad_arguments("--file can be given only once: merge the files");
    };
    let (name, bytes) = if path.as_os_str() == "-" {
        let bytes = input::read_from(io::stdin(), MAX_FILE_BYTES);
        ("<stdin>".to_owned(), bytes)
    } else {
        (
            path.display().to_string(),
            input::read(path, MAX_FILE_BYTES),
        )
    };
    match bytes.and_then(|bytes| Ok(input::decode(&bytes)?.into_owned())) {
        Ok(text) => Ok((name, text)),
        Err(error) => bad_arguments(format!("cannot read {name}: {error}")),
    }
}

async fn apply(
    context: &Context<'_>,
    file: &AccessFile<'_>,
    request: &AccessApplyRequest,
) -> Result<AccessApplyResponse, Failure> {
    let result = context.client.access_apply(request).await;
    if let Err(Error::Request(status)) = &result
        && let Some(path) = status.metadata().get(FIELD_HEADER)
    {
        let location = file.locate(path.to_str().unwrap_or_default());
        let text = format!("{location}: {}", status.message());
        return Err(Failure::new(Exit::InvalidInput, text));
    }
    Ok(result?)
}

/// A role, user or issuer with its old and new YAML, which is empty if it does not exist.
struct Change<'a> {
    kind: &'static str,
    name: &'a str,
    old: String,
    new: String,
}

fn changes<'a>(before: &'a AccessSpec, after: &'a AccessSpec) -> Vec<Change<'a>> {
    let mut changes = Vec::new();
    let sections = write::sections(before)
        .into_iter()
        .zip(write::sections(after));
    for ((kind, mut old), (_, mut new)) in sections {
        let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().collect();
        changes.extend(names.into_iter().map(|name| Change {
            kind,
            name,
            old: old.remove(name).unwrap_or_default(),
            new: new.remove(name).unwrap_or_default(),
        }));
    }
    changes
}

impl Change<'_> {
    fn action(&self) -> &'static str {
        match (self.old.is_empty(), self.new.is_empty()) {
            (true, _) => "created",
            (_, true) => "deleted",
            _ => "changed",
        }
    }

    fn json(&self) -> Value {
        json!({"kind": self.kind, "name": self.name, "action": self.action()})
    }

    fn text(&self, dry_run: bool) -> String {
        let (kind, name, action) = (self.kind, write::scalar(self.name), self.action());
        if !dry_run {
            return format!("{kind} {name} {action}\n");
        }
        let mut text = format!("{kind} {name} would be {action}\n");
        let diff = TextDiff::from_lines(self.old.as_str(), self.new.as_str());
        for line in diff.iter_all_changes() {
            text += &format!("{} {line}", line.tag());
        }
        text
    }
}
