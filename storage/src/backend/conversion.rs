//! Moves the catalog of a store from format level 1 to fjall.

use super::{ConversionError, Store, persist::Writer};

impl Store {
    /// Whether the catalog still has the format of level 1.
    pub fn has_old_catalog(&self) -> bool {
        self.space().has_old_catalog
    }

    /// Replaces an old catalog by a verified copy on fjall, after a checkpoint. Reads go on, and
    /// [`Store::persist`] waits. The data directory must have format level 2.
    ///
    /// # Errors
    /// See [`ConversionError`].
    pub fn convert_catalog(&self) -> Result<(), ConversionError> {
        let persister = &mut *self.persister.lock();
        match &mut persister.writer {
            Writer::Files(writer) => writer.convert_catalog(persister.persisted),
            Writer::External(_) => Ok(()),
        }
    }
}
