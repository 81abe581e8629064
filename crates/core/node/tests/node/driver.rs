//! Interprets the golden scripts in `tests/scripts`. They drive one node whose consensus is a mock.
//!
//! These commands send events to the node, which is member 1 in a cluster of members 1, 2 and 3:
//!
//! ```text
//! start applied=10 log=0 step=4 kept=8     starts a new node with this state and trim policy
//! start applied=0 timed [without-binding]  `timed` enables failover handling
//! propose 1 2 [urgent] [bytes=n]           proposals with tickets 1 and 2, between two polls
//! propose 1..9000                          a range of tickets
//! propose 1 by-leader-of=2                 valid only while this member leads in term 2
//! change 7 add=2                           add, learner, update, remove
//! read 1 2 | withdraw 1 | transfer 9 to=2
//! receive from=2 [term=9] body [closed]    `closed`: from a leader whose disk is full
//! offers from=2 term=2 [nothing]           a heartbeat that advertises bound proposals, or not
//! bound from=2 term=2 number=1 [life=7] propose   a proposal that is bound to a term
//! persisted 3 | unreachable 2 | entries 5 | hasten 800
//! applied 5 4=accepted | durable 5 | trimmed | floor 5
//! intake closed | intake open | free-space 1000
//! snapshot from=2 at=9 spool=1 [term=1] [wanted] | installed
//! taken to=2 at=9 | sent to=2 arrived
//! time 500                                 advances the clock by 500 ms
//! status                                   prints the node's status
//! ```
//!
//! These commands set the effects and results of the mock consensus:
//!
//! ```text
//! leader 2 term=3                          a leader is elected or lost
//! hands-out 7 term=3 [bytes=n] [7=add-4]   entries up to 7 are committed
//! hands-out 7 term=3 7=c1                  entry 7 contains the command with ticket 1
//! unreported-term 3                        becomes a follower in term 3, without an effect
//! answers NoLeader | answers Ok            the result of every later request
//! takes 3                                  the maximum number of commands per call
//! lags 6000                                6000 committed entries are not applied
//! matches 2=5 3=9                          the match index of each peer
//! reads-ready q1 at=7 | reads-lost q1
//! appends w3 [entries=n] | sends to=2 body | wants-snapshot 2 | reads-log 5
//! ```

use std::error::Error;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use consensus::{Body, FailoverTiming, Message, PeerState, PeerStatus, Refused};
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use node::{
    Config, Effect, Event, Intake, Leadership, Marker, Node, ProposalPriority, ReadTicket, Role,
    SpoolTicket, StartPositions, Ticket, TrimPolicy, Verdict, WriteTicket, frame,
};
use parking_lot::Mutex;
use units::{
    ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, Index, NodeId, Position,
    Term, Time,
};

use crate::scripted::{MockConsensus, MockState};

const SELF: NodeId = NodeId(1);

pub(crate) struct Driver {
    now: Time,
    node: Node,
    script: Arc<Mutex<MockState>>,
    trims: Vec<Marker>,
    installs: Vec<Marker>,
}

type ScriptResult<T> = Result<T, Box<dyn Error>>;

impl Driver {
    pub(crate) fn new() -> Self {
        let policy = TrimPolicy {
            kept_entries_max: 8,
            kept_bytes_max: 1000,
            step_entries: 4,
            step_bytes: 500,
        };
        Self::start(marker(0), Position::default(), policy, &[])
    }

    fn start(applied: Marker, log: Position, trim: TrimPolicy, words: &[&str]) -> Self {
        let scripted = MockConsensus::new(SELF, &applied);
        let script = Arc::clone(&scripted.0);
        let timing = FailoverTiming::new(Duration::from_millis(100), Duration::from_secs(1));
        script.lock().timing = words.contains(&"timed").then_some(timing);
        let config = Config { id: SELF, first_read: ReadTicket(1), trim };
        let node = Node::new(config, StartPositions { applied, log }, Box::new(scripted));
        let node = if words.contains(&"without-binding") { node.without_binding() } else { node };
        Self { now: Time::ZERO, node, script, trims: Vec::new(), installs: Vec::new() }
    }

