//! Makes clap accept the command lines of etcdctl, which uses the Go libraries cobra and pflag.

use std::ffi::OsString;

use clap::{
    Arg, ArgAction, ArgMatches, Command, Error, Parser,
    error::{ContextKind, ContextValue, ErrorKind},
    value_parser,
};

use crate::{Exit, Failure, go_syntax::parse_bool};

/// A hidden argument that accepts surplus words, for the commands where etcdctl ignores them.
pub(super) fn ignored_arguments() -> Arg {
    Arg::new("ignored")
        .action(ArgAction::Append)
        .value_parser(value_parser!(OsString))
        .hide(true)
}

/// A command line without the name of the program.
///
/// cobra finds the command first, and gives it all flags: `--data-dir D snapshot restore F`. clap
/// does the same once the names of the command are moved to the front.
pub(super) struct CommandLine<'a> {
    root: &'a Command,
    /// The command and its parents, without the root.
    path: Vec<&'a Command>,
    /// All other words.
    pub(super) rest: Vec<OsString>,
}

impl<'a> CommandLine<'a> {
    pub(super) fn new(root: &'a Command, words: impl IntoIterator<Item: Into<OsString>>) -> Self {
        let mut line = CommandLine {
            root,
            path: Vec::new(),
            rest: words.into_iter().map(Into::into).collect(),
        };
        // Move the names of subcommands from `rest` to `path`, skipping flags and their values.
        let mut at = 0;
        while let Some(word) = line.rest.get(at).filter(|word| *word != "--") {
            let word = word.to_string_lossy();
            if word.starts_with('-') {
                at += if line.takes_next_word(&word) { 2 } else { 1 };
            } else if let Some(command) = subcommand(line.command(), &word) {
                line.path.push(command);
                line.rest.remove(at);
            } else {
                break;
            }
        }
        line
    }

