//! The owner of the state machine.

use alloc::vec::Vec;
use core::mem;

use machine::{StateMachine, Verdicts};
use node::{Event, Marker, SpoolTicket};
use units::{Entry, NodeId, Position, Term, Time};

use crate::environment::Environment;
use crate::order;
use crate::queue::Owner;

/// The orderer's thread applies at most this many bytes of commands itself. That takes a fraction
/// of a millisecond.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// Gives committed entries, snapshots and requests to the state machine.
pub struct Applier<M> {
    machine: M,
    /// The floor that was last reported to the node.
    floor: Option<Position>,
}

/// Work for a state machine whose [requests](StateMachine::Request) have the type `R`.
#[derive(Debug)]
pub enum Work<R> {
    /// Apply committed entries.
    Entries(Vec<Entry>),
    /// This member is not the leader.
    Follow,
    /// Replace the state with a received snapshot.
    Install {
        /// The snapshot.
        spool: SpoolTicket,
        /// Where it ends.
        marker: Marker,
    },
    /// This member leads the term, and has applied all entries of earlier terms.
    Lead {
        /// The term.
        term: Term,
    },
    /// See [`StateMachine::handle`].
    Request(R),
    /// Take a snapshot for a peer.
    TakeSnapshot {
        /// The peer.
        to: NodeId,
    },
}

impl<R> Work<R> {
    /// Whether all this work is short enough for the orderer's thread.
    pub(crate) fn is_short(all: &[Self]) -> bool {
        let bytes = all.iter().map(|work| match work {
            Self::Entries(entries) => Some(entries.iter().map(|one| one.data.len()).sum::<usize>()),
            Self::TakeSnapshot { .. } => Some(0),
            _ => None,
        });
        bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= INLINE_BYTES_MAX)
    }
}

impl<M: StateMachine> Applier<M> {
    /// The owner of a newly opened state machine.
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self { machine, floor: None }
    }

    /// The state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Does the work, and applies adjacent entries as one group. Returns reports for the node.
    pub(crate) fn run<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: impl IntoIterator<Item = Work<M::Request>>,
    ) -> Result<Vec<order::Work>, E::StopReason> {
        let mut reports = Vec::new();
        let mut group = Vec::new();
        for one in work {
            if let Work::Entries(mut entries) = one {
                group.append(&mut entries);
                continue;
            }
            reports.extend(self.apply(environment, &mem::take(&mut group))?);
            reports.extend(self.new_floor());
            reports.extend(self.take(environment, one)?);
        }
        reports.extend(self.apply(environment, &group)?);
        reports.extend(self.new_floor());
        self.machine.end_batch(environment.machine_context()).map_err(E::machine_failed)?;
        Ok(reports)
    }

    /// Handles timers and does one step of the background work.
    pub(crate) fn rest<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
    ) -> Result<(), E::StopReason> {
        self.machine.handle_timeout(environment.machine_context()).map_err(E::machine_failed)
    }

    /// The report of the machine's floor, if that has changed. It must directly follow the report
    /// of the applied entries, because any other report can make the node send entries.
    fn new_floor(&mut self) -> Option<order::Work> {
        let position = self.machine.floor().filter(|floor| self.floor != Some(*floor))?;
        self.floor = Some(position);
        Some(order::Work::Event(Event::Floor { position }))
    }

    fn take<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        work: Work<M::Request>,
    ) -> Result<Option<order::Work>, E::StopReason> {
        let context = environment.machine_context();
        let done = match work {
            Work::Entries(entries) => return self.apply(environment, &entries),
            Work::Follow => self.machine.set_leading(context, None),
            Work::Install { spool, marker } => {
                return self.install(environment, spool, marker).map(Some);
            }
            Work::Lead { term } => self.machine.set_leading(context, Some(term)),
            Work::Request(request) => self.machine.handle(context, request),
            Work::TakeSnapshot { to } => {
                let marker = self.machine.marker();
                let records = self.machine.snapshot_for(context, to);
                return Ok(Some(order::Work::SnapshotTaken { to, marker, records }));
            }
        };
        done.map(|()| None).map_err(E::machine_failed)
    }

    /// Applies entries in as many groups as the state machine chooses. There is one report for all,
    /// because consensus accepts none for a part of the entries that it has handed out together.
    fn apply<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        mut entries: &[Entry],
    ) -> Result<Option<order::Work>, E::StopReason> {
        let Some(index) = entries.last().map(|last| last.index) else { return Ok(None) };
        let (context, mut changes) = (environment.machine_context(), Verdicts::new());
        while let Some(first) = entries.first() {
            let group =
                self.machine.apply(context, entries, &mut changes).map_err(E::machine_failed)?;
            self.machine.publish(context, group).map_err(E::machine_failed)?;
            let applied = self.machine.applied();
            assert!(applied >= first.index, "the state machine has not applied {}", first.index);
            entries = &entries[entries.partition_point(|entry| entry.index <= applied)..];
        }
        assert_eq!(self.machine.applied(), index, "the state machine applies everything");
        Ok(Some(order::Work::Event(Event::Applied { index, changes })))
    }

    /// Durably replaces the state with a snapshot and continues from there.
    fn install<E: Environment<Machine = M>>(
        &mut self,
        environment: &E,
        spool: SpoolTicket,
        wanted: Marker,
    ) -> Result<order::Work, E::StopReason> {
        let context = environment.machine_context();
        let mut records = environment.open_snapshot(spool, &wanted)?;
        let group = self.machine.install(context, &mut *records).map_err(E::machine_failed)?;
        if self.machine.marker() != wanted {
            let what = "its last entry or its members differ from the leader's marker".into();
            return Err(backend::Fault::Corrupt { file: "a received snapshot".into(), what }.into());
        }
        self.machine.publish(context, group).map_err(E::machine_failed)?;
        Ok(order::Work::Installed { marker: wanted })
    }
}

impl<M: StateMachine> Owner for Applier<M> {
    type Work = Work<M::Request>;

    fn deadline(&self) -> Option<Time> {
        self.machine.deadline()
    }
}
