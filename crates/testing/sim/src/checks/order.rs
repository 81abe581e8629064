//! Searches for an order of all calls that explains what clients saw, as linearizability requires.
//!
//! This check is independent of the others. It uses no revisions, no log and no model. It knows
//! when a call was made, when it returned and with which answer, and how a keyspace behaves
//! ([`object`]). A call of unknown outcome may take effect at any later time, or never. A lease may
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
mod object;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) use calls::{Call, Calls};
pub(crate) use object::{Operation, Seen};

use object::State;

/// How many steps the search may take before it gives up. They take some tens of milliseconds.
/// Nearly all histories need one step for each call.
const WORK_MAX: usize = 40_000;

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Linearizability {
    /// An order explains all answers.
    Explained,
    /// No order explains all answers. Every attempt fails at this call or before it.
    Never { call: usize },
    /// The search has given up. It has neither found an order nor excluded that there is one.
    TooHard,
}

/// Searches for an order.
pub(crate) fn search(calls: &[Call]) -> Linearizability {
    let history = History::of(calls);
    // This search is fast, but leaves out some orders. Only if it finds one is its result final.
    match history.search(Guesses::WhereTheyExplain) {
        Linearizability::Explained => Linearizability::Explained,
        Linearizability::Never { .. } | Linearizability::TooHard => {
            history.search(Guesses::Anywhere)
        }
    }
}

/// Where the search may use calls of unknown outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Guesses {
    Anywhere,
    WhereTheyExplain,
}

/// A step in an order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum MemberOutput {
    /// A call that has returned.
    Known(usize),
    /// A call of unknown outcome.
    Unknown(usize),
    /// A lease ends.
    Ends(i64),
}

/// The calls, and everything about them that can be computed before the search.
struct History<'a> {
    calls: &'a [Call],
    /// The calls that have returned, in the order of their return.
    returned: Vec<usize>,
    /// For each of these, the calls that may come before it although they returned later. They were
    /// made before it returned.
    beside: Vec<Vec<usize>>,
    /// The calls that have not returned, in the order in which they were made.
    unknown: Vec<usize>,
    /// The keys and leases that each call uses.
    touches: Vec<object::Touches>,
}

/// The beginning of an order, and the state to which it leads.
#[derive(Clone)]
struct Beginning {
    /// How many of the returned calls are in it, counted in the order of their return.
    at: usize,
    /// Calls that are in it although they returned later than the next one.
    ahead: BTreeSet<usize>,
    /// The calls of unknown outcome that are in it.
    happened: BTreeSet<usize>,
    last: Option<MemberOutput>,
    state: State,
}

/// Something that the search has to try.
enum Attempt {
    /// The call that must come next follows this beginning.
    Next(Beginning),
    /// Another step comes before that call.
    Else(Beginning),
}

/// The beginnings that were tried. The key is everything that affects how they can continue. The
/// values are the calls of unknown outcome that each of them has used.
type Tried = BTreeMap<(usize, BTreeSet<usize>, Option<MemberOutput>, State), Vec<BTreeSet<usize>>>;

impl<'a> History<'a> {
    fn of(calls: &'a [Call]) -> Self {
        let (mut returned, unknown): (Vec<usize>, Vec<usize>) =
            (0..calls.len()).partition(|nth| calls[*nth].returned.is_some());
        returned.sort_by_key(|nth| calls[*nth].returned);
        let beside = |(at, one): (usize, &usize)| {
            let is_beside = |other: &&usize| Some(calls[**other].called) < calls[*one].returned;
            returned[at + 1..].iter().filter(is_beside).copied().collect()
        };
        let beside = returned.iter().enumerate().map(beside).collect();
        let touches = object::touches(calls.iter().map(|call| &call.asked));
        Self { calls, returned, beside, unknown, touches }
    }

    fn search(&self, guesses: Guesses) -> Linearizability {
        let (mut work, mut furthest, mut tried) = (0, 0, Tried::new());
        let mut attempts = vec![Attempt::Next(Beginning {
            at: 0,
            ahead: BTreeSet::new(),
            happened: BTreeSet::new(),
            last: None,
            state: State::default(),
        })];
        while let Some(attempt) = attempts.pop() {
            match attempt {
                Attempt::Next(mut begun) => {
                    while self.returned.get(begun.at).is_some_and(|one| begun.ahead.remove(one)) {
                        begun.at += 1;
                    }
                    let Some(next) = self.returned.get(begun.at).copied() else {
                        return Linearizability::Explained;
                    };
                    if was_tried(&mut tried, &begun) {
                        continue;
                    }
                    work += 1;
                    furthest = furthest.max(begun.at);
                    let after = self.after(&begun, MemberOutput::Known(next));
                    // The last attempt is tried first. Other steps are computed only if the next
                    // call leads nowhere.
                    attempts.push(Attempt::Else(begun));
                    attempts.extend(after.into_iter().map(Attempt::Next));
                }
                Attempt::Else(begun) => {
                    let others = self.others(&begun, guesses);
                    work += others.len();
                    attempts.extend(others.into_iter().map(Attempt::Next));
                }
            }
            if work > WORK_MAX {
                return Linearizability::TooHard;
            }
        }
        Linearizability::Never { call: self.returned[furthest] }
    }

