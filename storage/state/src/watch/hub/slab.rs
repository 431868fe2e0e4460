//! Values with small numbers.

/// Values in one allocation. Growing a single one to a million watches would stop the hub for long.
const CHUNK: usize = 1_024;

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
        if index / CHUNK == self.chunks.len() {
            self.chunks.push(Vec::new());
        }
        let chunk = &mut self.chunks[index / CHUNK];
        match chunk.get_mut(index % CHUNK) {
            Some(place) => *place = Some(value),
            None => chunk.push(Some(value)),
        }
        index as u32
    }

    pub(super) fn get(&self, index: u32) -> Option<&T> {
        let chunk = self.chunks.get(index as usize / CHUNK)?;
        chunk.get(index as usize % CHUNK)?.as_ref()
    }

    fn place(&mut self, index: u32) -> Option<&mut Option<T>> {
        let chunk = self.chunks.get_mut(index as usize / CHUNK)?;
        chunk.get_mut(index as usize % CHUNK)
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.place(index)?.as_mut()
    }

    pub(super) fn remove(&mut self, index: u32) -> Option<T> {
        let value = self.place(index)?.take()?;
        self.free.push(index);
        self.len -= 1;
        Some(value)
    }
}
