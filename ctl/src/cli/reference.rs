//! The page docs/reference/commands.md, made from the same definitions as the help.

use clap::{Arg, Command, builder::StyledStr};
use holdfast_runtime::terminal::markdown::{escape, generated_page, item, paragraph};

/// The reference page of all commands and flags, as Markdown.
pub fn reference_page() -> String {
    let mut root = super::help::root().disable_help_subcommand(true);
    root.build();
    let mut page = generated_page("Commands of holdfastctl");
    page += &paragraph(&sentence(root.get_about()));
    for (task, commands) in super::help::tasks(&root) {
        page += &paragraph(&format!("{task}:"));
        for command in commands {
            let (name, summary) = (command.get_name(), sentence(command.get_about()));
            page += &item(&format!("[`{name}`](#{name}): {summary}"));
        }
        page += "\n";
    }
    page += "## Global flags\n\n";
    page += &paragraph(&sentence(root.get_after_help()).replace('\n', " "));
    page += &list(root.get_arguments().filter(|arg| arg.is_global_set()));
    for command in subcommands(&root) {
        describe(command, &[command.get_name()], &mut page);
    }
    page.trim_end().to_owned() + "\n"
}

fn describe(command: &Command, path: &[&str], page: &mut String) {
    *page += &format!("#{} {}\n\n", "#".repeat(path.len()), path.join(" "));
    if !command.has_subcommands() {
        let usage = command.clone().render_usage().to_string();
        *page += &format!("`{}`\n\n", usage.trim_start_matches("Usage: "));
    }
    let about = sentence(command.get_long_about().or(command.get_about()));
    page.extend(about.split("\n\n").map(paragraph));
    if !command.has_subcommands() {
        // Only the global flags have a heading.
        *page += &list(
            command
                .get_arguments()
                .filter(|arg| arg.get_help_heading().is_none()),
        );
    }
    for child in subcommands(command) {
        describe(child, &[path, &[child.get_name()]].concat(), page);
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command
        .get_subcommands()
        .filter(|child| !child.is_hide_set())
}

fn list<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let mut list = String::new();
    for arg in args.filter(|arg| !arg.is_hide_set() && arg.get_help().is_some()) {
        let short = arg.get_short().map(|letter| format!("-{letter}, "));
        let mut text = format!(
            "`{}{arg}`: {}",
            short.unwrap_or_default(),
            sentence(arg.get_help())
        );
        if let [default] = arg.get_default_values()
            && arg.get_action().takes_values()
            && !arg.is_hide_default_value_set()
        {
            text += &format!(" Default: `{}`.", default.display());
        }
        list += &item(&text);
    }
    if list.is_empty() { list } else { list + "\n" }
}

/// The text with its last full stop, which clap removes from short descriptions.
fn sentence(text: Option<&StyledStr>) -> String {
    let text = text.map(StyledStr::to_string).unwrap_or_default();
    escape(text.trim_end_matches('.')) + "."
}
