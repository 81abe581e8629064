//! Queues outgoing effects, and defers each message until the log write that it depends on is
//! durable.

use std::collections::VecDeque;

use consensus::{Body, Effect, Message, WriteTicket};
use units::{NodeId, Term};

/// The effects that are ready to be polled, in order, and the messages that wait for a log write.
pub(crate) struct RaftrsOutbox {
    from: NodeId,
    ready: VecDeque<Effect>,
    /// The deferred messages, each with the write that it depends on.
    deferred: Vec<(WriteTicket, Message)>,
}

impl RaftrsOutbox {
    pub(crate) fn new(from: NodeId) -> Self {
        Self { from, ready: VecDeque::new(), deferred: Vec::new() }
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.ready.push_back(effect);
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.ready.pop_front()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Sends a message that does not depend on a write.
    pub(crate) fn send(&mut self, to: NodeId, term: Option<Term>, body: Body) {
        self.push(Effect::Send(Message { from: self.from, to, term, body }));
    }

    /// Sends a message once the write is durable, or at once if `write` is `None`.
    pub(crate) fn send_after(&mut self, write: Option<WriteTicket>, message: Message) {
        match write {
            Some(write) => self.deferred.push((write, message)),
            None => self.push(Effect::Send(message)),
        }
    }

    /// Sends the messages that waited for writes up to `durable`. Drops acknowledgements from
    /// before `term`, because a later leader may have replaced the acknowledged entries.
    pub(crate) fn release(&mut self, durable: WriteTicket, term: Term) {
        self.deferred.retain(|(_, message)| {
            !matches!(message.body, Body::AppendAccepted { .. }) || message.term >= Some(term)
        });
        // `deferred` is not sorted by write: an acknowledgement can wait for a later write than the
        // messages that were queued after it.
        let released = self.deferred.extract_if(.., |(write, _)| *write <= durable);
        self.ready.extend(released.map(|(_, message)| Effect::Send(message)));
    }
}
