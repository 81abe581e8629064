//! A linearizability checker: searches for an order of all client calls that explains their
//! responses.
//!
//! This check is independent of the others. It uses no revisions, no log and no reference model. It
//! knows only when each call started, when it returned, its response, and the sequential
//! specification of a keyspace ([`spec`]). A call with an unknown outcome may take effect at any
//! later time, or never. A lease may expire at any time. All keys form a single object, because
//! transactions and ranges span several keys.
//!
//! The algorithm is Wing and Gong's, with Lowe's improvements. A call is linearized only when the
//! return of some call requires it ("just in time"), and no configuration is visited twice. Four
//! rules prune the search:
//!
//! - If two prefixes of an order lead to the same state, and one has used a superset of the other's
//!   unknown-outcome calls, only the one with fewer is continued.
//! - Adjacent calls that have no key or lease in common are tried in one order only.
//! - Everything that a read returns must be in the state, or a remaining call must be able to write
//!   it.
//! - The first pass uses unknown-outcome calls only where they help to explain a response. If it
//!   finds no order, a second pass uses them anywhere.

mod calls;
mod spec;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use calls::{CallRecorder, ClientCall};
pub(crate) use spec::{CallOutcome, Operation};

use spec::KeyspaceState;

/// How many steps the search may take before it gives up. They take some tens of milliseconds.
/// Nearly all histories need one step for each call.
const WORK_MAX: usize = 40_000;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Linearizability {
    /// An order explains all responses.
    Linearizable,
    /// No order explains all responses. Every attempt fails at or before the call with this index.
    NotLinearizable { call: usize },
    /// The search has given up. It has neither found an order nor excluded that there is one.
    TooHard,
}

/// Searches for a linearization of the calls.
pub(crate) fn search(calls: &[ClientCall]) -> Linearizability {
    let history = CallHistory::new(calls);
    // The first pass is fast, but skips some orders. So its result is final only if it finds one.
    match history.search(UnknownCalls::WhereNeeded) {
        Linearizability::Linearizable => Linearizability::Linearizable,
        Linearizability::NotLinearizable { .. } | Linearizability::TooHard => {
            history.search(UnknownCalls::Anywhere)
        }
    }
}

/// Where the search may insert calls with an unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnknownCalls {
    Anywhere,
    WhereNeeded,
}

/// One step of a linearization. Calls are identified by their index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrderStep {
    /// A call that has returned.
    Known(usize),
    /// A call of unknown outcome.
    Unknown(usize),
    /// The lease with this ID expires.
    Expiry(i64),
}

/// The calls, and everything about them that can be computed before the search.
struct CallHistory<'a> {
    calls: &'a [ClientCall],
    /// The calls that have returned, in the order of their return.
    returned: Vec<usize>,
    /// For each returned call, the calls that started before it returned, and returned later. They
    /// may be ordered before it.
    concurrent: Vec<Vec<usize>>,
    /// The calls that have not returned, in the order in which they were made.
    unknown: Vec<usize>,
    /// The keys and leases that each call uses.
    footprints: Vec<spec::Footprint>,
}

/// A prefix of a linearization, and the state to which it leads.
#[derive(Clone)]
struct OrderPrefix {
    /// The prefix contains at least this many calls from the start of `CallHistory::returned`.
    returned_count: usize,
    /// Calls in the prefix that returned later than the call that is due next.
    ahead: BTreeSet<usize>,
    /// The unknown-outcome calls in the prefix.
    unknown_used: BTreeSet<usize>,
    last: Option<OrderStep>,
    state: KeyspaceState,
}

/// An item on the search's stack.
enum Attempt {
    /// Extend the prefix with the call that is due next.
    Next(OrderPrefix),
    /// Extend the prefix with each other possible step.
    Alternatives(OrderPrefix),
}

