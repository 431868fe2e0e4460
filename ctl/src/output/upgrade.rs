//! The output of `upgrade status` and `upgrade finalize`.

use holdfast_proto::admin::{FinalizeUpgradeResponse, MemberRelease, UpgradeStatusResponse};
use serde_json::{Value, json};

use super::{Format, Style, printable, table};

pub(crate) fn status(style: Style, status: &UpgradeStatusResponse) -> Vec<u8> {
    if style.format == Format::Json {
        return format!("{}\n", status_json(status)).into_bytes();
    }
    let mut out = level_line(status.level, &status.oldest_release).into_bytes();
    let columns = ["member", "ID", "version", "newest level"];
    let rows = Vec::from_iter(status.members.iter().map(row));
    // Writing to a vector cannot fail.
    let _ = table::print_within(&columns, &rows, style.width, &mut out);
    let verdict = match (
        status.level < status.target_level,
        status.obstacles.is_empty(),
    ) {
        (false, true) => "There is nothing to finalize.\n",
        (false, false) => "The members that answer have nothing to finalize.\n",
        (true, true) => {
            "The upgrade can still be undone. To end that, and enable the new features:\n  holdfastctl upgrade finalize\n"
        }
        (true, false) => "The upgrade can still be undone, and cannot be finalized yet.\n",
    };
    out.extend(verdict.bytes());
    for obstacle in &status.obstacles {
        out.extend(format!("* {}\n", printable(obstacle)).bytes());
    }
    out
}

pub(crate) fn finalization(style: Style, response: &FinalizeUpgradeResponse) -> Vec<u8> {
    let level = level_line(response.level, &response.oldest_release);
    let text = if style.format == Format::Json {
        let fields = json!({
            "previous_level": response.previous_level,
            "level": response.level,
            "oldest_release": response.oldest_release,
        });
        format!("{fields}\n")
    } else if response.previous_level < response.level {
        format!("Upgrade finalized\n{level}")
    } else {
        format!("There is nothing to finalize.\n{level}")
    };
    text.into_bytes()
}

fn level_line(level: u32, oldest_release: &str) -> String {
    format!(
        "Format level: {level}, for Holdfast {} or later\n",
        printable(oldest_release)
    )
}

fn row(member: &MemberRelease) -> Vec<String> {
    let known = |text| {
        if member.error.is_empty() {
            text
        } else {
            "-".to_owned()
        }
    };
    vec![
        printable(&member.name),
        format!("{:x}", member.id),
        known(printable(&member.release)),
        known(member.newest_level.to_string()),
    ]
}

fn status_json(status: &UpgradeStatusResponse) -> Value {
    let members = status.members.iter().map(|member| {
        let has_responded = member.error.is_empty();
        json!({
            "name": member.name,
            "id": format!("{:x}", member.id),
            "version": has_responded.then_some(&member.release),
            "newest_level": has_responded.then_some(member.newest_level),
            "error": (!has_responded).then_some(&member.error),
        })
    });
    json!({
        "level": status.level,
        "oldest_release": status.oldest_release,
        "target_level": status.target_level,
        "obstacles": status.obstacles,
        "members": Vec::from_iter(members),
    })
}
