//! Standard output. Lines have no hash chain, because it could not be continued after a restart.

use std::{
    fs::File,
    io::{self, Write},
    os::fd::AsFd,
};

use super::{Sink, SinkWriteError};
use crate::{block::Block, line};

/// Writes lines to a byte stream.
pub(crate) struct StreamSink<W>(W);

impl<W: Write + Send> StreamSink<W> {
    pub(crate) fn new(target: W) -> Self {
        Self(target)
    }
}

impl StreamSink<File> {
    /// Standard output without the process-wide lock and buffer: a write that hangs here must not
    /// block other threads that print.
    pub(crate) fn stdout() -> io::Result<Self> {
        let descriptor = io::stdout().as_fd().try_clone_to_owned()?;
        Ok(Self::new(File::from(descriptor)))
    }
}

impl<W: Write + Send> Sink for StreamSink<W> {
    fn write_block(&mut self, block: &Block, lost: u64) -> Result<(), SinkWriteError> {
        if lost > 0 {
            self.0.write_all(&line::lost(lost))?;
        }
        self.0.write_all(&block.lines)?;
        self.0.flush()?;
        Ok(())
    }
}
