//! The queue of outgoing effects, and of messages that must wait for a log write.

use alloc::collections::VecDeque;

use consensus::{Body, Effect, Message, WriteTicket};
use units::{Index, NodeId, Term};

/// The effects that are ready, in order, and the messages that wait because they promise something
/// that is not durable yet, such as a vote or an acknowledgement. If they were sent earlier, a
/// crash could break the promise.
#[derive(Clone, Debug)]
pub(crate) struct EffectOutbox {
    from: NodeId,
    ready: VecDeque<Effect>,
    /// The deferred messages, each with the write that it waits for, in ticket order.
    deferred: VecDeque<(WriteTicket, Message)>,
}

impl EffectOutbox {
    /// Creates an empty outbox for the member with ID `from`.
    pub(crate) fn new(from: NodeId) -> Self {
        Self { from, ready: VecDeque::new(), deferred: VecDeque::new() }
    }

    /// Adds an effect.
    pub(crate) fn push(&mut self, effect: Effect) {
        self.ready.push_back(effect);
    }

    /// Removes the next effect.
    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.ready.pop_front()
    }

    /// Returns whether no effect is ready.
    pub(crate) fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Sends a message that does not depend on a log write.
    pub(crate) fn send(&mut self, to: NodeId, term: Option<Term>, body: Body) {
        self.push(Effect::Send(Message { from: self.from, to, term, body }));
    }

    /// Sends a message once `write` is durable, or immediately if it is `None`. Consecutive
    /// acknowledgements that wait for the same write are merged, because the highest index covers
    /// the others.
    pub(crate) fn send_after(
        &mut self,
        write: Option<WriteTicket>,
        to: NodeId,
        term: Term,
        body: Body,
    ) {
        let Some(write) = write else {
            return self.send(to, Some(term), body);
        };
        let message = Message { from: self.from, to, term: Some(term), body };
        if let Some((ticket, earlier)) = self.deferred.back_mut()
            && *ticket == write
            && (earlier.to, earlier.term) == (message.to, message.term)
            && let Body::AppendAccepted { matched } = &mut earlier.body
            && let Body::AppendAccepted { matched: new_matched } = message.body
        {
            *matched = new_matched.max(*matched);
            return;
        }
        assert!(
            self.deferred.back().is_none_or(|(newest, _)| *newest <= write),
            "deferred messages must be in write order, but {write:?} follows a later write"
        );
        self.deferred.push_back((write, message));
    }

    /// Sends the messages that waited for writes up to `durable`.
    pub(crate) fn release(&mut self, durable: WriteTicket) {
        while self.deferred.front().is_some_and(|(write, _)| *write <= durable) {
            let (_, message) = self.deferred.pop_front().expect("the queue is not empty");
            self.push(Effect::Send(message));
        }
    }

    /// Drops the deferred acknowledgements of entries after `last`, because those entries were
    /// replaced. The acknowledgements were meant for the leader of an older term.
    pub(crate) fn drop_acks_after(&mut self, last: Index) {
        self.deferred.retain(|(_, message)| match message.body {
            Body::AppendAccepted { matched } => matched <= last,
            _ => true,
        });
    }

    /// Drops the deferred vote requests of the previous campaign, when a new one starts.
    pub(crate) fn drop_vote_requests(&mut self) {
        self.deferred.retain(|(_, message)| !matches!(message.body, Body::Vote { .. }));
    }
}
