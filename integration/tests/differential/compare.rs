//! Runs a script on etcdd and on etcd, and finds the first step whose results differ.

use std::fmt;
use std::thread;

use integration::{Server, Tools};
use proto::etcdserverpb::LeaseRevokeRequest;

use crate::known::{self, KnownDifference};
use crate::route::Route;
use crate::script::{Script, Step};
use crate::session::Session;
use crate::step_result::StepResult;

/// The ID of a lease with the shortest TTL. It can expire before the script revokes it, so a "lease
/// not found" error for it is not a difference.
pub(crate) const SHORT_LEASE: i64 = 7_000_000;

/// The server with which etcdd is compared.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Reference {
    /// The newest release of etcd 3.7, with which etcdd is compatible.
    Etcd37,
    /// etcd 3.5.1. The table of known differences lists how it differs from 3.7.
    Etcd35,
}

/// A step for which two servers have different results.
#[derive(Debug)]
pub(crate) struct Difference {
    /// The index of the step. It equals the number of steps if the messages after the last step
    /// differ.
    pub(crate) at: usize,
    /// The step, or `None` after the last step.
    pub(crate) step: Option<Step>,
    /// The result from etcdd.
    pub(crate) ours: StepResult,
    /// The result from the reference.
    pub(crate) theirs: StepResult,
}

impl Reference {
    /// Returns the installed server of this release.
    pub(crate) fn server(self) -> Server {
        let tools = Tools::installed();
        match self {
            Self::Etcd37 => Server::at(tools.etcd_3_7()),
            Self::Etcd35 => Server::at(tools.etcd("3.5.1")),
        }
    }

    /// Returns the known differences between etcdd and this release.
    pub(crate) fn known_differences(self) -> &'static [KnownDifference] {
        match self {
            Self::Etcd37 => &known::ETCDD_AND_3_7,
            Self::Etcd35 => &known::ETCD_3_7_AND_3_5,
        }
    }

    /// Runs the script on both servers. Returns the first difference that is not a known one.
    pub(crate) fn compare(self, script: &Script) -> Result<(), Box<Difference>> {
        let (ours, theirs) = match self {
            Self::Etcd37 => thread::scope(|scope| {
                let ours = scope.spawn(|| Session::run(Server::under_test(), script));
                let theirs = Session::run(&self.server(), script);
                (ours.join().expect("etcdd answers the script"), theirs)
            }),
            Self::Etcd35 => {
                let ours = Session::run(Server::under_test(), script);
                let theirs = self.run_after(script, &ours);
                (ours, theirs)
            }
        };
        self.compare_results(script, &ours, &theirs)
    }

    /// Runs a script on the reference, given etcdd's results for the same script.
    ///
    /// Steps that the reference is known not to support are skipped. On a watch stream of 3.5.1,
    /// this waits until as many events have arrived as etcdd has sent. The progress notifications
    /// of 3.5.1 do not prove that all events have arrived, because they may overtake events.
    pub(crate) fn run_after(self, script: &Script, ours: &[StepResult]) -> Vec<StepResult> {
        let mut session = Session::start(&self.server(), &script.flags);
        let mut results = Vec::with_capacity(ours.len());
        for (step, ours) in script.steps.iter().zip(ours) {
            let skipped = self.known_differences().iter().any(|known| known.skips(step, ours));
            let awaited = (self == Self::Etcd35).then_some(ours);
            results.push(if skipped { ours.clone() } else { session.run_step(step, awaited) });
        }
        results.push(session.finish());
        results
    }

    /// Compares two servers' results for a script. Returns the first difference that is not a known
    /// one.
    pub(crate) fn compare_results(
        self,
        script: &Script,
        ours: &[StepResult],
        theirs: &[StepResult],
    ) -> Result<(), Box<Difference>> {
        self.compare_results_via(Route::from_env(), script, ours, theirs)
    }

    /// Like `compare_results`, for requests that reached etcdd via `route`.
    pub(crate) fn compare_results_via(
        self,
        route: Route,
        script: &Script,
        ours: &[StepResult],
        theirs: &[StepResult],
    ) -> Result<(), Box<Difference>> {
        assert_eq!(ours.len(), theirs.len(), "each step has an answer");
        // The extra result after the last step holds the remaining messages of all watch streams. A
        // stream that the proxy has closed lacks them, so that result is not compared then.
        let has_ended = ours.iter().any(known::is_closed_by_proxy);
        let compared = if has_ended { script.steps.len() } else { ours.len() };
        for (at, (ours, theirs)) in ours.iter().zip(theirs).enumerate().take(compared) {
            let step = script.steps.get(at);
            let revocation = step.filter(|step| step.calls("Lease.LeaseRevoke"));
            let revoked = revocation.map(|step| step.request::<LeaseRevokeRequest>().id);
            let is_gone = |result: &StepResult| result.to_string().contains("lease not found");
            if ours == theirs || revoked == Some(SHORT_LEASE) && is_gone(ours) != is_gone(theirs) {
                continue;
            }
            let mut left = ours.clone();
            let mut right = theirs.clone();
            if let Some(step) = step {
                // The differences between etcdd and 3.7 also apply to the other reference.
                let route_differences = route.known_differences(&script.steps[..at]);
                for known in
                    route_differences.chain(&known::ETCDD_AND_3_7).chain(self.known_differences())
                {
                    known.normalize(step, &mut left, &mut right);
                }
            }
            if left != right {
                let ours = ours.clone();
                let theirs = theirs.clone();
                return Err(Box::new(Difference { at, step: step.cloned(), ours, theirs }));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.step {
            Some(step) => writeln!(f, "step {}: {step}", self.at)?,
            None => writeln!(f, "after the last step")?,
        }
        write!(f, "  etcdd answers\n{}  the reference answers\n{}", self.ours, self.theirs)
    }
}
