//! Both ends of a mirror or source: the stream that stores the copies, and the origin that they are read from.

use headwater_core::consumer::{ConsumerId, ConsumerOp, DeliveredRun, SeqRun, encode_ops};
use headwater_core::ids::{ConsumerSeq, StreamSeq};
use headwater_core::stream::{Command, CopyError, Cursor, Origin, OriginId, Scanned};
use headwater_protocol::copy::Batch;

use crate::{CommandError, Receipt, Replica};

impl Replica {
    /// Admits a batch from one of this stream's origins, waiting for backpressure.
    pub async fn copy(&self, origin: &Origin, batch: &Batch) -> Result<Receipt, CopyError> {
        loop {
            self.until_not_full().await;
            let (copied, read) = self.0.admit(|machine, facts, fx| {
                (machine.copy(origin, batch, self.0.now(), facts, fx), machine.store().take_pending_read())
            });
            match (copied?, read) {
                (Some(receipt), _) => return Ok(receipt),
                (None, Some(read)) => read.await,
                (None, None) => tokio::task::yield_now().await,
            }
        }
    }

    /// Waits for the copies that an earlier reader of the origin left in flight, and forgets how far that reader had
    /// searched.
    ///
    /// The next reader may select other messages. The sequencer would otherwise drop those as duplicates, and the
    /// origin would then remove them.
    #[doc(hidden)]
    pub async fn restart_copy(&self, origin: OriginId) {
        let newest = self.0.read(|machine| {
            let admission = &machine.leader()?.admission;
            Some((admission.term(), admission.newest_in_flight()?))
        });
        self.0.until(|machine| machine.leader().is_none() || Some(machine.state().last_effective()) >= newest).await;
        self.0.turn(|machine, _| machine.forget_cursor(origin));
    }

    /// The applied cursor (how far this stream has copied from `origin`), once it is as durable as the stream promises.
    /// `None` if the replica stops first.
    pub async fn stored_cursor(&self, origin: OriginId) -> Option<Cursor> {
        let cursor = self.read_in_slices(|view, _| Some(view.state.cursor(origin))).await?;
        self.settled().await.then_some(cursor)
    }

    /// Waits until the stream's last sequence is above `seq`, or this replica stops leading.
    pub async fn until_beyond(&self, seq: StreamSeq) {
        self.0.until(|machine| machine.leader().is_none() || machine.state().last_seq() > seq).await;
    }

    /// Logs messages as delivered and acknowledged, for a consumer whose mirror or source has stored them.
    pub async fn settle_copied(&self, id: ConsumerId, copied: Scanned) -> Result<(), CommandError> {
        let consumer =
            self.read(|view| view.state.consumers().get(id).map(|c| (c.config().name.clone(), c.delivered())));
        let Some((name, delivered)) = consumer else { return Ok(()) };
        let (mut runs, mut cseq) = (Vec::new(), delivered.consumer.get() + 1);
        for SeqRun { seq, len } in SeqRun::collect(copied.seqs) {
            runs.push(DeliveredRun { seq, cseq: ConsumerSeq::new(cseq), len });
            cseq += len;
        }
        let (through, mut body) = (copied.through, Vec::new());
        let ops = [
            ConsumerOp::Delivered { id, ts: self.0.now(), runs },
            ConsumerOp::AckAll { id, through },
            ConsumerOp::Skip { id, through },
        ];
        encode_ops(&ops, &mut body);
        self.command(Command::Consumers(body.into())).await?;
        self.with_pump(&name, |pump, consumer, _| pump.position_reset(consumer));
        Ok(())
    }
}
