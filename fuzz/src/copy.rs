//! A batch of copied messages, as a peer or an importing client sends it.

use bytes::Bytes;
use headwater_protocol::copy::{Batch, Message};

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let message = |seq, headers: &'static str| Message {
        seq,
        time_ns: seq * 1000,
        subject: "orders.new".into(),
        headers: headers.into(),
        payload: "order".into(),
    };
    let messages = vec![message(2, ""), message(5, "NATS/1.0\r\nNats-Msg-Id: a\r\n\r\n")];
    vec![Batch::default().encode(), Batch { incarnation: 7, after: 1, through: 6, pending: 3, messages }.encode()]
}

pub(crate) fn run(data: &[u8]) {
    if let Ok(batch) = Batch::decode(Bytes::copy_from_slice(data)) {
        assert_eq!(batch.encode(), data);
    }
}
