//! Searches for an order of all calls that explains what clients saw, as linearizability requires.
//!
//! This check is independent of the others. It uses no revisions, no log and no model. It knows
//! when a call was made, when it returned and with which answer, and how a keyspace behaves
//! ([`spec`]). A call of unknown outcome may take effect at any later time, or never. A lease may
//! end at any time. All keys are one object, because transactions and ranges use many of them
//! together.
//!
//! The algorithm is that of Wing and Gong, with Lowe's improvements. A call is put in order only
//! when a call returns that must be in the order by then ("just in time"), and nothing is tried
//! twice. Four rules keep the search short:
//!
//! - If two beginnings lead to the same state, and one of them has used all calls of unknown
//!   outcome that the other one has used, the search continues only with the other one.
//! - Adjacent calls that have no key or lease in common are tried in one order only.
//! - Everything that a read shows must be in the state, or a remaining call must be able to write
//!   it.
//! - The first search uses calls of unknown outcome only where they explain an answer. If it finds
//!   no order, a second search uses them anywhere.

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
    /// An order explains all answers.
    Linearizable,
    /// No order explains all answers. Every attempt fails at this call or before it.
    NotLinearizable { call: usize },
    /// The search has given up. It has neither found an order nor excluded that there is one.
    TooHard,
}

/// Searches for an order.
pub(crate) fn search(calls: &[ClientCall]) -> Linearizability {
    let history = CallHistory::new(calls);
    // This search is fast, but leaves out some orders. Only if it finds one is its result final.
    match history.search(UnknownCalls::WhereNeeded) {
        Linearizability::Linearizable => Linearizability::Linearizable,
        Linearizability::NotLinearizable { .. } | Linearizability::TooHard => {
            history.search(UnknownCalls::Anywhere)
        }
    }
}

/// Where the search may use calls of unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnknownCalls {
    Anywhere,
    WhereNeeded,
}

/// A step in an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OrderStep {
    /// A call that has returned.
    Known(usize),
    /// A call of unknown outcome.
    Unknown(usize),
    /// A lease ends.
    Expiry(i64),
}

/// The calls, and everything about them that can be computed before the search.
struct CallHistory<'a> {
    calls: &'a [ClientCall],
    /// The calls that have returned, in the order of their return.
    returned: Vec<usize>,
    /// For each of these, the calls that may come before it although they returned later. They were
    /// made before it returned.
    concurrent: Vec<Vec<usize>>,
    /// The calls that have not returned, in the order in which they were made.
    unknown: Vec<usize>,
    /// The keys and leases that each call uses.
    footprints: Vec<spec::Footprint>,
}

/// The beginning of an order, and the state to which it leads.
#[derive(Clone)]
struct OrderPrefix {
    /// How many of the returned calls are in it, counted in the order of their return.
    returned_count: usize,
    /// Calls that are in it although they returned later than the next one.
    ahead: BTreeSet<usize>,
    /// The calls of unknown outcome that are in it.
    unknown_used: BTreeSet<usize>,
    last: Option<OrderStep>,
    state: KeyspaceState,
}

/// Something that the search has to try.
enum Attempt {
    /// The call that must come next follows this beginning.
    Next(OrderPrefix),
    /// Another step comes before that call.
    Alternatives(OrderPrefix),
}

/// The beginnings that were tried. The key is everything that affects how they can continue. The
/// values are the calls of unknown outcome that each of them has used.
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
        let (mut work, mut furthest, mut visited) = (0, 0, Visited::new());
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
                    // The last attempt is tried first. Other steps are computed only if the next
                    // call leads nowhere.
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

    /// All beginnings with another step before the call that must come next. The one that explains
    /// most is last, because the search continues with the last one.
    fn alternatives(&self, prefix: &OrderPrefix, guesses: UnknownCalls) -> Vec<OrderPrefix> {
        let next = self.returned[prefix.returned_count];
        let before = self.mismatches(next, &prefix.state);
        let known =
            self.concurrent[prefix.returned_count].iter().filter(|one| !prefix.ahead.contains(one));
        let was_called = |one: &&usize| Some(self.calls[**one].called) < self.calls[next].returned;
        let unknown = self.unknown.iter().take_while(was_called);
        let unknown = unknown.filter(|one| !prefix.unknown_used.contains(one));
        let left = || known.clone().chain(unknown.clone()).map(|one| &self.calls[*one].operation);
        // The remaining calls cannot lead to the next answer, so no further step needs to be tried.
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
        // If several explain equally much, the call that returned first is tried first, so it is
        // last.
        others.reverse();
        others.sort_by_key(|(unexplained, _)| *unexplained);
        others.into_iter().map(|(_, after)| after).collect()
    }

    /// The beginning with another step: one result for each possible state, and none if the step is
    /// impossible.
    fn extend_with(&self, prefix: &OrderPrefix, step: OrderStep) -> Vec<OrderPrefix> {
        // Steps that do not affect each other are tried in one order only, calls that have returned
        // first.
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
        // A step that changes nothing is needed only if a client saw its answer.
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

    /// How many details of the call's answer differ from the state.
    fn mismatches(&self, call: usize, state: &KeyspaceState) -> usize {
        let ClientCall { operation, outcome, .. } = &self.calls[call];
        state.successors(operation, outcome).err().unwrap_or_default()
    }
}

/// Whether this beginning was tried, or one that has used fewer calls of unknown outcome.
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
