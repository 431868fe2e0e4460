//! Builds the request of `watch` from its arguments and the environment.

use std::{ffi::OsString, os::unix::ffi::OsStringExt};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::WatchCreateRequest;

use super::bad_arguments;
use crate::{Failure, cli::WatchArgs, go_syntax::quote, key_range::prefix_range};

/// A watch request, and the command to run for each event; empty for no command.
#[derive(Debug)]
pub(super) struct WatchSpec {
    pub(super) create: WatchCreateRequest,
    pub(super) exec: Vec<OsString>,
}

/// Key and range end from the environment; empty if not set.
#[derive(Debug, Default)]
pub(super) struct EnvironmentRange {
    pub(super) key: Vec<u8>,
    pub(super) range_end: Vec<u8>,
}

impl EnvironmentRange {
    pub(super) fn from_environment() -> Result<EnvironmentRange, Failure> {
        let variable = |name| std::env::var_os(name).unwrap_or_default().into_vec();
        let env_range = EnvironmentRange {
            key: variable("ETCDCTL_WATCH_KEY"),
            range_end: variable("ETCDCTL_WATCH_RANGE_END"),
        };
        if env_range.key.is_empty() && !env_range.range_end.is_empty() {
            return bad_arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                quote(&env_range.range_end)
            ));
        }
        Ok(env_range)
    }
}

impl WatchSpec {
    pub(super) fn new(
        args: &WatchArgs,
        env_range: &EnvironmentRange,
    ) -> Result<WatchSpec, Failure> {
        let arguments = args.key.iter().chain(&args.range_end).cloned();
        let arguments: Vec<_> = arguments.map(OsString::into_vec).collect();
        let (key, range_end) = match arguments.as_slice() {
            [] if !env_range.key.is_empty() => {
                let end = Some(&env_range.range_end).filter(|end| !end.is_empty());
                (&env_range.key, end)
            }
            [_, ..] if !env_range.key.is_empty() => {
                return bad_arguments(
                    "bad number of arguments (found conflicting environment key)",
                );
            }
            [key] => (key, None),
            [key, end] => (key, Some(end)),
            _ => return bad_arguments("bad number of arguments"),
        };
        let (key, range_end) = match (args.prefix, range_end) {
            (true, Some(_)) => {
                return bad_arguments("`range_end` and `--prefix` are mutually exclusive");
            }
            (true, None) => prefix_range(key),
            (false, end) => (
                Bytes::copy_from_slice(key),
                end.cloned().unwrap_or_default().into(),
            ),
        };
        Ok(WatchSpec {
            create: WatchCreateRequest {
                key,
                range_end,
                start_revision: args.rev,
                progress_notify: args.progress_notify,
                prev_kv: args.prev_kv,
                ..WatchCreateRequest::default()
            },
            exec: args.command.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::args_of;

    fn spec(arguments: &[&str], env_range: &EnvironmentRange) -> Result<WatchSpec, String> {
        let spec = args_of(arguments).and_then(|args| WatchSpec::new(&args, env_range));
        spec.map_err(|failure| failure.to_string().lines().take(1).collect())
    }

    #[test]
    fn arguments_are_parsed_into_a_key_range_and_a_command() {
        let none = EnvironmentRange::default();
        let env_range = EnvironmentRange {
            key: b"e".to_vec(),
            range_end: b"f".to_vec(),
        };
        for (arguments, env_range, key, end, exec) in [
            (&["a"][..], &none, "a", "", &[][..]),
            (&["a", "b", "--rev", "1"], &none, "a", "b", &[]),
            (&["--prefix", "a"], &none, "a", "b", &[]),
            (&["--prefix", ""], &none, "\0", "\0", &[]),
            (&["a", "--", "sh", "-c"], &none, "a", "", &["sh", "-c"]),
            (&[], &env_range, "e", "f", &[]),
            (&["--rev", "1", "--", "a"], &env_range, "e", "f", &["a"]),
        ] {
            let spec = spec(arguments, env_range).unwrap();
            assert_eq!(spec.create.key, key, "{arguments:?}");
            assert_eq!(spec.create.range_end, end, "{arguments:?}");
            assert_eq!(spec.exec, exec);
        }
        for (arguments, env_range, error) in [
            (&[][..], &none, "bad number of arguments"),
            (&["a", "b", "c"], &none, "too many arguments"),
            (
                &["a", "--"],
                &none,
                "bad number of arguments (found separator --, but no commands)",
            ),
            (
                &["a"],
                &env_range,
                "bad number of arguments (found conflicting environment key)",
            ),
            (
                &["a", "b", "--prefix"],
                &none,
                "`range_end` and `--prefix` are mutually exclusive",
            ),
        ] {
            assert_eq!(
                spec(arguments, env_range).unwrap_err(),
                error,
                "{arguments:?}"
            );
        }
    }
}