/// The prefixes that were visited. The key is everything that affects how a prefix can continue.
/// The value lists the unknown-outcome calls that each such prefix has used.
type Visited =
    BTreeMap<(usize, BTreeSet<usize>, Option<OrderStep>, KeyspaceState), Vec<BTreeSet<usize>>>;

impl<'a> CallHistory<'a> {
    fn new(calls: &'a [ClientCall]) -> Self {
        let (mut returned, unknown): (Vec<usize>, Vec<usize>) =
            (0..calls.len()).partition(|nth| calls[*nth].returned.is_some());
        returned.sort_by_key(|nth| calls[*nth].returned);
        let concurrent = |(at, one): (usize, &usize)| {
            let is_concurrent = |other: &&usize| Some(calls[**other].called) < calls[*one].returned;
            returned[at + 1..].iter().filter(is_concurrent).copied().collect()
        };
        let concurrent = returned.iter().enumerate().map(concurrent).collect();
        let footprints = spec::footprints(calls.iter().map(|call| &call.operation));
        Self { calls, returned, concurrent, unknown, footprints }
    }

    fn search(&self, guesses: UnknownCalls) -> Linearizability {
        let mut work = 0;
        let mut furthest = 0;
        let mut visited = Visited::new();
        let mut attempts = vec![Attempt::Next(OrderPrefix {
            returned_count: 0,
            ahead: BTreeSet::new(),
            unknown_used: BTreeSet::new(),
            last: None,
            state: KeyspaceState::default(),
        })];
        while let Some(attempt) = attempts.pop() {
            match attempt {
                Attempt::Next(mut prefix) => {
                    while self
                        .returned
                        .get(prefix.returned_count)
                        .is_some_and(|one| prefix.ahead.remove(one))
                    {
                        prefix.returned_count += 1;
                    }
                    let Some(next) = self.returned.get(prefix.returned_count).copied() else {
                        return Linearizability::Linearizable;
                    };
                    if was_visited(&mut visited, &prefix) {
                        continue;
                    }
                    work += 1;
                    furthest = furthest.max(prefix.returned_count);
                    let after = self.extend_with(&prefix, OrderStep::Known(next));
                    // The stack's last item is tried first, so alternatives are computed only if
                    // the next call leads to a dead end.
                    attempts.push(Attempt::Alternatives(prefix));
                    attempts.extend(after.into_iter().map(Attempt::Next));
                }
                Attempt::Alternatives(prefix) => {
                    let others = self.alternatives(&prefix, guesses);
                    work += others.len();
                    attempts.extend(others.into_iter().map(Attempt::Next));
                }
            }
            if work > WORK_MAX {
                return Linearizability::TooHard;
            }
        }
        Linearizability::NotLinearizable { call: self.returned[furthest] }
    }

    /// Returns every extension of the prefix by a step other than the call that is due next. The
    /// extension with the fewest mismatches is last, because the search continues with the last
    /// one.
    fn alternatives(&self, prefix: &OrderPrefix, guesses: UnknownCalls) -> Vec<OrderPrefix> {
        let next = self.returned[prefix.returned_count];
        let before = self.mismatches(next, &prefix.state);
        let known =
            self.concurrent[prefix.returned_count].iter().filter(|one| !prefix.ahead.contains(one));
        let was_called = |one: &&usize| Some(self.calls[**one].called) < self.calls[next].returned;
        let unknown = self.unknown.iter().take_while(was_called);
        let unknown = unknown.filter(|one| !prefix.unknown_used.contains(one));
        let left = || known.clone().chain(unknown.clone()).map(|one| &self.calls[*one].operation);
        // The remaining calls cannot produce the next response, so no further step needs to be
        // tried.
        if before > 0 && !spec::can_explain(&prefix.state, &self.calls[next], left) {
            return Vec::new();
        }
        let known = known.map(|one| OrderStep::Known(*one));
        let unknown = unknown.map(|one| OrderStep::Unknown(*one));
        let ends = prefix.state.leases().map(OrderStep::Expiry);
        let mut others = Vec::new();
        for step in known.chain(unknown).chain(ends) {
            for after in self.extend_with(prefix, step) {
                let unexplained = self.mismatches(next, &after.state);
                let explains = matches!(step, OrderStep::Known(_)) || unexplained < before;
                if explains || guesses == UnknownCalls::Anywhere {
                    others.push((Reverse(unexplained), after));
                }
            }
        }
        // Among equally good extensions, the call that returned first goes last, so that it is
        // tried first.
        others.reverse();
        others.sort_by_key(|(unexplained, _)| *unexplained);
        others.into_iter().map(|(_, after)| after).collect()
    }

