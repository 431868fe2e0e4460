//! Detects whether this process is meant to survive the closing of its terminal.

/// Whether SIGHUP is ignored, as under `nohup`. The caller must then install no handler, which
/// would replace that setting. Also true if `/proc` cannot be read.
pub fn ignores_hangup() -> bool {
    const SIGHUP_BIT: u64 = 1;
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_none_or(|mask| mask & SIGHUP_BIT != 0)
}
