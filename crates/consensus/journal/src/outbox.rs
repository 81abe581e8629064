//! A queue of the effects, including outgoing messages, that the consensus state machine returns
//! from its next polls.

use alloc::collections::VecDeque;

use consensus::{Body, Effect, Message};
use units::{NodeId, Term};

/// Effects in the order in which they must be carried out.
#[derive(Debug)]
pub(crate) struct JournalOutbox {
    id: NodeId,
    effects: VecDeque<Effect>,
}

impl JournalOutbox {
    /// Creates an empty outbox for the member `id`.
    pub(crate) fn new(id: NodeId) -> Self {
        Self { id, effects: VecDeque::new() }
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub(crate) fn send(&mut self, to: NodeId, term: Option<Term>, body: Body) {
        self.push(Effect::Send(Message { from: self.id, to, term, body }));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.effects.is_empty()
    }

    pub(crate) fn pop(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }
}
