//! The numbers and file names of a stream's blocks.

use std::fmt;

/// Identifies a block file by the block's *place*, which is its position among all blocks that the stream ever had, and
/// by how often the block was compacted. Ordered by place first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BlockNumber {
    place: u32,
    rewrites: u32,
}

impl BlockNumber {
    /// The first block of a stream.
    pub const FIRST: Self = Self { place: 1, rewrites: 0 };

    /// From the number in file headers: the place in the lower half, and the count of compactions in the upper half.
    #[must_use]
    pub const fn new(raw: u64) -> Self {
        Self { place: raw as u32, rewrites: (raw >> 32) as u32 }
    }

    /// The number in file headers.
    #[must_use]
    pub const fn get(self) -> u64 {
        (self.rewrites as u64) << 32 | self.place as u64
    }

    /// Its position in the stream, which compaction keeps.
    #[must_use]
    pub const fn place(self) -> u32 {
        self.place
    }

    /// Whether the number is in the valid range. Decoders must check this, so that incrementing it cannot overflow.
    #[must_use]
    pub const fn is_countable(self) -> bool {
        self.place <= i32::MAX as u32 && self.rewrites <= i32::MAX as u32
    }

    /// The one after this in the stream.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { place: self.place + 1, rewrites: 0 }
    }

    /// The same block after one more compaction.
    #[must_use]
    pub const fn rewritten(self) -> Self {
        Self { place: self.place, rewrites: self.rewrites + 1 }
    }

    /// Name of its file, relative to the stream's directory.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("blocks/{}.blk", self.stem())
    }

    /// Its file name without the extension: `0000000003`, or `0000000003-1` after one compaction.
    pub(crate) fn stem(self) -> String {
        match self.rewrites {
            0 => format!("{:010}", self.place),
            rewrites => format!("{:010}-{rewrites}", self.place),
        }
    }

    /// Parses a [`stem`](Self::stem). `None` for anything else, and for numbers that are out of range.
    pub(crate) fn of_stem(stem: &str) -> Option<Self> {
        let (place, rewrites) = stem.split_once('-').unwrap_or((stem, "0"));
        let block = Self { place: place.parse().ok()?, rewrites: rewrites.parse().ok()? };
        // Reject other spellings of the same number.
        (block.is_countable() && block.stem() == stem).then_some(block)
    }
}

impl fmt::Display for BlockNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.place)?;
        if self.rewrites > 0 { write!(f, "-{}", self.rewrites) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::BlockNumber;

    #[test]
    fn a_block_has_one_name_and_one_number() {
        let third = BlockNumber::new(3);
        let again = third.rewritten().rewritten();
        assert_eq!((third.stem(), again.stem()), ("0000000003".into(), "0000000003-2".into()));
        assert_eq!((third.to_string(), again.to_string()), ("3".into(), "3-2".into()));
        for block in [third, again] {
            assert_eq!(BlockNumber::new(block.get()), block);
            assert_eq!(BlockNumber::of_stem(&block.stem()), Some(block));
        }
        assert!(third < again && again < third.next(), "ordered by place");
        assert_eq!(again.next(), BlockNumber::new(4));
        for none in ["", "-1", "3", "00000000003", "0000000003-0", "0000000003-01", "0000000003-+1", "2147483648"] {
            assert_eq!(BlockNumber::of_stem(none), None, "{none}");
        }
    }
}
