//! CRC32C, the checksum of every stored format.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of `bytes`.
#[inline]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Continues the checksum `crc` over `bytes`.
#[inline]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_length_and_alignment_matches_the_library_of_earlier_releases() {
        let noise: Vec<u8> = (0..70_000).map(|n| crate::hash::mix64(n, 7) as u8).collect();
        for len in (0..3000).chain([16_384, 65_537]) {
            let bytes = &noise[len % 67..][..len];
            let (head, tail) = bytes.split_at(len / 3);
            assert_eq!([crc32c(bytes), crc32c_append(crc32c(head), tail)], [::crc32c::crc32c(bytes); 2], "{len} bytes");
        }
    }
}
