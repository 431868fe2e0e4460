//! The layout of the help: commands by task, and for each command its own flags and examples.
//!
//! The parser and the completion scripts do not use this layout, because they need the global flags
//! in every command.

use std::{any::TypeId, time::Duration};

use clap::{Arg, Command, CommandFactory};
use holdfast_runtime::terminal::{hanging, wrap};

use super::{
    command::Cli,
    examples::{self, WITH_SERVER, WITHOUT_SERVER},
};
use crate::output;

/// The top-level commands by task. clap has only one heading for all subcommands.
#[rustfmt::skip]
const TASKS: [(&str, &str); 8] = [
    ("Read and write keys", "get put del txn watch lease lock elect"),
    ("Monitor a cluster", "status console top endpoint alarm check"),
    ("Manage tenants and access", "tenant user role access auth whoami can-i who-can"),
    ("Secure a cluster", "cert encryption token-key audit profile"),
    ("Back up and restore", "snapshot backup restore recover"),
    ("Run a cluster", "dev-cluster member move-leader upgrade compaction defrag discovery"),
    ("Copy from or to another cluster", "migrate make-mirror"),
    ("About this program", "options completion version"),
];

/// For commands with many flags: the commands, a heading, and how the names of its flags begin.
/// Other flags stay under "Options".
#[rustfmt::skip]
const FLAG_HEADINGS: [(&str, &str, &str); 6] = [
    ("get", "Filters", "min- max-"),
    ("get", "Output", "count-only keys-only print-value-only limit order sort-by"),
    ("backup restore snapshot", "Backup", "at backup- timeline skip-hash env-file config-file"),
    ("restore snapshot", "New member", "name data-dir wal-dir initial- profile encryption-"),
    ("migrate", "Source", "from strip-prefix"),
    ("migrate make-mirror", "Destination", "dest- no-dest- to-tenant"),
];

const GLOBAL_FLAGS_POINTER: &str =
    "`holdfastctl options` lists the global flags, such as --endpoints and -w json.";

/// All commands and flags.
pub(super) fn root() -> Command {
    with_short_labels(Cli::command()).term_width(output::width())
}

/// Names numbers and durations by their type, and hides the defaults that mean "not set".
fn with_short_labels(command: Command) -> Command {
    command.mut_subcommands(with_short_labels).mut_args(|arg| {
        let is_unset =
            matches!(arg.get_default_values(), [value] if value.is_empty() || value == "0");
        let arg = arg.hide_default_value(is_unset);
        match arg.get_value_parser().type_id() {
            id if id == TypeId::of::<Duration>() => arg.value_name("DURATION"),
            id if id == TypeId::of::<i64>() => arg.value_name("N"),
            _ => arg,
        }
    })
}

/// All commands, as the help and the manual pages show them.
pub(super) fn commands() -> Command {
    let mut root = root().disable_help_subcommand(true);
    root.build();
    root.mut_subcommands(|command| lay_out(command, ""))
}

/// The tasks with their commands.
pub(super) fn tasks(root: &Command) -> [(&'static str, Vec<&Command>); TASKS.len()] {
    let find = |name| root.find_subcommand(name);
    TASKS.map(|(task, names)| (task, names.split(' ').filter_map(find).collect()))
}

/// The help of the command with these names, such as `lease` and `grant`.
pub(super) fn text<'a>(path: impl Iterator<Item = &'a str>) -> String {
    let root = commands();
    let mut path = path.peekable();
    let command = path.peek().is_some().then_some(&root);
    let text = match path.fold(command, |parent, name| parent?.find_subcommand(name)) {
        None => overview(&root),
        // clap's long help would take three lines for each flag.
        Some(command) => {
            let about = command.get_long_about().or(command.get_about()).cloned();
            let mut command = command.clone().about(about.unwrap_or_default());
            command.render_help().to_string()
        }
    };
    // clap does not wrap the usage line.
    wrap(text.trim_end(), output::width())
}

fn overview(root: &Command) -> String {
    let about = |command: &Command| command.get_about().cloned().unwrap_or_default().to_string();
    let mut text = format!("{}\n\n{}\n", about(root), root.clone().render_usage());
    for (task, commands) in tasks(root) {
        text += &format!("\n{task}:\n");
        for command in commands {
            let head = format!("  {:13}", command.get_name());
            text += &hanging(&head, &about(command), head.len(), output::width());
        }
    }
    text + "\n`holdfastctl COMMAND --help` shows a command's flags and an example.\n"
        + GLOBAL_FLAGS_POINTER
}