    /// Queues an effect in the mock consensus, and wakes the node so that it handles the effect.
    fn emit_consensus_effect(&mut self, effect: consensus::Effect) {
        self.script.lock().effects.push_back(effect);
        self.node.handle_timeout(self.now);
    }

    fn handle(&mut self, event: Event) {
        self.node.handle(self.now, event);
    }

    /// Polls the node until it has no more effects. Returns its calls to consensus and its effects
    /// as text, in order.
    fn poll(&mut self) -> String {
        let mut lines = Vec::new();
        loop {
            let effect = self.node.poll();
            for call in self.script.lock().calls.drain(..) {
                lines.push(format!("        consensus: {call}\n"));
            }
            let Some(effect) = effect else { break };
            match &effect {
                Effect::Trim { marker } => self.trims.push(marker.clone()),
                Effect::InstallSnapshot { marker, .. } => self.installs.push(marker.clone()),
                _ => {}
            }
            lines.push(format!("{}\n", show(&effect)));
        }
        fold_rejections(&lines)
    }

    fn run_event(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> ScriptResult<bool> {
        match name {
            "propose" => self.propose(args)?,
            "read" => {
                for ticket in tickets(args)? {
                    self.handle(Event::Read { ticket });
                }
            }
            "withdraw" => {
                for ticket in tickets(args)? {
                    self.handle(Event::Withdraw { ticket });
                }
            }
            "offers" => self.deliver_offer(args)?,
            "time" => {
                self.now = self.now + Duration::from_millis(positional(args)?);
                self.node.handle_timeout(self.now);
            }
            _ => {
                let Some(event) = self.event(name, args)? else { return Ok(false) };
                self.handle(event);
            }
        }
        Ok(true)
    }

    /// Parses a command that maps to exactly one event. Returns `None` for any other command.
    fn event(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> ScriptResult<Option<Event>> {
        Ok(Some(match name {
            "change" => {
                let ticket = Ticket(positional(args)?);
                let required_term = optional_key(args, "by-leader-of")?.map(Term);
                let (kind, node) = args.next_key().ok_or("the kind of the change is missing")?;
                Event::ProposeChange { ticket, change: change(kind, node.parse()?)?, required_term }
            }
            "transfer" => {
                Event::Transfer { ticket: Ticket(positional(args)?), to: NodeId(key(args, "to")?) }
            }
            "receive" => {
                let from = NodeId(key(args, "from")?);
                let term = Some(Term(optional_key(args, "term")?.unwrap_or(9)));
                let message = Message { from, to: SELF, term, body: body(args)? };
                let intake = intake(args.next_pos().unwrap_or("open"))?;
                Event::Receive { from, frame: frame::encode(&message, intake) }
            }
            "bound" => bound(args)?,
            "receive-raw" => {
                let from = NodeId(key(args, "from")?);
                let text = args.next_pos().ok_or("the frame is missing")?;
                Event::Receive { from, frame: Bytes::copy_from_slice(text.as_bytes()) }
            }
            "persisted" => Event::Persisted { ticket: WriteTicket(positional(args)?) },
            "free-space" => {
                let bytes: u64 = positional(args)?;
                Event::FreeSpace { bytes, spare_bytes: bytes.saturating_sub(100) }
            }
            "intake" => Event::Intake(intake(args.next_pos().ok_or("the intake is missing")?)?),
            "hasten" => Event::HastenElection { by: Duration::from_millis(positional(args)?) },
            "unreachable" => Event::Unreachable { peer: NodeId(positional(args)?) },
            "entries" => {
                let first = Index(positional(args)?);
                Event::EntriesRead { first, entries: vec![entry(first.0, 1, 0)] }
            }
            "applied" => applied(args)?,
            "durable" => Event::Durable { index: Index(positional(args)?) },
            "floor" => Event::ReplicationFloor { position: marker(positional(args)?).position },
            "trimmed" => {
                let marker = self.trims.pop().ok_or("the node has requested no trim")?;
                Event::Trimmed { marker }
            }
            "snapshot" => self.snapshot(args)?,
            "taken" => {
                let to = NodeId(key(args, "to")?);
                Event::SnapshotTaken { to, marker: marker(key(args, "at")?) }
            }
            "sent" => {
                let to = NodeId(key(args, "to")?);
                Event::SnapshotSent { to, arrived: args.next_pos() == Some("arrived") }
            }
            "installed" => {
                let marker = self.installs.pop().ok_or("the node has requested no installation")?;
                Event::SnapshotInstalled { marker }
            }
            _ => return Ok(None),
        }))
    }

    /// Delivers a leader's heartbeat, and omits the resulting call to consensus from the output.
    fn deliver_offer(&mut self, args: &mut ArgumentConsumer<'_>) -> ScriptResult<()> {
        let from = NodeId(key(args, "from")?);
        let term = Some(Term(key(args, "term")?));
        let body = Body::Heartbeat { commit: Index(0), context: Bytes::new() };
        let message = Message { from, to: SELF, term, body };
        let frame = match args.next_pos() {
            Some("nothing") => frame::encode(&message, Intake::Open),
            _ => frame::encode_with_offer(&message, Intake::Open),
        };
        self.handle(Event::Receive { from, frame });
        self.script.lock().calls.clear();
        Ok(())
    }

    fn snapshot(&self, args: &mut ArgumentConsumer<'_>) -> ScriptResult<Event> {
        let from = NodeId(key(args, "from")?);
        let mut marker = marker(key(args, "at")?);
        if let Some(term) = optional_key(args, "term")? {
            marker.position.term = Term(term);
        }
        let body = Body::Snapshot { marker: marker.clone() };
        let message = Message { from, to: SELF, term: Some(Term(9)), body };
        let spool = SpoolTicket(key(args, "spool")?);
        if args.next_pos() == Some("wanted") {
            self.script.lock().effects.push_back(consensus::Effect::InstallSnapshot { marker });
        }
        let header = match args.take_key("header") {
            Some(other) => Bytes::copy_from_slice(other.as_bytes()),
            None => frame::encode(&message, Intake::Open),
        };
        Ok(Event::SnapshotReceived { from, header, spool })
    }

    fn propose(&mut self, args: &mut ArgumentConsumer<'_>) -> ScriptResult<()> {
        let bytes: usize = optional_key(args, "bytes")?.unwrap_or(0);
        let required_term = optional_key(args, "by-leader-of")?.map(Term);
        let mut priority = ProposalPriority::Normal;
        let mut tickets = Vec::new();
        while let Some(word) = args.next_pos() {
            match word.split_once("..") {
                _ if word == "urgent" => priority = ProposalPriority::Urgent,
                Some((first, last)) => tickets.extend(first.parse::<u64>()?..=last.parse()?),
                None => tickets.push(word.parse()?),
            }
        }
        for ticket in tickets {
            let mut command = format!("c{ticket}").into_bytes();
            command.resize(command.len().max(bytes), b'.');
            let command = command.into();
            let ticket = Ticket(ticket);
            self.handle(Event::Propose { ticket, command, priority, required_term });
        }
        Ok(())
    }

    /// Runs a command that configures the mock consensus. Returns whether the command is one of
    /// those.
    fn configure_consensus(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> ScriptResult<bool> {
        match name {
            "answers" => {
                self.script.lock().result =
                    parse_result(args.next_pos().ok_or("the answer is missing")?)?;
            }
            "unreported-term" => {
                let status = &mut self.script.lock().status;
                status.term = Term(positional(args)?);
                status.role = Role::Follower;
            }
            "takes" => self.script.lock().commands_max = positional(args)?,
            "lags" => {
                let lag: u64 = positional(args)?;
                let mut script = self.script.lock();
                script.status.commit = Index(script.status.applied.0 + lag);
            }
            "matches" => {
                let mut peers = Vec::new();
                while let Some((id, matched)) = args.next_key() {
                    peers.push(peer(NodeId(id.parse()?), Index(matched.parse()?)));
                }
                self.script.lock().status.peers = peers;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Runs a command that makes the mock consensus emit an effect. Returns whether the command is
    /// one of those.
    fn run_consensus(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> ScriptResult<bool> {
        match name {
            "leader" => {
                let term = Term(key(args, "term")?);
                let leader = match args.next_pos().ok_or("the leader is missing")? {
                    "none" => None,
                    id => Some(NodeId(id.parse()?)),
                };
                let leads = leader == Some(SELF);
                let role = if leads { Role::Leader } else { Role::Follower };
                let leadership = Leadership { term, leader, role };
                {
                    let mut script = self.script.lock();
                    script.status.leader = leader;
                    script.status.role = role;
                    script.status.term = term;
                }
                self.emit_consensus_effect(consensus::Effect::Changed(leadership));
            }
            "hands-out" => self.commit_entries(args)?,
            "reads-ready" => {
                let ticket = read_ticket(args)?;
                let index = Index(key(args, "at")?);
                self.emit_consensus_effect(consensus::Effect::ReadReady { ticket, index });
            }
            "reads-lost" => {
                let ticket = read_ticket(args)?;
                self.emit_consensus_effect(consensus::Effect::ReadLost { ticket });
            }
            "appends" => {
                let word = args.next_pos().ok_or("the write's ticket is missing")?;
                let ticket = WriteTicket(word.trim_start_matches('w').parse()?);
                let count: u64 = optional_key(args, "entries")?.unwrap_or(0);
                let entries = (1..=count).map(|index| entry(index, 1, 0)).collect();
                let hard_state = Some(HardState::default());
                let effect = consensus::Effect::Append { ticket, entries, hard_state, sync: true };
                self.emit_consensus_effect(effect);
            }
            "sends" => {
                let to = NodeId(key(args, "to")?);
                let message = Message { from: SELF, to, term: Some(Term(9)), body: body(args)? };
                self.emit_consensus_effect(consensus::Effect::Send(message));
            }
            "wants-snapshot" => {
                while let Some(to) = args.next_pos() {
                    let to = NodeId(to.parse()?);
                    self.emit_consensus_effect(consensus::Effect::SnapshotWanted { to });
                }
            }
            "reads-log" => {
                let first = Index(positional(args)?);
                let effect = consensus::Effect::ReadLog { first, last: first, bytes_max: 100 };
                self.emit_consensus_effect(effect);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn commit_entries(&mut self, args: &mut ArgumentConsumer<'_>) -> ScriptResult<()> {
        let last: u64 = positional(args)?;
        let term = key(args, "term")?;
        let bytes: usize = optional_key(args, "bytes")?.unwrap_or(0);
        let first = self.script.lock().delivered.0 + 1;
        let mut entries: Vec<_> = (first..=last).map(|at| entry(at, term, bytes)).collect();
        while let Some((at, what)) = args.next_key() {
            let offset = usize::try_from(at.parse::<u64>()? - first)?;
            let entry = entries.get_mut(offset).ok_or("no such entry")?;
            if what == "garbage" {
                entry.kind = EntryKind::ConfChange;
                entry.data = Bytes::from_static(b"\xff");
            } else if what.starts_with('c') {
                entry.data = Bytes::copy_from_slice(what.as_bytes());
            } else if what == "leave" {
                entry.kind = EntryKind::ConfChangeV2;
                entry.data = Bytes::new();
            } else {
                let (kind, node) = what.split_once('-').ok_or("a change is written like add-4")?;
                entry.kind = EntryKind::ConfChange;
                entry.data = node::encode_change(&change(kind, node.parse()?)?);
            }
        }
        {
            let mut script = self.script.lock();
            script.delivered = Index(last);
            script.status.commit = script.status.commit.max(Index(last));
        }
        self.emit_consensus_effect(consensus::Effect::Apply { entries });
        Ok(())
    }
}

impl Runner for Driver {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> ScriptResult<String> {
        let mut args = command.consume_args();
        let name = &*command.name;
        if name == "start" {
            let applied = marker(key(&mut args, "applied")?);
            let log: u64 = optional_key(&mut args, "log")?.unwrap_or(0);
            let step: u64 = optional_key(&mut args, "step")?.unwrap_or(4);
            let kept: u64 = optional_key(&mut args, "kept")?.unwrap_or(8);
            let log = Position { term: Term(u64::from(log > 0)), index: Index(log) };
            let policy = TrimPolicy {
                kept_entries_max: kept,
                kept_bytes_max: kept * 100,
                step_entries: step,
                step_bytes: step * 100,
            };
            let words: Vec<_> = std::iter::from_fn(|| args.next_pos()).collect();
            *self = Self::start(applied, log, policy, &words);
        } else if name == "status" {
            let status = self.node.status();
            return Ok(format!(
                "waiting={} reads={} snapshots={} refused_frames={} members={:?} deadline={:?}\n",
                status.proposals_waiting,
                status.reads,
                status.snapshots,
                status.frames_refused,
                self.node.conf_state().voters.iter().map(|voter| voter.0).collect::<Vec<_>>(),
                self.node.deadline().map(|deadline| deadline.0),
            ));
        } else if !self.run_event(name, &mut args)?
            && !self.configure_consensus(name, &mut args)?
            && !self.run_consensus(name, &mut args)?
        {
            return Err(format!("unknown command {name}").into());
        }
        args.reject_next()?;
        Ok(self.poll())
    }
}

/// Shortens each long run of rejections to its first and last line.
fn fold_rejections(lines: &[String]) -> String {
    let mut text = String::new();
    for run in lines.chunk_by(|a, b| a.starts_with("Refused") && b.starts_with("Refused")) {
        match run {
            [first, .., last] if run.len() > 4 => {
                text += &format!("{first}… {} in all …\n{last}", run.len());
            }
            run => text.extend(run.iter().map(String::as_str)),
        }
    }
    text
}

fn show(effect: &Effect) -> String {
    match effect {
        Effect::Append { ticket, entries, .. } => {
            format!("Append w{} ({} entries)", ticket.0, entries.len())
        }
        Effect::Apply { entries } => match &**entries {
            [first, .., last] => format!("Apply {}..{}", first.index, last.index),
            entries => format!("Apply {}", entries[0].index),
        },
        Effect::InstallSnapshot { spool, marker } => {
            format!("InstallSnapshot spool={} at {}", spool.0, marker.position.index)
        }
        Effect::Leadership(Leadership { term, leader, role }) => {
            let leader = leader.map_or("none".into(), |leader| leader.to_string());
            format!("Leadership of {leader} in term {term}, here a {role:?}")
        }
        Effect::ReadDone { ticket } => format!("ReadDone {}", ticket.0),
        Effect::Refused { ticket, why } => format!("Refused {}: {why}", ticket.0),
        Effect::Send { to, lane, frame } => {
            let all = frame::decode_all(SELF, *to, frame).expect("the node encodes valid frames");
            format!("Send to {to} on {lane:?}: {}", show_frame(&all))
        }
        Effect::SendSnapshot { to, header } => {
            let (message, _) =
                frame::decode(SELF, *to, header).expect("the node encodes valid frames");
            match message.body {
                Body::Snapshot { marker } => {
                    format!("SendSnapshot to {to} at {}", marker.position.index)
                }
                body => format!("SendSnapshot to {to} with {body:?}"),
            }
        }
        Effect::Trim { marker } => {
            let voters: Vec<_> = marker.conf_state.voters.iter().map(|voter| voter.0).collect();
            let Position { term, index } = marker.position;
            format!("Trim to {index} (term {term}, voters {voters:?})")
        }
        effect => format!("{effect:?}"),
    }
}

fn show_frame(all: &frame::DecodedFrame) -> String {
    if let (Some(binding), Body::Propose { entries }) = (all.binding, &all.message.body) {
        let name = |(kind, data): &(EntryKind, Bytes)| match kind {
            EntryKind::Normal => data.escape_ascii().to_string(),
            _ => "a change".to_owned(),
        };
        let names: Vec<_> = entries.iter().map(name).collect();
        return format!(
            "{} for term {}, frame {}",
            names.join(" "),
            binding.term,
            binding.sequence
        );
    }
    let closed = if all.intake == Some(Intake::Closed) { ", takes no commands" } else { "" };
    let offer = if all.offers_binding { ", offers to bind" } else { "" };
    format!("{:?}{closed}{offer}", all.message.body)
}

fn bound(args: &mut ArgumentConsumer<'_>) -> ScriptResult<Event> {
    let from = NodeId(key(args, "from")?);
    let term = Term(key(args, "term")?);
    let incarnation = optional_key(args, "life")?.unwrap_or(7);
    let binding = frame::TermBinding::new(term, incarnation, key(args, "number")?);
    let Body::Propose { entries } = body(args)? else {
        return Err("only proposals can be bound".into());
    };
    Ok(Event::Receive { from, frame: frame::encode_bound(from, SELF, binding, entries) })
}

fn applied(args: &mut ArgumentConsumer<'_>) -> ScriptResult<Event> {
    let index = Index(positional(args)?);
    let mut changes = Vec::new();
    while let Some((at, verdict)) = args.next_key() {
        let verdict = match verdict {
            "accepted" => Verdict::Accepted,
            "rejected" => Verdict::Rejected,
            other => return Err(format!("unknown verdict {other}").into()),
        };
        changes.push((Index(at.parse()?), verdict));
    }
    Ok(Event::Applied { index, changes })
}

fn parse_result(name: &str) -> ScriptResult<Result<(), Refused>> {
    Ok(match name {
        "Ok" => Ok(()),
        "NoLeader" => Err(Refused::NoLeader),
        "Removed" => Err(Refused::Removed),
        "TooMuchUncommitted" => Err(Refused::TooMuchUncommitted),
        "Transferring" => Err(Refused::Transferring),
        other => return Err(format!("unknown answer {other}").into()),
    })
}

/// Returns a marker in term 1, with members 1, 2 and 3.
fn marker(index: u64) -> Marker {
    let voters = [1, 2, 3].map(NodeId).to_vec();
    Marker {
        position: Position { term: Term(u64::from(index > 0)), index: Index(index) },
        conf_state: ConfState { voters, ..ConfState::default() },
    }
}

fn entry(index: u64, term: u64, bytes: usize) -> Entry {
    let data = Bytes::from(vec![b'.'; bytes]);
    Entry { kind: EntryKind::Normal, term: Term(term), index: Index(index), data }
}

fn intake(word: &str) -> ScriptResult<Intake> {
    match word {
        "closed" => Ok(Intake::Closed),
        "open" => Ok(Intake::Open),
        other => Err(format!("unknown intake {other}").into()),
    }
}

fn peer(id: NodeId, matched: Index) -> PeerStatus {
    let next = matched.next();
    let state = PeerState::Replicate;
    PeerStatus { id, matched, next, state, active: true, learner: false }
}

fn change(kind: &str, node: u64) -> ScriptResult<ConfChange> {
    let kind = match kind {
        "add" => ConfChangeKind::AddNode,
        "learner" => ConfChangeKind::AddLearnerNode,
        "update" => ConfChangeKind::UpdateNode,
        "remove" => ConfChangeKind::RemoveNode,
        other => return Err(format!("unknown kind of change {other}").into()),
    };
    Ok(ConfChange { id: 0, kind, node: Some(NodeId(node)), context: Bytes::new() })
}

fn body(args: &mut ArgumentConsumer<'_>) -> ScriptResult<Body> {
    let last = Position { term: Term(1), index: Index(1) };
    let append = |entries| Body::Append { previous: last, entries, commit: Index(1) };
    Ok(match args.next_pos().ok_or("the message is missing")? {
        "append" => append(vec![entry(2, 2, 3)]),
        // An entry of the sender's own term.
        "append-new" => append(vec![entry(2, 9, 3)]),
        "append-nothing" => append(vec![]),
        // An entry from an earlier term, then an empty entry and a command from the sender's own
        // term.
        "append-opening" => append(vec![entry(2, 2, 3), entry(3, 9, 0), entry(4, 9, 3)]),
        "accepted" => Body::AppendAccepted { matched: Index(2) },
        "rejected" => Body::AppendRejected { refused: Index(2), hint: last },
        "heartbeat" => Body::Heartbeat { commit: Index(0), context: Bytes::new() },
        "heartbeat-ahead" => Body::Heartbeat { commit: Index(1), context: Bytes::new() },
        "heartbeat-answer" => Body::HeartbeatAnswer { context: Bytes::new() },
        "pre-vote" => Body::PreVote { last, transfer: false, committed: Position::default() },
        "pre-vote-answer" => Body::PreVoteAnswer { granted: true, committed: Position::default() },
        "propose" => Body::Propose { entries: vec![(EntryKind::Normal, "c1".into())] },
        "propose-change" => {
            let change = node::encode_change(&change("remove", 3)?);
            Body::Propose { entries: vec![(EntryKind::ConfChange, change)] }
        }
        "garbled-change" => Body::Propose { entries: vec![(EntryKind::ConfChange, "x".into())] },
        "read-index" => Body::ReadIndex { ticket: ReadTicket(5) },
        "read-index-answer" => Body::ReadIndexAnswer { ticket: ReadTicket(5), index: Index(1) },
        "snapshot" => Body::Snapshot { marker: marker(9) },
        "timeout-now" => Body::TimeoutNow,
        "transfer-leader" => Body::TransferLeader { transferee: NodeId(3) },
        "vote" => Body::Vote { last, transfer: true, committed: Position::default() },
        "vote-answer" => Body::VoteAnswer { granted: false, committed: Position::default() },
        other => return Err(format!("unknown message {other}").into()),
    })
}

fn positional<T: FromStr<Err: Error + 'static>>(
    args: &mut ArgumentConsumer<'_>,
) -> ScriptResult<T> {
    Ok(args.next_pos().ok_or("a number is missing")?.parse()?)
}

fn key<T: FromStr<Err: Error + 'static>>(
    args: &mut ArgumentConsumer<'_>,
    name: &str,
) -> ScriptResult<T> {
    optional_key(args, name)?.ok_or_else(|| format!("{name}= is missing").into())
}

fn optional_key<T: FromStr<Err: Error + 'static>>(
    args: &mut ArgumentConsumer<'_>,
    name: &str,
) -> ScriptResult<Option<T>> {
    Ok(args.take_key(name).map(str::parse).transpose()?)
}

fn tickets(args: &mut ArgumentConsumer<'_>) -> ScriptResult<Vec<Ticket>> {
    std::iter::from_fn(|| args.next_pos()).map(|word| Ok(Ticket(word.parse()?))).collect()
}

fn read_ticket(args: &mut ArgumentConsumer<'_>) -> ScriptResult<ReadTicket> {
    let word = args.next_pos().ok_or("the read request's ticket is missing")?;
    Ok(ReadTicket(word.trim_start_matches('q').parse()?))
}
