//! Input and output with limits on size and time.

use crate::error::KmsError;
use holdfast_runtime::input;
use std::fs::{self, File};
use std::io::{self, Read};
use std::{path::Path, thread, time::Duration};
use zeroize::Zeroizing;

/// The maximum size of a file or a response. The longest is Vault's list of key versions.
pub(crate) const INPUT_BYTES_MAX: usize = 1 << 20;
/// The timeout for a connection and its few requests. kube-apiserver gives a plugin 3 seconds for
/// each.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a file with a secret. It follows links and accepts any mode, because Kubernetes and
/// systemd decide how secrets are mounted.
pub(crate) fn read_file(path: &Path) -> io::Result<Zeroizing<String>> {
    // Opening a pipe could block for ever.
    let metadata = fs::metadata(path)?;
    if !metadata.is_file() || metadata.len() > INPUT_BYTES_MAX as u64 {
        return Err(io::Error::other("expected a regular file of at most 1 MiB"));
    }
    // A growing buffer would leave copies in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(metadata.len() as usize + 1));
    File::open(path)?
        .take(INPUT_BYTES_MAX as u64)
        .read_to_end(&mut bytes)?;
    Ok(Zeroizing::new(input::decode(&bytes)?.into_owned()))
}

/// Runs `call` on a new thread, because the caller's thread may already run a tokio runtime.
pub(crate) fn block_on<T: Send, F: Future<Output = Result<T, KmsError>>>(
    call: impl FnOnce() -> F + Send,
) -> Result<T, KmsError> {
    let run = move || -> Result<T, KmsError> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(KmsError::transient)?;
        let outcome = runtime.block_on(async { tokio::time::timeout(TIMEOUT, call()).await });
        // Dropping the runtime would wait for a name resolution that hangs.
        runtime.shutdown_background();
        outcome.map_err(|_| KmsError::transient(format!("no answer in {} s", TIMEOUT.as_secs())))?
    };
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("hf-kms".to_owned());
        let thread = builder
            .spawn_scoped(scope, run)
            .map_err(KmsError::transient)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
