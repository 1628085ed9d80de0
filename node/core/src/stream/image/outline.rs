//! Measures an image without decoding it.

use super::{LONG_RUN, VERSION_WITH_TIMERS, unseal};
use crate::codec::{DecodeError, Reader};

/// The parts of an image that take more memory when they are decoded.
pub(in crate::stream) struct Outline<'a> {
    pub(in crate::stream) long_runs: usize,
    pub(in crate::stream) ids_and_schedules: usize,
    pub(in crate::stream) consumers: &'a [u8],
}

pub(in crate::stream) fn outline(image: &[u8]) -> Result<Outline<'_>, DecodeError> {
    let (mut read, version) = unseal(image)?;
    let skip = |read: &mut Reader<'_>, numbers: usize| (0..numbers).try_for_each(|_| read.varint().map(drop));
    read.bytes()?;
    if read.u8()? != 0 {
        read.bytes()?;
    }
    let mut long_runs = 0;
    for _ in 0..read.count()? {
        skip(&mut read, 1)?;
        long_runs += usize::from(read.varint()? >= LONG_RUN);
    }
    let ids = read.count()?;
    for _ in 0..ids {
        read.bytes()?;
        skip(&mut read, 2)?;
    }
    let consumers = read.bytes()?;
    let schedules = if version == VERSION_WITH_TIMERS { skip(&mut read, 1).and_then(|()| read.count())? } else { 0 };
    Ok(Outline { long_runs, ids_and_schedules: ids + schedules, consumers })
}