/// Hides the global flags of `command`, groups its own flags, and adds its examples. `parent` is
/// the path of its parent, with a space at the end.
fn lay_out(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{}", command.get_name());
    let remote = examples::of(WITH_SERVER, &path);
    let mut sections = Vec::new();
    if !command.has_subcommands() {
        let local = examples::of(WITHOUT_SERVER, &path);
        let lines = remote.iter().chain(&local);
        let lines = String::from_iter(lines.map(|line| format!("\n  holdfastctl {line}")));
        sections.push(format!("Example:{lines}"));
    }
    if !remote.is_empty() {
        sections.push(GLOBAL_FLAGS_POINTER.to_owned());
    }
    command
        .after_help(sections.join("\n\n"))
        .mut_args(|flag| match heading(&path, &flag) {
            // So far, only the global flags have a heading.
            _ if flag.get_help_heading().is_some() => flag.hide(true),
            heading => flag.help_heading(heading),
        })
        .mut_subcommands(|child| lay_out(child, &format!("{path} ")))
}

fn heading(path: &str, flag: &Arg) -> Option<&'static str> {
    let has_start = |text: &str, starts: &str| starts.split(' ').any(|it| text.starts_with(it));
    let name = flag.get_long()?;
    let mut rows = FLAG_HEADINGS.iter();
    let row = rows.find(|(commands, _, flags)| has_start(path, commands) && has_start(name, flags));
    row.map(|(_, heading, _)| *heading)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{parse, pflag::CommandLine};

    /// The paths of the listed commands that have no subcommands.
    fn leaves(parent: &Command) -> Vec<Vec<&str>> {
        let mut paths = Vec::new();
        for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
            let below = leaves(command).into_iter();
            let below = below.chain((!command.has_subcommands()).then(Vec::new));
            paths.extend(below.map(|rest| [vec![command.get_name()], rest].concat()));
        }
        paths
    }

    #[test]
    fn every_command_belongs_to_exactly_one_task() {
        let root = commands();
        let listed = root.get_subcommands().filter(|it| !it.is_hide_set());
        let mut listed = Vec::from_iter(listed.map(Command::get_name));
        let mut in_tasks = Vec::from_iter(TASKS.iter().flat_map(|(_, names)| names.split(' ')));
        listed.sort_unstable();
        in_tasks.sort_unstable();
        assert_eq!(in_tasks, listed);
    }

    #[test]
    fn every_command_shows_an_example_that_parses() {
        let (root, mut shown) = (commands(), 0);
        for path in leaves(&root) {
            let help = text(path.iter().copied()).replace("\\\n", "");
            let (_, rest) = help.split_once("\nExample:\n").expect(&help);
            for example in rest.split("\n\n").next().unwrap().lines() {
                let line = example.strip_prefix("  holdfastctl ").expect(&help);
                let words = line.split_whitespace().take_while(|word| *word != ">");
                if let Err(failure) = parse(words.clone(), |_| None) {
                    panic!("{example}: {failure}");
                }
                assert!(CommandLine::new(&root, words).names().eq(path.clone()));
                shown += 1;
            }
        }
        let lines = WITH_SERVER.lines().chain(WITHOUT_SERVER.lines());
        let starts = lines.filter(|line| line.starts_with(char::is_alphabetic));
        assert_eq!(shown, starts.count(), "an example belongs to no command");
    }

    #[test]
    fn no_command_shows_global_flags_or_more_than_ten_flags_under_one_heading() {
        for path in leaves(&commands()) {
            let help = text(path.iter().copied());
            assert!(!help.contains("--dial-timeout"), "{help}");
            assert!(!help.contains("Holdfast only"), "{help}");
            for section in help.split("\n\n") {
                let flags = section.lines().filter(|line| line.starts_with("      --"));
                assert!(flags.count() <= 10, "{help}");
            }
        }
    }

    #[test]
    fn only_commands_that_need_a_server_point_to_the_global_flags() {
        for (path, points) in [
            ("get", true),
            ("cert", true),
            ("cert revoke", true),
            ("cert create-ca", false),
            ("backup", false),
            ("restore cluster", false),
            ("dev-cluster", false),
        ] {
            let help = text(path.split(' '));
            assert_eq!(help.contains("holdfastctl options"), points, "{help}");
        }
    }
}
