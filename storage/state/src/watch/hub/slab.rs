//! A slab: stores values under small integer keys, which are reused after a removal.

/// Values in one allocation. Growing a single one to a million watches would stop the hub for long.
const CHUNK_LEN: usize = 1_024;

/// Values that keep their number until they are removed.
pub(super) struct Slab<T> {
    chunks: Vec<Vec<Option<T>>>,
    free: Vec<u32>,
    len: usize,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab {
            chunks: Vec::new(),
            free: Vec::new(),
            len: 0,
        }
    }
}

impl<T> Slab<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// All numbers are below this one.
    pub(super) fn end(&self) -> u32 {
        (self.len + self.free.len()) as u32
    }

    pub(super) fn insert(&mut self, value: T) -> u32 {
        let index = self.free.pop().map_or(self.len, |index| index as usize);
        self.len += 1;
        if index / CHUNK_LEN == self.chunks.len() {
            self.chunks.push(Vec::new());
        }
        let chunk = &mut self.chunks[index / CHUNK_LEN];
        match chunk.get_mut(index % CHUNK_LEN) {
            Some(slot) => *slot = Some(value),
            None => chunk.push(Some(value)),
        }
        index as u32
    }

    pub(super) fn get(&self, index: u32) -> Option<&T> {
        let chunk = self.chunks.get(index as usize / CHUNK_LEN)?;
        chunk.get(index as usize % CHUNK_LEN)?.as_ref()
    }

    fn slot_mut(&mut self, index: u32) -> Option<&mut Option<T>> {
        let chunk = self.chunks.get_mut(index as usize / CHUNK_LEN)?;
        chunk.get_mut(index as usize % CHUNK_LEN)
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.slot_mut(index)?.as_mut()
    }

    pub(super) fn remove(&mut self, index: u32) -> Option<T> {
        let value = self.slot_mut(index)?.take()?;
        self.free.push(index);
        self.len -= 1;
        Some(value)
    }
}
