//! Carries out the pipeline's effects with threads, disks and the transport.

use std::sync::Arc;
use std::time::Duration;

use backend::Fault;
use node::{Event, Marker, SpoolTicket, Ticket, Urgency};
use pipeline::{
    Answer, Applier, Effect, Environment, LogWriter, OrderWork, Orderer, Owner, Rejected,
};
use raftlog::{LogReader, ReadError};
use state::{Applied, Command, Level, Machine, Published, TABLES, describe};
use tracing::{info, warn};
use transport::Lane;
use units::{Entry, EntryKind, Index, Term, Time};

use crate::accounts;
use crate::compacting::Compacting;
use crate::content::Export;
use crate::desk::Desk;
use crate::durable;
use crate::log_lines;
use crate::repair::is_mark;
use crate::requests::On;
use crate::running::caught;
use crate::shared::Shared;
use crate::versions::short;
use crate::{Ending, Error, Inline};

impl Environment for Shared {
    type Ending = Ending;
    type Queue<O: Owner> = Desk<O>;

    fn orderer(&self) -> &Desk<Orderer> {
        &self.orderer
    }

    fn log_writer(&self) -> &Desk<LogWriter> {
        &self.log_writer
    }

    fn applier(&self) -> &Desk<Applier> {
        &self.applier
    }

    fn now(&self) -> Time {
        self.clock.now()
    }

    fn inline(&self) -> Inline {
        self.config.inline
    }

    fn requests_in_flight(&self) -> usize {
        self.waiters.len()
    }

    fn awaits_entries(&self) -> bool {
        self.waiters.len() > 0 || !self.streams.is_empty()
    }

    fn awaits_answer(&self, request: u64) -> bool {
        self.waiters.len() > 0 && self.waiters.contains(Ticket(request))
    }

    fn perform(&self, effect: Effect<'_>) -> Result<(), Ending> {
        match effect {
            Effect::Answer { ticket, answer: Answer::Rejected(why) } => {
                self.waiters.answer(ticket, Err(why.into()));
            }
            Effect::Answer { ticket, answer: Answer::Readable } => {
                self.waiters.answer(ticket, Ok(None));
            }
            Effect::Answer { ticket, answer } => self.inquiries.answer(ticket, Ok(answer)),
            Effect::Applied { entries, applied, took } => {
                self.note_mark(entries, &applied.published);
                durable::count(self, entries);
                self.log_applied(entries, applied, took);
                self.figures.applied(&applied.tally, took);
                self.note_if_slow(entries, took);
            }
            Effect::Compacted { step, took } => self.note_compaction_step(step, took),
            Effect::Completed(completions) => {
                for completion in completions {
                    let outcome = completion.result.map(Some).map_err(Into::into);
                    self.waiters.answer(Ticket(completion.request), outcome);
                }
            }
            Effect::CompactionScheduled { published, former } => {
                self.hash_compaction(published, former);
            }
            Effect::Deliver { stream, response } => {
                self.streams.deliver(stream, response, &self.figures);
            }
            Effect::DiscardSnapshot { spool } => self.spool.discard(spool),
            Effect::Leadership(leadership) => {
                let node = self.identity.node;
                self.leading.send_modify(|leading| leading.change(node, leadership));
            }
            Effect::LeaderReady { .. } => self.leading.send_modify(|leading| leading.ready = true),
            Effect::MergeSoon => self.stores.merge_soon(),
            Effect::Outdated { leader, index } => return Err(Ending::outdated(leader, index)),
            Effect::Propose { command, by_leader_of } => self.propose_aside(*command, by_leader_of),
            Effect::Publish(published) => {
                log_common(self, &self.published(), published);
                self.publish(published);
            }
            Effect::ReadChanges(request) => self.read_for_watchers(request),
            Effect::ReadLog { first, last, bytes_max } => self.read_log(first, last, bytes_max),
            Effect::Removed => self.removed(),
            Effect::Send { to, lane, frame } => {
                if let Some(transport) = self.peers.transport() {
                    transport.send(to, on_the_wire(lane), frame);
                }
            }
            Effect::SendSnapshot { to, header, records } => match self.peers.transport() {
                Some(transport) => {
                    info!("remote-peer-id" = %to, "sending database snapshot");
                    self.figures.snapshots_sent.begin(to);
                    let content = Box::new(Export::new(Box::new(records)));
                    transport.send_snapshot(to, header, content);
                }
                None => self.post(Event::SnapshotSent { to, arrived: false }),
            },
            Effect::SnapshotInstalled { marker } => {
                log_lines::applied_snapshot(self, marker);
                let removed = self.spool.installed();
                removed.map_err(|error| io("removing an installed snapshot", &error))?;
            }
            Effect::TimersHandled(now) => self.worked(now),
            Effect::Tokens(changes) => self.tokens.change(changes),
        }
        Ok(())
    }

