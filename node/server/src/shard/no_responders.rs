//! The "no responders" status (503), for requests that reach no subscriber and no stream leader.

use headwater_broker::{Broker, ConnHandle, Inbound};
use headwater_core::ids::{Account, StreamId};

use super::routes::Routes;
use crate::meta::Meta;

/// Sends the status, unless the client has not asked for it. `from` is `None` for a client of another node.
pub(crate) fn send_no_responders(broker: &Broker, account: &Account, from: Option<&ConnHandle>, msg: &Inbound<'_>) {
    if let Some(reply) = msg.reply.filter(|_| from.is_none_or(ConnHandle::wants_no_responders)) {
        broker.router(account).publish_status(reply, &headwater_protocol::status::no_responders(msg.subject));
    }
}

/// Answers a publish that reached no leader, unless a subscriber may reply to it.
pub(crate) fn reject_publish(
    meta: &Meta,
    broker: &Broker,
    routes: &Routes,
    stream: StreamId,
    from: Option<&ConnHandle>,
    msg: &Inbound<'_>,
) {
    // For a deleted stream, only the publisher's own node knows the account.
    let Some(account) = from.map(|conn| conn.account().clone()).or_else(|| routes.account_of(stream)) else { return };
    if msg.reply.is_some() && !meta.is_no_ack(stream) && !broker.router(&account).has_interest(msg.subject) {
        send_no_responders(broker, &account, from, msg);
    }
}