    /// All beginnings with another step before the call that must come next. The one that explains
    /// most is last, because the search continues with the last one.
    fn others(&self, begun: &Beginning, guesses: Guesses) -> Vec<Beginning> {
        let next = self.returned[begun.at];
        let before = self.unexplained(next, &begun.state);
        let known = self.beside[begun.at].iter().filter(|one| !begun.ahead.contains(one));
        let is_open = |one: &&usize| Some(self.calls[**one].called) < self.calls[next].returned;
        let unknown = self.unknown.iter().take_while(is_open);
        let unknown = unknown.filter(|one| !begun.happened.contains(one));
        let left = || known.clone().chain(unknown.clone()).map(|one| &self.calls[*one].asked);
        // The remaining calls cannot lead to the next answer, so no further step needs to be tried.
        if before > 0 && !object::may_show(&begun.state, &self.calls[next], left) {
            return Vec::new();
        }
        let known = known.map(|one| MemberOutput::Known(*one));
        let unknown = unknown.map(|one| MemberOutput::Unknown(*one));
        let ends = begun.state.leases().map(MemberOutput::Ends);
        let mut others = Vec::new();
        for step in known.chain(unknown).chain(ends) {
            for after in self.after(begun, step) {
                let unexplained = self.unexplained(next, &after.state);
                let explains = matches!(step, MemberOutput::Known(_)) || unexplained < before;
                if explains || guesses == Guesses::Anywhere {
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
    fn after(&self, begun: &Beginning, step: MemberOutput) -> Vec<Beginning> {
        // Steps that do not affect each other are tried in one order only, calls that have returned
        // first.
        if begun.last.is_some_and(|last| step < last && !self.meet(last, step)) {
            return Vec::new();
        }
        let states = match step {
            MemberOutput::Known(one) => {
                begun.state.after(&self.calls[one].asked, &self.calls[one].seen)
            }
            MemberOutput::Unknown(one) => begun.state.after(&self.calls[one].asked, &Seen::Nothing),
            MemberOutput::Ends(lease) => {
                begun.state.after(&Operation::Revoke(lease), &Seen::Nothing)
            }
        };
        // A step that changes nothing is needed only if a client saw its answer.
        let matters =
            |state: &State| matches!(step, MemberOutput::Known(_)) || *state != begun.state;
        let states = states.unwrap_or_default().into_iter().filter(matters);
        let begin = |state| {
            let mut after = Beginning { state, last: Some(step), ..begun.clone() };
            match step {
                MemberOutput::Known(one) if self.returned[begun.at] == one => after.at += 1,
                MemberOutput::Known(one) => drop(after.ahead.insert(one)),
                MemberOutput::Unknown(one) => drop(after.happened.insert(one)),
                MemberOutput::Ends(_) => {}
            }
            after
        };
        states.map(begin).collect()
    }

    /// Whether the order of the two steps matters.
    fn meet(&self, one: MemberOutput, other: MemberOutput) -> bool {
        match (self.touched(one), self.touched(other)) {
            (Some(one), Some(other)) => one.meets(other),
            _ => true,
        }
    }

    /// The keys and leases that a step uses, or `None` if it may use all of them.
    fn touched(&self, step: MemberOutput) -> Option<&object::Touches> {
        match step {
            MemberOutput::Known(one) | MemberOutput::Unknown(one) => Some(&self.touches[one]),
            MemberOutput::Ends(_) => None,
        }
    }

    /// How many details of the call's answer differ from the state.
    fn unexplained(&self, call: usize, state: &State) -> usize {
        let Call { asked, seen, .. } = &self.calls[call];
        state.after(asked, seen).err().unwrap_or_default()
    }
}

/// Whether this beginning was tried, or one that has used fewer calls of unknown outcome.
fn was_tried(tried: &mut Tried, begun: &Beginning) -> bool {
    let Beginning { at, ahead, happened, last, state } = begun;
    // The last step restricts the next one only if it is a call of unknown outcome.
    let last = last.filter(|last| !matches!(last, MemberOutput::Known(_)));
    let alike = tried.entry((*at, ahead.clone(), last, state.clone())).or_default();
    if alike.iter().any(|used| used.is_subset(happened)) {
        return true;
    }
    alike.push(happened.clone());
    false
}

#[cfg(test)]
mod tests;