    fn install(&self, spool: SpoolTicket, marker: &Marker) -> Result<Machine, Ending> {
        log_lines::applying_snapshot(self, marker);
        self.figures.snapshot_installs.set(1);
        // The spool records the installation durably before the engine changes. After a crash, this
        // record explains why the engine is ahead of the log.
        let records = self.spool.install(spool, marker.position.index, &TABLES);
        let mut records = records.map_err(|error| io("opening a received snapshot", &error))?;
        self.stores.replace(&mut records)?;
        let machine = self.stores.open_machine(self.config.state)?;
        self.figures.snapshot_installs.set(0);
        Ok(machine)
    }

    fn ends_group(&self, entry: &Entry) -> bool {
        is_mark(entry)
    }

    fn repair(&self, current: &Published) -> Result<Option<Machine>, Ending> {
        self.install_copy(current)
    }
}

impl Shared {
    /// Logs what a group of entries has done. Its state is not published yet.
    fn log_applied(&self, entries: &[Entry], applied: &Applied, took: Duration) {
        let config = &self.config.state;
        if !applied.changes.is_empty() {
            let former = self.published();
            log_lines::members::changed(self.identity, &former, entries, config.learners_max);
        }
        applied.managed.iter().for_each(accounts::log);
        log_lines::refusals::log(entries, applied, took);
        log_lines::space(applied, config.quota_bytes);
    }

    /// Counts and logs a group of entries if applying it has taken too long.
    fn note_if_slow(&self, entries: &[Entry], took: Duration) {
        if took > self.config.slow_apply {
            self.figures.slow_applies.add(1);
            log_slow(entries, took, self.config.slow_apply);
        }
    }

    /// Gives work to the node from a thread that serves sockets.
    ///
    /// # Errors
    ///
    /// [`Error::Stopped`], or [`Error::TooManyRequests`] if so much work waits already.
    pub(crate) fn bring(&self, work: OrderWork, waiting_max: usize) -> Result<(), Error> {
        match caught(|| pipeline::bring(self, work)) {
            Ok(None) => {}
            Ok(Some(work)) => {
                self.orderer.offer(work, waiting_max).map_err(|rejected| rejected_as(&rejected))?;
            }
            Err(ending) => self.end(ending),
        }
        Ok(())
    }

    /// Queues an event for the node, however much work waits already.
    pub(crate) fn post(&self, event: Event) {
        self.orderer.post(OrderWork::Event(event));
    }

    /// Proposes a command that no client has requested. If a term is given, this proposes the
    /// command only as the leader of that term. The outcome is only logged: the state machine
    /// notices when the command is applied, and proposes a lost one again.
    fn propose_aside(&self, command: Command, by_leader_of: Option<Term>) {
        // The state machine itself proposes only revocations of expired leases.
        self.figures.leases.expired.add(u64::from(command.lease_revoke.is_some()));
        let on = by_leader_of.map_or(On::Request, On::Leading);
        let shared = self.weak();
        let room = Arc::clone(&self.own_proposals);
        self.runtime.spawn(async move {
            // The reference is upgraded after this wait, so that a waiting command does not keep
            // the member alive.
            let permit = room.acquire().await;
            if let Some(shared) = shared.upgrade() {
                let compacting = Compacting::begin(&command, &shared.config.state);
                let outcome = shared.propose(command, Urgency::Urgent, on).await;
                if let Some(compacting) = compacting {
                    compacting.end(&outcome);
                }
            }
            drop(permit);
        });
    }

