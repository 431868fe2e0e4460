//! Restricts the server to its own files (docs/reference/sandbox.md).

#[cfg(target_os = "linux")]
mod kernel;
#[cfg(target_os = "linux")]
mod rules;

use holdfast_config::Config;
use std::path::Path;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Restricts this thread and all that it starts, so call it before any other thread exists.
/// `quick_start` is the directory with the quick start's keys.
#[cfg(target_os = "linux")]
pub(super) fn enter(config: &Config, quick_start: Option<&Path>) -> Result<(), AnyError> {
    let Some(sandbox) = &config.sandbox else {
        tracing::warn!("the sandbox is off (--sandbox=false)");
        return Ok(());
    };
    let Some(ruleset) = kernel::ruleset() else {
        tracing::warn!(
            "the sandbox is off: it needs Linux 5.19 or later, with Landlock enabled and its system calls permitted"
        );
        return Ok(());
    };
    let rules = rules::Rules::prepare(config, sandbox, quick_start)?;
    let landlock_abi = kernel::restrict(ruleset, &rules).map_err(|error| {
        format!("cannot enter the sandbox: {error}; --sandbox=false starts without it")
    })?;
    holdfast_runtime::logs::explain_permission_errors(
        "if the file's permissions are right, the sandbox refused it: restart, or see --sandbox-readable-paths and --sandbox-writable-paths",
    );
    let reads_etc = rules.permits_reading(Path::new("/etc"));
    let reads_run = rules.permits_reading(Path::new("/run"));
    tracing::info!(%landlock_abi, reads_etc, reads_run, "the sandbox is on");
    Ok(())
}

/// Fails if the sandbox refuses a file that the settings name. Only a new process can read it.
#[cfg(target_os = "linux")]
pub(super) fn check_inputs(config: &Config) -> Result<(), String> {
    match config
        .sandbox
        .as_ref()
        .and_then(|_| rules::refused_input(config))
    {
        Some(file) => Err(format!(
            "until a restart, the sandbox refuses the new {}",
            file.display()
        )),
        None => Ok(()),
    }
}

#[cfg(not(target_os = "linux"))]
pub(super) fn check_inputs(_: &Config) -> Result<(), String> {
    Ok(())
}

#[cfg(not(target_os = "linux"))]
pub(super) fn enter(_: &Config, _: Option<&Path>) -> Result<(), AnyError> {
    tracing::warn!("the sandbox is off: it needs Linux");
    Ok(())
}
