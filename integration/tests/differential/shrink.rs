//! Shrinks a script that shows a difference to a minimal one that still shows it.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use prost_reflect::{DynamicMessage, Value};

use crate::compare::{Difference, Reference};
use crate::script::{Script, Step};

/// The time limit for shrinking a script. Each attempt starts two servers.
const TIME_MAX: Duration = Duration::from_secs(240);

/// Holds the shortest script so far that shows a difference.
pub(crate) struct Shrinker {
    reference: Reference,
    script: Script,
    difference: Box<Difference>,
    deadline: Instant,
}

impl Shrinker {
    /// Shrinks a script that has shown this difference. Returns the shorter script and its
    /// difference.
    pub(crate) fn run(
        reference: Reference,
        script: &Script,
        difference: Box<Difference>,
    ) -> (Script, Box<Difference>) {
        let deadline = Instant::now() + TIME_MAX;
        let mut shrink = Self { reference, script: script.clone(), difference, deadline };
        shrink.cut_after_difference();
        shrink.drop_kinds();
        shrink.drop_steps();
        shrink.simplify_requests();
        shrink.drop_steps();
        (shrink.script, shrink.difference)
    }

    /// Removes the steps after the one whose results differ.
    fn cut_after_difference(&mut self) {
        let mut shorter = self.script.clone();
        shorter.steps.truncate(self.difference.at + 1);
        self.try_replace(shorter);
    }

    /// Removes whole kinds of steps, because most differences need only a few kinds.
    fn drop_kinds(&mut self) {
        let mut kinds: Vec<_> = self.script.steps.iter().map(kind).collect();
        kinds.sort();
        kinds.dedup();
        for dropped in kinds {
            let mut shorter = self.script.clone();
            let last = shorter.steps.pop();
            shorter.steps.retain(|step| kind(step) != dropped);
            shorter.steps.extend(last);
            self.try_replace(shorter);
        }
    }

    /// Removes runs of consecutive steps: first half of the script at a time, and finally single
    /// steps.
    fn drop_steps(&mut self) {
        let mut run = self.script.steps.len().div_ceil(2);
        loop {
            let mut from = self.script.steps.len();
            while from > 0 {
                from = from.saturating_sub(run);
                let mut shorter = self.script.clone();
                let to = (from + run).min(shorter.steps.len());
                shorter.steps.drain(from..to);
                self.try_replace(shorter);
            }
            if run == 1 {
                return;
            }
            run = run.div_ceil(2);
        }
    }

    /// Removes fields and list elements from the requests.
    fn simplify_requests(&mut self) {
        for at in 0..self.script.steps.len() {
            let mut candidate = 0;
            while let Some(simplified) =
                self.script.steps.get(at).and_then(|step| without_field(step, candidate))
            {
                let mut simpler = self.script.clone();
                simpler.steps[at] = simplified;
                let len = self.script.steps.len();
                if !self.try_replace(simpler) {
                    candidate += 1;
                } else if self.script.steps.len() != len {
                    break;
                }
            }
        }
    }

    /// Replaces the current script with `script` if it also shows a difference. The difference must
    /// be in the same kind of step, because otherwise it probably has another cause.
    fn try_replace(&mut self, mut script: Script) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        match self.reference.compare(&script) {
            Ok(()) => false,
            Err(other)
                if other.step.as_ref().map(kind) != self.difference.step.as_ref().map(kind) =>
            {
                false
            }
            Err(difference) => {
                script.steps.truncate(difference.at + 1);
                self.script = script;
                self.difference = difference;
                true
            }
        }
    }
}

/// Writes a script to a file, with the difference as a comment.
pub(crate) fn save(name: &str, script: &Script, difference: &Difference) -> PathBuf {
    let dir = std::env::temp_dir().join("etcdd-differential");
    fs::create_dir_all(&dir).expect("a temporary folder");
    let path = dir.join(name);
    let comment: String =
        difference.to_string().lines().map(|line| format!("# {line}\n")).collect();
    fs::write(&path, format!("{comment}{script}")).expect("a script can be written");
    path
}

/// Returns the kind of a step, such as `KV.Put`.
fn kind(step: &Step) -> String {
    let text = step.to_string();
    text.split([' ', '@']).next().unwrap_or_default().to_owned()
}

/// Returns the step without one field or list element of its request. `candidate` is the index of
/// that field or element. Returns `None` if the index is out of range.
fn without_field(step: &Step, candidate: usize) -> Option<Step> {
    let mut step = step.clone();
    match &mut step {
        Step::Call { request, .. } | Step::Start { request, .. } | Step::Watch { request, .. } => {
            let mut candidate = candidate;
            remove_field(request, &mut candidate).then_some(step)
        }
        _ => None,
    }
}

/// Removes the field or element with the index `candidate`, which is decremented for each one that
/// is passed over. Returns whether one was removed.
fn remove_field(message: &mut DynamicMessage, candidate: &mut usize) -> bool {
    let fields: Vec<_> = message.fields().map(|(field, _)| field).collect();
    for field in fields {
        if *candidate == 0 {
            message.clear_field(&field);
            return true;
        }
        *candidate -= 1;
        let done = match message.get_field_mut(&field) {
            Value::Message(inner) => remove_field(inner, candidate),
            Value::List(list) => remove_from_list(list, candidate),
            _ => false,
        };
        if done {
            return true;
        }
    }
    false
}

fn remove_from_list(list: &mut Vec<Value>, candidate: &mut usize) -> bool {
    for at in 0..list.len() {
        if *candidate == 0 {
            list.remove(at);
            return true;
        }
        *candidate -= 1;
        if let Value::Message(inner) = &mut list[at]
            && remove_field(inner, candidate)
        {
            return true;
        }
    }
    false
}
