//! A sorted list for the subscribers of one filter, of which there is usually one and may be millions.

use smallvec::SmallVec;

/// The most items that an insertion or removal moves.
const CHUNK_MAX: usize = 1024;

/// Unlike a B-tree, it holds one item without allocating and has access by position, to pick a queue group's member.
#[derive(Debug)]
pub struct SortedList<T> {
    /// No chunk is empty.
    chunks: SmallVec<[SmallVec<[T; 1]>; 1]>,
    len: usize,
}

impl<T> Default for SortedList<T> {
    fn default() -> Self {
        Self { chunks: SmallVec::new(), len: 0 }
    }
}

impl<T: Ord> SortedList<T> {
    /// Number of items.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The item at `position`.
    pub fn get(&self, mut position: usize) -> Option<&T> {
        for chunk in &self.chunks {
            if position < chunk.len() {
                return Some(&chunk[position]);
            }
            position -= chunk.len();
        }
        None
    }

    /// The items in order, without the leading ones that `skip` accepts. Those are skipped by binary search.
    pub fn after(&self, skip: impl Fn(&T) -> bool) -> impl Iterator<Item = &T> {
        let (chunk, at) = self.seek(skip);
        let mut chunks = self.chunks[chunk..].iter();
        chunks.next().map_or(&[][..], |first| &first[at..]).iter().chain(chunks.flatten())
    }

    /// Adds an item.
    pub fn insert(&mut self, item: T) {
        let (chunk, at) = self.seek(|other| *other < item);
        if self.chunks.is_empty() {
            self.chunks.push(SmallVec::new());
        }
        self.chunks[chunk].insert(at, item);
        self.len += 1;
        if self.chunks[chunk].len() == CHUNK_MAX {
            let upper = self.chunks[chunk].drain(CHUNK_MAX / 2..).collect();
            self.chunks.insert(chunk + 1, upper);
        }
    }

    /// Removes an item; false if it is not there.
    pub fn remove(&mut self, item: &T) -> bool {
        let (chunk, at) = self.seek(|other| other < item);
        let Some(items) = self.chunks.get_mut(chunk).filter(|items| items.get(at) == Some(item)) else { return false };
        items.remove(at);
        self.len -= 1;
        if items.is_empty() {
            self.chunks.remove(chunk);
        } else if items.len() < items.capacity() / 4 {
            items.shrink_to_fit();
        }
        true
    }

    /// The chunk and offset of the first item that `skip` rejects, or of the end.
    fn seek(&self, skip: impl Fn(&T) -> bool) -> (usize, usize) {
        let Some((_, leading)) = self.chunks.split_last() else { return (0, 0) };
        let chunk = leading.partition_point(|items| items.last().is_some_and(&skip));
        (chunk, self.chunks[chunk].partition_point(skip))
    }
}
