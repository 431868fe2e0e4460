//! Parses the command line and the environment with clap.
//!
//! The doc comments of commands and fields are the help. These types have no `Debug`, because
//! arguments can contain passwords.

#![allow(clippy::large_enum_variant, reason = "a process has one command")]

mod about;
mod access;
mod audit;
mod backup;
mod cert;
mod cluster;
mod command;
mod environment;
mod examples;
mod global_args;
mod globals;
mod help;
mod keys;
mod migrate;
mod pflag;
mod reference;
mod restore;
mod tenant;

use std::ffi::OsString;

use clap::{FromArgMatches, parser::ValueSource};

use self::{
    command::{Cli, TopLevel},
    pflag::CommandLine,
};
use crate::Failure;

pub(crate) use self::{
    access::*, audit::*, backup::*, cert::*, cluster::*, command::Command, keys::*, migrate::*,
    pflag::parse_words, restore::*, tenant::*,
};
pub use globals::{Globals, TlsFiles};
pub use holdfast_client::Credentials;
pub use reference::reference_page;

/// The result of parsing a command line.
pub(crate) enum Parsed {
    /// Print this text and exit.
    Help(String),
    Run(Box<Invocation>),
}

/// A command with its flags and arguments.
pub(crate) struct Invocation {
    pub(crate) command: Command,
    pub(crate) globals: Globals,
    /// What `--debug` prints; empty without it.
    pub(crate) debug_text: String,
}

/// Parses the arguments, without the program name. Global flags that are not set are read from the
/// variables `ETCDCTL_*` of `environment`.
pub(crate) fn parse(
    arguments: impl IntoIterator<Item: Into<OsString>>,
    environment: impl Fn(&str) -> Option<String>,
) -> Result<Parsed, Failure> {
    let root = help::root();
    let mut line = CommandLine::new(&root, arguments);
    let given = match line.matches() {
        Ok(given) => given,
        Err(error) => {
            let text = about::requested(&root, &line, &error);
            return text.map(Parsed::Help).ok_or_else(|| line.failure(error));
        }
    };
    let cli = Cli::from_arg_matches(&given).map_err(|error| line.failure(error))?;
    let command = match cli.command {
        TopLevel::About(command) => return about::run(&command).map(Parsed::Help),
        TopLevel::Run(command) => command,
    };
    // The first parse has shown which flags are given. Add the variables of the others, and parse
    // again.
    let variables = environment::flags(line.command(), &given, environment)?;
    line.rest.splice(..0, variables);
    let all = line.matches().map_err(|error| line.failure(error))?;
    let args = Cli::from_arg_matches(&all)
        .map_err(|error| line.failure(error))?
        .globals;
    let has_timeout = all.value_source("command_timeout") == Some(ValueSource::CommandLine);
    Ok(Parsed::Run(Box::new(Invocation {
        command,
        globals: Globals::new(&args, has_timeout)?,
        debug_text: match args.debug {
            true => environment::describe(line.command(), &all),
            false => String::new(),
        },
    })))
}

