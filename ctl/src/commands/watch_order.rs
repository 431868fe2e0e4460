//! Builds the request of `watch` from its arguments and the environment.

use std::{ffi::OsString, os::unix::ffi::OsStringExt};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::WatchCreateRequest;

use super::{bad_arguments, kv::prefix_range};
use crate::{Failure, cli::WatchArgs, go_syntax::quote};

/// A watch request, and the command to run for each event; empty for no command.
#[derive(Debug)]
pub(super) struct WatchOrder {
    pub(super) create: WatchCreateRequest,
    pub(super) exec: Vec<OsString>,
}

/// Key and range end from the environment; empty if not set.
#[derive(Debug, Default)]
pub(super) struct Preset {
    pub(super) key: Vec<u8>,
    pub(super) range_end: Vec<u8>,
}

impl Preset {
    pub(super) fn from_environment() -> Result<Preset, Failure> {
        let variable = |name| std::env::var_os(name).unwrap_or_default().into_vec();
        let preset = Preset {
            key: variable("ETCDCTL_WATCH_KEY"),
            range_end: variable("ETCDCTL_WATCH_RANGE_END"),
        };
        if preset.key.is_empty() && !preset.range_end.is_empty() {
            return bad_arguments(format!(
                "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}",
                quote(&preset.range_end)
            ));
        }
        Ok(preset)
    }
}

impl WatchOrder {
    pub(super) fn new(args: &WatchArgs, preset: &Preset) -> Result<WatchOrder, Failure> {
        let arguments = args.key.iter().chain(&args.range_end).cloned();
        let arguments: Vec<_> = arguments.map(OsString::into_vec).collect();
        let (key, range_end) = match arguments.as_slice() {
            [] if !preset.key.is_empty() => {
                let end = Some(&preset.range_end).filter(|end| !end.is_empty());
                (&preset.key, end)
            }
            [_, ..] if !preset.key.is_empty() => {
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
        Ok(WatchOrder {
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

    fn order(arguments: &[&str], preset: &Preset) -> Result<WatchOrder, String> {
        let order = args_of(arguments).and_then(|args| WatchOrder::new(&args, preset));
        order.map_err(|failure| failure.to_string().lines().take(1).collect())
    }

    #[test]
    fn key_range_and_command() {
        let none = Preset::default();
        let preset = Preset {
            key: b"e".to_vec(),
            range_end: b"f".to_vec(),
        };
        for (arguments, preset, key, end, exec) in [
            (&["a"][..], &none, "a", "", &[][..]),
            (&["a", "b", "--rev", "1"], &none, "a", "b", &[]),
            (&["--prefix", "a"], &none, "a", "b", &[]),
            (&["--prefix", ""], &none, "\0", "\0", &[]),
            (&["a", "--", "sh", "-c"], &none, "a", "", &["sh", "-c"]),
            (&[], &preset, "e", "f", &[]),
            (&["--rev", "1", "--", "a"], &preset, "e", "f", &["a"]),
        ] {
            let order = order(arguments, preset).unwrap();
            assert_eq!(order.create.key, key, "{arguments:?}");
            assert_eq!(order.create.range_end, end, "{arguments:?}");
            assert_eq!(order.exec, exec);
        }
        for (arguments, preset, error) in [
            (&[][..], &none, "bad number of arguments"),
            (&["a", "b", "c"], &none, "too many arguments"),
            (
                &["a", "--"],
                &none,
                "bad number of arguments (found separator --, but no commands)",
            ),
            (
                &["a"],
                &preset,
                "bad number of arguments (found conflicting environment key)",
            ),
            (
                &["a", "b", "--prefix"],
                &none,
                "`range_end` and `--prefix` are mutually exclusive",
            ),
        ] {
            assert_eq!(
                order(arguments, preset).unwrap_err(),
                error,
                "{arguments:?}"
            );
        }
    }
}
