//! Reports this process's state to systemd or another supervisor that set `NOTIFY_SOCKET`:
//! `sd_notify(3)`.

use sd_notify::NotifyState;
use std::time::Duration;

/// Each report of a wait extends the startup's timeout to this: `TimeoutStartSec` of the packaged
/// unit.
const START_TIMEOUT_MICROS: u32 = 15 * 60 * 1_000_000;

/// Notifies the supervisor, if any. Errors of its socket are logged and never stop the server.
#[derive(Debug)]
pub(crate) struct Notifier {
    watchdog: Option<Duration>,
}

impl Notifier {
    /// Reads `WATCHDOG_USEC` and `WATCHDOG_PID`.
    pub(crate) fn from_environment() -> Notifier {
        let watchdog = sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero());
        Notifier { watchdog }
    }

    /// How often to call [`Notifier::reset_watchdog`] if the watchdog is enabled: half of its
    /// timeout, as `sd_watchdog_enabled(3)` recommends.
    pub(crate) fn watchdog_interval(&self) -> Option<Duration> {
        self.watchdog.map(|timeout| timeout / 2)
    }

    /// Shows what the startup waits for, and keeps it from timing out. An empty text removes it.
    pub(crate) fn report_waiting(&self, reason: &str) {
        // A provider's error must not add lines, which would be further notifications.
        send(NotifyState::Status(&reason.replace('\n', " ")));
        send(NotifyState::ExtendTimeoutUsec(START_TIMEOUT_MICROS));
    }

    /// Reports that clients are served.
    pub(crate) fn report_ready(&self) {
        send(NotifyState::Ready);
    }

    /// Reports the start of shutdown.
    pub(crate) fn report_stopping(&self) {
        send(NotifyState::Stopping);
    }

    /// Resets the watchdog.
    pub(crate) fn reset_watchdog(&self) {
        send(NotifyState::Watchdog);
    }
}

fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(std::slice::from_ref(&state)) {
        tracing::warn!(%state, %error, "failed to notify init daemon at NOTIFY_SOCKET");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_interval_is_half_of_its_timeout() {
        let watchdog = Some(Duration::from_secs(3));
        let interval = Notifier { watchdog }.watchdog_interval();
        assert_eq!(interval, Some(Duration::from_millis(1500)));
    }
}
