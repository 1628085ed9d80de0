//! The end of an R1 stream's salvage.

use headwater_storage::blocks::CorruptBlock;
use headwater_storage::checkpoint::Checkpoint;

use super::*;

fn run_checkpoints(rig: &mut Rig) {
    for _ in 0..10 {
        rig.commit();
        rig.machine.persist_applied();
        rig.flush();
    }
}

#[test]
fn a_stream_is_searched_again_if_its_corrupt_block_could_not_be_replaced() {
    let is_searched = |has_spread: bool| {
        let (mut rig, dir) = (Rig::leader(StoreLog::Own), Path::new("/s"));
        rig.publish();
        run_checkpoints(&mut rig);
        let Checkpoint { stream, blocks, .. } = Checkpoint::load(&*rig.disk, dir).unwrap().unwrap();
        let found = CorruptBlock::examine(&*rig.disk, dir, stream, blocks[0]).unwrap();
        if has_spread {
            let frames = vec![0xff; blocks[0].valid_bytes as usize - 4096];
            rig.disk.open(&dir.join(blocks[0].block.file_name())).unwrap().write_at(4096, &frames).unwrap();
        }
        rig.machine.begin_salvage(&[found]);
        run_checkpoints(&mut rig);
        rig.machine.tick_upkeep(NOW, &mut rig.fx);
        assert!(!rig.machine.is_salvaging());
        rig.machine.health.wants_salvage(&rig.machine.state)
    };
    assert_eq!([false, true].map(is_searched), [false, true]);
}
