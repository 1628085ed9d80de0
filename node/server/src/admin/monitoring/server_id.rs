//! The id by which NATS tools know a node. It follows from the node's id, so every node can compute a peer's.

use headwater_core::ids::NodeId;
use ring::digest;

const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// The `nats` CLI takes an argument for an id, and not for a name, if it has this many capitals and digits.
const ID_CHARS: usize = 56;

/// It has the prefix, length and alphabet of nats-server's ids, which are public keys. It is not a key.
pub(crate) fn of(node: NodeId) -> String {
    let hash = digest::digest(&digest::SHA512, &node.get().to_le_bytes());
    let digits = hash.as_ref().iter().map(|byte| char::from(BASE32[usize::from(byte % 32)]));
    std::iter::once('N').chain(digits).take(ID_CHARS).collect()
}

/// The id that released builds report.
pub(crate) fn former(node: NodeId) -> String {
    format!("HW{node:X}")
}

/// Whether a request for the server `id` is meant for `node`.
pub(super) fn addresses(id: &str, node: NodeId) -> bool {
    id == of(node) || id == former(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of different builds must agree on them.
    #[test]
    fn a_node_keeps_both_of_its_ids() {
        let (node, other) = (NodeId::new(0xabc), NodeId::new(0xabd));
        for id in ["NWMRUHZFN74R37C3YIYNYJRLAJJNB3ZMOQSYCCW2SEG26BFHN36OBB2T", "HWABC"] {
            assert!(addresses(id, node) && !addresses(id, other), "{id}");
        }
    }
}
