//! Prepares jemalloc. Its settings are in `.cargo/config.toml`.

use tikv_jemalloc_ctl::background_thread;

/// jemalloc's `oversize_threshold`: blocks from this size on come from an arena of their own.
const OVERSIZE_BYTES: usize = 8 << 20;

/// Replaces jemalloc's background thread. It was started before `main`, and only a new thread
/// inherits the sandbox. Must be called before the first oversize block is allocated.
pub(super) fn prepare() -> tikv_jemalloc_ctl::Result<()> {
    if background_thread::read() != Ok(true) {
        return Ok(());
    }
    background_thread::write(false)?;
    // The first oversize block creates their arena. Only if no background thread runs at that time
    // does the arena return freed blocks to the kernel at once. Otherwise it keeps them for a
    // second, in which a series of large requests adds up beyond the memory budget.
    drop(std::hint::black_box(Vec::<u8>::with_capacity(
        OVERSIZE_BYTES,
    )));
    background_thread::write(true)
}
