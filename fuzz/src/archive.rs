//! A stream's archive, as a client uploads it for a restore.

use headwater_core::archive::{self, ArchiveError, Decoder, Item, s2};
use headwater_core::crc::crc32c;
use headwater_core::frame::{Frame, FrameKind};
use headwater_core::ids::{StreamId, StreamSeq, Timestamp};
use headwater_core::stream::{Restoration, RestorePoint, StreamState};

use crate::input::{Input, put_part};
use crate::{frame, sample};

const MEMORY_MAX: u64 = 1 << 20;
const RESTORED: StreamId = StreamId::new(99);

/// The last sequence to restore, the image without its checksum, and the frames.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let frames = sample::frames().iter().map(|bytes| Frame::parse(bytes.clone()).expect("a sample"));
    let frames: Vec<Frame> = frames.filter(|frame| frame.header().kind == FrameKind::Messages).collect();
    let mut seeds = Vec::new();
    for (_, state) in sample::history() {
        let (image, mut seed) = (state.image(), Vec::new());
        put_part(&mut seed, &image[..image.len() - 4]);
        frames
            .iter()
            .flat_map(|frame| frame.parts(|seq| state.is_live(seq)))
            .for_each(|part| put_part(&mut seed, &part));
        seeds.extend([2, u8::MAX].map(|last| [&[last], &seed[..]].concat()));
    }
    assert!(seeds.iter().filter(|seed| restore(seed).is_ok()).count() > 4, "the seeds must get past the checks");
    seeds
}

pub(crate) fn run(data: &[u8]) {
    let unwrapped = |body: &[u8]| s2::Decoder::default().decode(&[s2::IDENTIFIER, body].concat());
    let _ = unwrapped(data);
    assert_eq!(unwrapped(&s2::encode(data)).expect("our own framing"), data);
    let _ = restore(data);
}

/// Whatever a restore accepts must open.
fn restore(data: &[u8]) -> Result<(), ArchiveError> {
    let (mut input, mut decoder) = (Input::new(data), Decoder::new(MEMORY_MAX));
    let (point, image) = (RestorePoint { seq: Some(StreamSeq::new(input.u8().into())), time: None }, input.part());
    decoder.push(&[&archive::header(image.len() + 4), image, &crc32c(image).to_le_bytes()].concat());
    let Some(Item::Image(image)) = decoder.pop()? else { panic!("the image comes first") };
    let (mut restoration, mut stored) = (Restoration::new(&image, point, MEMORY_MAX)?, Vec::new());
    while !input.is_empty() {
        decoder.push(&frame::sealed(input.part()));
        if let Some(Item::Frame(frame)) = decoder.pop()?
            && let Some(kept) = restoration.add(frame)?
        {
            kept.append_as(RESTORED, &mut stored);
        }
    }
    decoder.finish()?;
    let settings = restoration.settings().clone();
    let image = restoration.finish(RESTORED, settings, String::new(), Timestamp::ZERO)?.image();
    let mut opened = StreamState::from_image(&image).expect("the restored image decodes");
    archive::frames(stored.into()).for_each(|frame| opened.rebuild(&frame.expect("a restored frame decodes")));
    assert_eq!(opened.finish_rebuild(), Ok(None));
    Ok(())
}
