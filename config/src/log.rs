//! Settings of the server log.

use std::path::PathBuf;

use holdfast_runtime::logs::{LogConfig, LogFormat, LogLevel, LogOutput, LogRotation};

use crate::config::Config;
use crate::error::ConfigError;
use crate::profile::Profile;
use crate::settings::Settings;
use crate::table::Key;

impl Config {
    /// Changes the defaults of the log because standard error is a terminal of this width. Profile
    /// `etcd` keeps etcd's format, which scripts read from containers that have a terminal.
    pub fn adapt_log_to_terminal(&mut self, columns: usize) {
        let is_default = self.log.outputs == [LogOutput::Stderr]
            && self.profile == Profile::Strict
            && !self.settings.is_given(Key::LogFormat);
        if !is_default {
            return;
        }
        self.log.format = LogFormat::Terminal { columns };
        if self.quick_start && !self.settings.is_given(Key::LogLevel) {
            self.log.level = LogLevel::Warn;
        }
    }
}

pub(crate) fn build(settings: &Settings) -> Result<LogConfig, ConfigError> {
    let mut outputs = Vec::new();
    for name in settings.list(Key::LogOutputs) {
        let output = match name.as_str() {
            "default" | "stderr" => LogOutput::Stderr,
            "stdout" => LogOutput::Stdout,
            "systemd/journal" => LogOutput::Journal,
            path => LogOutput::File(PathBuf::from(path)),
        };
        if !outputs.contains(&output) {
            outputs.push(output);
        }
    }
    if outputs.is_empty() {
        return Err(settings.invalid(Key::LogOutputs, "at least one output is needed".to_owned()));
    }
    let level = match settings.text(Key::LogLevel) {
        "debug" => LogLevel::Debug,
        "info" => LogLevel::Info,
        "warn" => LogLevel::Warn,
        "error" => LogLevel::Error,
        _ => LogLevel::Off,
    };
    let format = match settings.text(Key::LogFormat) {
        "console" => LogFormat::Console,
        _ => LogFormat::Json,
    };
    let rotation = settings
        .boolean(Key::EnableLogRotation)?
        .then(|| rotation(settings, &outputs))
        .transpose()?;
    Ok(LogConfig {
        outputs,
        level,
        format,
        rotation,
    })
}

fn rotation(settings: &Settings, outputs: &[LogOutput]) -> Result<LogRotation, ConfigError> {
    let files = outputs
        .iter()
        .filter(|output| matches!(output, LogOutput::File(_)))
        .count();
    if files != 1 {
        return Err(ConfigError::Conflict(format!(
            "--enable-log-rotation needs exactly one file in --log-outputs, not {files}"
        )));
    }
    let mut rotation: LogRotation = serde_json::from_str(settings.text(Key::LogRotationConfigJson))
        .map_err(|error| settings.invalid(Key::LogRotationConfigJson, error.to_string()))?;
    if rotation.max_size_megabytes == 0 {
        rotation.max_size_megabytes = LogRotation::default().max_size_megabytes;
    }
    Ok(rotation)
}