/// Parses the arguments of one command, for its tests.
#[cfg(test)]
pub(crate) fn args_of<T: clap::Args>(words: &[&str]) -> Result<T, Failure> {
    let root = T::augment_args(clap::Command::new("test"));
    let line = CommandLine::new(&root, words);
    let parsed = line.matches().and_then(|found| T::from_arg_matches(&found));
    parsed.map_err(|error| line.failure(error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;
    use crate::Exit;

    fn run(arguments: &[&str], environment: &[(&str, &str)]) -> Result<Invocation, Failure> {
        let lookup = |name: &str| {
            let found = environment.iter().find(|(key, _)| *key == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        match parse(arguments, lookup)? {
            Parsed::Run(invocation) => Ok(*invocation),
            Parsed::Help(text) => panic!("help instead of a command: {text}"),
        }
    }

    #[test]
    fn flags_may_stand_anywhere_and_in_every_spelling() {
        for line in [
            &["-w", "json", "get", "k", "--rev", "-1", "--prefix"][..],
            &["--rev", "-1", "--prefix=1", "--hex", "-wjson", "get", "k"],
            &[
                "-wtable",
                "get",
                "k",
                "--rev=2",
                "--rev=-1",
                "--prefix",
                "-wjson",
                "--keys-only",
                "--keys-only=false",
            ],
            &["get", "--rev=-1", "-wjson", "--prefix=true", "k"],
            &["get", "k", "-w=json", "--prefix", "--rev", "-1"],
            &[
                "ge",
                "--prefix",
                "--write-out",
                "json",
                "--rev",
                "-1",
                "--",
                "k",
            ],
        ] {
            let invocation = run(line, &[]).unwrap();
            let Command::Get(get) = invocation.command else {
                panic!("{line:?}")
            };
            assert_eq!(get.range.key, "k");
            assert_eq!(get.rev, -1);
            assert!(get.range.prefix && !get.keys_only);
            assert_eq!(invocation.globals.write_out, "json");
        }
    }

    #[test]
    fn words_after_two_dashes_are_not_parsed_as_flags() {
        let invocation = run(&["watch", "a", "--", "sh", "-c", "--"], &[]).unwrap();
        let Command::Watch(watch) = invocation.command else {
            panic!("no watch")
        };
        assert_eq!((watch.key, watch.range_end), (Some("a".into()), None));
        assert_eq!(watch.command, ["sh", "-c", "--"]);
    }

    #[test]
    fn the_flags_of_a_subcommand_may_stand_before_it() {
        let line = ["--data-dir", "get", "snapshot", "restore", "F"];
        let command = run(&line, &[]).unwrap().command;
        let Command::Snapshot(SnapshotCommand::Restore(args)) = command else {
            panic!("no restore")
        };
        assert_eq!(args.member.data_dir.unwrap(), "get");
        assert_eq!(args.selection.source.file.unwrap().as_os_str(), "F");
        let invocation = run(&["endpoint", "--cluster", "health"], &[]).unwrap();
        assert!(matches!(
            invocation.command,
            Command::Endpoint { cluster: true, .. }
        ));
    }

    #[test]
    fn only_create_client_replaces_a_global_flag() {
        let root = help::root();
        let mut replaced = Vec::new();
        let mut waiting: Vec<_> = root.get_subcommands().collect();
        while let Some(command) = waiting.pop() {
            waiting.extend(command.get_subcommands());
            for id in command.get_arguments().map(clap::Arg::get_id) {
                if root.get_arguments().any(|global| global.get_id() == id) {
                    replaced.push(format!("{command} {id}"));
                }
            }
        }
        assert_eq!(replaced, ["create-client user"]);
        root.debug_assert();
    }

    #[test]
    fn a_flag_wins_over_its_variable() {
        let environment = [
            ("ETCDCTL_ENDPOINTS", "a:1, b:2"),
            ("ETCDCTL_WRITE_OUT", "json"),
            ("ETCDCTL_COMMAND_TIMEOUT", "1m"),
            ("ETCDCTL_HEX", "true"),
            ("ETCDCTL_USER", ""),
        ];
        let globals = run(&["-w", "fields", "get", "k"], &environment)
            .unwrap()
            .globals;
        assert_eq!(globals.write_out, "fields");
        assert_eq!(globals.endpoints, ["a:1", "b:2"]);
        assert_eq!(globals.command_timeout.as_secs(), 60);
        assert!(globals.hex);
        assert!(globals.credentials.is_none());
        let bad = run(&["get", "k"], &[("ETCDCTL_HEX", "maybe")])
            .err()
            .unwrap();
        assert_eq!(bad.exit(), Exit::BadArguments);
    }

    #[test]
    fn no_secret_is_shown() {
        const SECRETS: [&str; 4] = ["s1cret", "s2cret", "s3cret", "s4cret"];
        let line = [
            "user",
            "add",
            "bob:s1cret",
            "--debug",
            "--user=alice:s2cret",
            "--password=s3cret",
            "--auth-jwt-token=s4cret",
        ];
        let environment = [
            ("ETCDCTL_DEBUG", "true"),
            ("ETCDCTL_USER", "alice:s2cret"),
            ("ETCDCTL_PASSWORD", "s3cret"),
            ("ETCDCTL_AUTH_JWT_TOKEN", "s4cret"),
        ];
        for invocation in [
            run(&line, &[]).unwrap(),
            run(&["user", "list"], &environment).unwrap(),
            run(
                &["user", "add", "bob", "--new-user-password", "s1cret"],
                &environment,
            )
            .unwrap(),
        ] {
            let shown = format!("{:?}\n{}", invocation.globals, invocation.debug_text);
            assert!(shown.contains("ETCDCTL_PASSWORD=***"), "{shown}");
            for secret in SECRETS {
                assert!(!shown.contains(secret), "{secret} in {shown}");
            }
        }
        // --user can contain a password after a colon, so only the part before it is shown.
        let user = ["get", "k", "--debug", "--user", "alice:s2cret"];
        let shown = run(&user, &[]).unwrap().debug_text;
        assert!(shown.contains("ETCDCTL_USER=alice\n"), "{shown}");

        let not_text = [b"--password".to_vec(), b"s1cret\xff".to_vec()];
        let text = parse(not_text.map(OsString::from_vec), |_| None)
            .err()
            .unwrap()
            .to_string();
        assert!(text.starts_with("invalid UTF-8"), "{text}");
        assert!(!text.contains("s1cret"), "{text}");
        for mistake in ["s1cret", "--pasword=s1cret"] {
            let failure = run(&["user", "add", "bob", mistake], &[]).err().unwrap();
            assert!(!failure.to_string().contains("s1cret"), "{failure}");
        }
    }

    #[test]
    fn a_surplus_argument_after_two_dashes_is_not_shown() {
        for password in ["-s1cret", "--s1cret"] {
            let line = ["user", "passwd", "bob", "--", password];
            let failure = run(&line, &[]).err().unwrap();
            assert_eq!(failure.exit(), Exit::BadArguments);
            assert!(!failure.to_string().contains("s1cret"), "{failure}");
        }
    }

    #[test]
    fn repeated_lists_are_joined() {
        let line = ["--endpoints", "a:1,b:2", "get", "k", "--endpoints=c:3"];
        let globals = run(&line, &[]).unwrap().globals;
        assert_eq!(globals.endpoints, ["a:1", "b:2", "c:3"]);
    }

    #[test]
    fn invalid_command_lines_get_a_specific_error() {
        for (line, exit, text) in [
            (
                &["get", "--bogus"][..],
                Exit::Error,
                "unexpected argument '--bogus' found",
            ),
            (
                &["get", "-z"],
                Exit::Error,
                "unexpected argument '-z' found",
            ),
            (
                &["get", "--limit"],
                Exit::Error,
                "a value is required for '--limit <N>' but none was supplied",
            ),
            (
                &["get", "-w"],
                Exit::Error,
                "a value is required for '--write-out <FORMAT>' but none was supplied",
            ),
            (
                &["get", "--rev", "x"],
                Exit::Error,
                "invalid value 'x' for '--rev <N>': invalid digit found in string",
            ),
            (
                &["get", "--prefix=maybe"],
                Exit::Error,
                "invalid value 'maybe' for '--prefix[=<BOOL>]': strconv.ParseBool: parsing \"maybe\": invalid syntax",
            ),
            (
                &["--dial-timeout", "1", "get"],
                Exit::Error,
                "invalid value '1' for '--dial-timeout <DURATION>': time: missing unit in duration \"1\"",
            ),
            (&["bogus"], Exit::Error, "unrecognized subcommand 'bogus'"),
            (&["lease", "x"], Exit::Error, "unrecognized subcommand 'x'"),
            (
                &["get", "k", "--cert="],
                Exit::BadArguments,
                "empty string is passed to --cert option",
            ),
            (
                &["get", "k", "--cert", "c"],
                Exit::BadArguments,
                "--cert needs --key: give the file with the private key of c",
            ),
        ] {
            let failure = run(line, &[]).err().unwrap();
            assert_eq!(failure.exit(), exit, "{line:?}");
            let shown = failure.text().unwrap_or_default();
            assert_eq!(shown.lines().next(), Some(text), "{line:?}");
        }
    }
}
