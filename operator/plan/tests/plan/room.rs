//! The status reports full volumes exactly when the nodes reject messages for lack of free space.

use headwater_core::space::takes_messages;

use crate::world::{World, desired_state};

#[test]
fn status_and_nodes_agree_on_when_volumes_are_full() {
    for voters in [1, 3, 5] {
        let mut world = World::with(&desired_state(&format!("replicas: {voters}")), voters);
        for full in 0..1_u32 << voters {
            for (at, node) in world.nodes.values_mut().enumerate() {
                node.full = full >> at & 1 == 1;
            }
            let leader = &world.nodes[world.leader.as_ref().unwrap()];
            let takes = takes_messages(voters, full.count_ones() as usize, leader.full);
            assert_eq!(world.observe().no_room().is_none(), takes, "{full:b} of {voters}");
        }
    }
}