    /// Extends the prefix by a step. Returns one prefix for each possible state, and none if the
    /// step is impossible.
    fn extend_with(&self, prefix: &OrderPrefix, step: OrderStep) -> Vec<OrderPrefix> {
        // Steps that commute are tried in one order only, with returned calls first.
        if prefix.last.is_some_and(|last| step < last && !self.conflicts(last, step)) {
            return Vec::new();
        }
        let states = match step {
            OrderStep::Known(one) => {
                prefix.state.successors(&self.calls[one].operation, &self.calls[one].outcome)
            }
            OrderStep::Unknown(one) => {
                prefix.state.successors(&self.calls[one].operation, &CallOutcome::Unknown)
            }
            OrderStep::Expiry(lease) => {
                prefix.state.successors(&Operation::Revoke(lease), &CallOutcome::Unknown)
            }
        };
        // A step that changes nothing is needed only if a client saw its response.
        let matters =
            |state: &KeyspaceState| matches!(step, OrderStep::Known(_)) || *state != prefix.state;
        let states = states.unwrap_or_default().into_iter().filter(matters);
        let extend = |state| {
            let mut after = OrderPrefix { state, last: Some(step), ..prefix.clone() };
            match step {
                OrderStep::Known(one) if self.returned[prefix.returned_count] == one => {
                    after.returned_count += 1
                }
                OrderStep::Known(one) => drop(after.ahead.insert(one)),
                OrderStep::Unknown(one) => drop(after.unknown_used.insert(one)),
                OrderStep::Expiry(_) => {}
            }
            after
        };
        states.map(extend).collect()
    }

    /// Whether the order of the two steps matters.
    fn conflicts(&self, one: OrderStep, other: OrderStep) -> bool {
        match (self.footprint(one), self.footprint(other)) {
            (Some(one), Some(other)) => one.conflicts_with(other),
            _ => true,
        }
    }

    /// The keys and leases that a step uses, or `None` if it may use all of them.
    fn footprint(&self, step: OrderStep) -> Option<&spec::Footprint> {
        match step {
            OrderStep::Known(one) | OrderStep::Unknown(one) => Some(&self.footprints[one]),
            OrderStep::Expiry(_) => None,
        }
    }

    /// Counts the differences between the call's response and the response that `state` would give.
    fn mismatches(&self, call: usize, state: &KeyspaceState) -> usize {
        let ClientCall { operation, outcome, .. } = &self.calls[call];
        state.successors(operation, outcome).err().unwrap_or_default()
    }
}

/// Returns whether this prefix was visited before, or an equivalent one that used a subset of its
/// unknown-outcome calls. Otherwise, marks it as visited.
fn was_visited(visited: &mut Visited, prefix: &OrderPrefix) -> bool {
    let OrderPrefix { returned_count, ahead, unknown_used, last, state } = prefix;
    // The last step restricts the next one only if it is a call of unknown outcome.
    let last = last.filter(|last| !matches!(last, OrderStep::Known(_)));
    let equivalent =
        visited.entry((*returned_count, ahead.clone(), last, state.clone())).or_default();
    if equivalent.iter().any(|used| used.is_subset(unknown_used)) {
        return true;
    }
    equivalent.push(unknown_used.clone());
    false
}

#[cfg(test)]
mod tests;