    /// Reads old entries on another thread, because the disk may be slow.
    fn read_log(&self, first: Index, last: Index, bytes_max: usize) {
        let weak = self.weak();
        self.runtime.spawn_blocking(move || {
            let Some(shared) = weak.upgrade() else { return };
            let read = caught(|| {
                let read = shared.stores.with(|open| read(&*open.reader, first, last, bytes_max));
                read.transpose().map_err(Ending::Log)
            });
            match read {
                Ok(Some(entries)) => shared.post(Event::EntriesRead { first, entries }),
                // The log is closed, because the member stops.
                Ok(None) => {}
                Err(ending) => shared.end(ending),
            }
        });
    }
}

/// The error for a client whose work was not accepted.
pub(crate) fn rejected_as<W>(rejected: &Rejected<W>) -> Error {
    match rejected {
        Rejected::Closed(_) => Error::Stopped,
        Rejected::Full(_) => Error::TooManyRequests,
    }
}

/// Reads entries. Those that were trimmed or truncated meanwhile are left out.
fn read(
    reader: &dyn LogReader,
    first: Index,
    last: Index,
    bytes_max: usize,
) -> Result<Vec<Entry>, raftlog::Fault> {
    match reader.read(first, last, bytes_max) {
        Ok(entries) => Ok(entries),
        Err(ReadError::Trimmed { .. } | ReadError::Missing { .. }) => Ok(Vec::new()),
        Err(ReadError::Fault(fault)) => Err(fault),
    }
}

fn on_the_wire(lane: node::Lane) -> Lane {
    match lane {
        node::Lane::Heartbeat => Lane::Heartbeat,
        node::Lane::Append => Lane::Append,
        node::Lane::Bulk => Lane::Bulk,
    }
}

fn io(doing: &str, error: &std::io::Error) -> Fault {
    Fault::Io { doing: doing.into(), error: error.to_string() }
}

/// Logs, in etcd's words, that the cluster uses a new version or level, or has other alarms.
fn log_common(shared: &Shared, former: &Published, published: &Published) {
    let (cluster, node) = (shared.identity.cluster, shared.identity.node);
    match (former.cluster_version, published.cluster_version) {
        (None, Some(version)) => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "cluster-version" = short(version),
            "set initial cluster version"
        ),
        (Some(from), Some(to)) if from != to => info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "from" = short(from),
            "to" = short(to),
            "updated cluster version"
        ),
        _ => {}
    }
    if let Some(version) = published.cluster_version
        && former.cluster_version != Some(version)
    {
        log_lines::capabilities(version);
    }
    log_lines::alarms(&former.alarms, &published.alarms);
    if let Some(target) = published.downgrade
        && published.cluster_version == Some(target)
        && former.cluster_version != Some(target)
    {
        info!("target-version" = %target, "The server is ready to downgrade");
    }
    let (Level(from), Level(to)) = (former.level, published.level);
    if from != to {
        info!(
            "cluster-id" = %cluster,
            "local-member-id" = %node,
            "from" = from,
            "to" = to,
            "updated command level; older versions of etcdd cannot join any more"
        );
    }
}

/// Logs, in etcd's words, that entries took longer to apply than expected. They are applied as one
/// group, so it names the largest command.
fn log_slow(entries: &[Entry], took: Duration, expected: Duration) {
    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
    let largest = commands.max_by_key(|entry| entry.data.len());
    let largest = largest.and_then(|entry| state::decode(entry.data.clone()).ok());
    warn!(
        "took" = ?took,
        "expected-duration" = ?expected,
        "prefix" = "",
        "request" = largest.as_ref().map(describe::command),
        "entries" = entries.len(),
        "apply request took too long"
    );
}