    pub(super) fn command(&self) -> &'a Command {
        self.path.last().unwrap_or(&self.root)
    }

    /// The names of the command and its parents, without that of the program.
    pub(super) fn names(&self) -> impl Iterator<Item = &'a str> {
        self.path.iter().map(|command| command.get_name())
    }

    /// The words in the order for clap, after the name of the program.
    pub(super) fn words(&self) -> Vec<OsString> {
        let names = self.commands().map(|command| command.get_name().into());
        names.chain(self.rest.iter().cloned()).collect()
    }

    /// Parses the line with clap, and rejects two mistakes that clap would accept.
    pub(super) fn matches(&self) -> Result<ArgMatches, Error> {
        let dashes = self.rest.iter().position(|word| word == "--");
        if self.flags().any(Arg::is_last_set) && dashes.is_some_and(|at| at + 1 == self.rest.len())
        {
            let text = "bad number of arguments (found separator --, but no commands)";
            return Err(Error::raw(ErrorKind::MissingRequiredArgument, text));
        }
        let matches = with_pflag_syntax(self.root.clone()).try_get_matches_from(self.words());
        // clap stops at the `h` of `put key -hello`, so the command would succeed without running.
        let has_short_flag_group = self
            .rest
            .iter()
            .any(|word| matches!(word.as_encoded_bytes(), [b'-', first, _, ..] if *first != b'-'));
        let asks = self.rest.iter().any(|word| {
            ["-h", "--help", "--help-all"]
                .iter()
                .any(|flag| word == flag)
        });
        match matches {
            Err(error)
                if error.kind() == ErrorKind::DisplayHelp && has_short_flag_group && !asks =>
            {
                let text = "unknown shorthand flag; put -- before arguments that begin with a dash";
                Err(Error::raw(ErrorKind::InvalidValue, text))
            }
            other => other,
        }
    }

    /// Adds etcdctl's exit code: 128 for wrong arguments, and 1 for a wrong flag or command.
    pub(super) fn failure(&self, mut error: Error) -> Failure {
        let invalid_argument = error.get(ContextKind::InvalidArg).map(ToString::to_string);
        let mut after_dashes = self.rest.iter().skip_while(|word| *word != "--");
        let is_flag = invalid_argument.is_some_and(|invalid_argument| {
            invalid_argument.starts_with('-')
                && !after_dashes.any(|word| word.to_string_lossy() == invalid_argument)
        });
        let exit = match error.kind() {
            // clap would print the argument, which may be a password: `user add NAME PASSWORD`.
            ErrorKind::UnknownArgument if !is_flag => {
                let usage = error.get(ContextKind::Usage).unwrap_or(&ContextValue::None);
                return Failure::new(Exit::BadArguments, format!("too many arguments\n\n{usage}"));
            }
            ErrorKind::ValueValidation if !is_flag => Exit::BadArguments,
            ErrorKind::MissingRequiredArgument
            | ErrorKind::ArgumentConflict
            | ErrorKind::InvalidUtf8 => Exit::BadArguments,
            _ => Exit::Error,
        };
        if let Some((kind, suggested)) = self.suggestion(&error)
            && error.get(kind).is_none()
        {
            error.insert(kind, ContextValue::String(suggested));
        }
        let text = error.to_string();
        Failure::new(exit, text.trim_start_matches("error: ").trim_end())
    }

    /// For the mistakes that clap does not correct: `gte`, and `-cacert` with one dash.
    fn suggestion(&self, error: &Error) -> Option<(ContextKind, String)> {
        if error.kind() == ErrorKind::InvalidSubcommand {
            let given = error.get(ContextKind::InvalidSubcommand)?.to_string();
            let names = self.command().get_subcommands().map(Command::get_name);
            let suggested = holdfast_runtime::terminal::nearest(&given, names);
            return Some((ContextKind::SuggestedSubcommand, suggested.to_owned()));
        }
        let words = self.rest.iter().filter_map(|word| word.to_str());
        let mut names = words.filter_map(|word| word.strip_prefix('-')?.split('=').next());
        let suggested =
            names.find(|name| self.flags().any(|flag| flag.get_long() == Some(name)))?;
        Some((ContextKind::SuggestedArg, format!("--{suggested}")))
    }

    /// As in cobra, a flag that is not known yet is assumed to have a value.
    fn takes_next_word(&self, word: &str) -> bool {
        let known = match word.strip_prefix("--") {
            _ if word.contains('=') => return false,
            Some(name) => self.flags().find(|flag| flag.get_long() == Some(name)),
            None if word.len() != 2 => return false,
            None => self
                .flags()
                .find(|flag| flag.get_short() == word.chars().last()),
        };
        known.is_none_or(|flag| flag.get_action().takes_values())
    }

    fn commands(&self) -> impl Iterator<Item = &'a Command> {
        [self.root].into_iter().chain(self.path.iter().copied())
    }

    fn flags(&self) -> impl Iterator<Item = &'a Arg> {
        self.commands().flat_map(Command::get_arguments)
    }
}

/// Parses a line of a transaction or of an interactive watch.
pub(crate) fn parse_words<T: Parser>(
    name: &'static str,
    words: impl IntoIterator<Item: Into<OsString>>,
) -> Result<T, Failure> {
    let root = T::command().name(name).disable_help_flag(true);
    let line = CommandLine::new(&root, words);
    let parsed = line.matches().and_then(|found| T::from_arg_matches(&found));
    parsed.map_err(|error| line.failure(error))
}

/// The subcommand `name`, or the only one with that prefix: `compact` means `compaction`.
fn subcommand<'a>(parent: &'a Command, name: &str) -> Option<&'a Command> {
    let mut matching = parent
        .get_subcommands()
        .filter(|command| command.get_name().starts_with(name));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Some(only),
        _ => parent.find_subcommand(name),
    }
}

/// A flag can be repeated, a value can begin with a dash, and a switch can be written
/// `--flag=false`.
fn with_pflag_syntax(command: Command) -> Command {
    command
        .args_override_self(true)
        .mut_subcommands(with_pflag_syntax)
        .mut_args(|arg| match arg.get_action() {
            _ if arg.is_positional() => arg,
            ArgAction::SetTrue => arg
                .num_args(0..=1)
                .require_equals(true)
                .value_name("BOOL")
                .value_parser(parse_bool),
            ArgAction::Set | ArgAction::Append => arg.allow_hyphen_values(true),
            _ => arg,
        })
}
