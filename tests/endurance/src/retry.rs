//! Repeats steps that faults can defeat.

use anyhow::Result;
use std::time::{Duration, Instant};

/// Timeout for what must succeed once the faults permit it. It covers several faults in a row on
/// a busy machine.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Repeats `attempt` until it succeeds. Returns its last error after [`RECOVERY_TIMEOUT`].
pub(crate) async fn retry<T, F>(mut attempt: impl FnMut() -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let started_at = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if started_at.elapsed() > RECOVERY_TIMEOUT => {
                return Err(error.context(format!("still after {RECOVERY_TIMEOUT:?}")));
            }
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}
