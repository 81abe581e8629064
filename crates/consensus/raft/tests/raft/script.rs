//! Interprets the golden scripts in `tests/scripts`, which drive a simulated Raft cluster.
//!
//! | command | effect |
//! |---|---|
//! | `cluster 3 learners="4,5" …` | starts members 1 to 3 and learners; options: see `config` |
//! | `join 4` | starts a member with an empty log and the options of the others |
//! | `run` | delivers all messages and finishes all work; no time passes |
//! | `timeout 1` | advances member 1's clock to its next deadline |
//! | `elect 1` | repeats `timeout 1` and `run` until member 1 leads |
//! | `hasten 1 500` | shortens member 1's first election timeout by 500 ms |
//! | `elapse 500 [1 2]` | advances all (or these) clocks by 500 ms, with `run` after each timer |
//! | `skip 500 [1 2]` | advances the clocks without firing timers |
//! | `deliver [from=1] [to=2] [max=1]` | delivers the matching messages and does nothing else |
//! | `deliver together=true …` | delivers them before any member is polled |
//! | `drop [from=1] [to=2]` | drops the matching messages |
//! | `keep [from=1] [to=2]` | saves copies of the matching messages for `replay` |
//! | `replay` | sends the saved messages again |
//! | `cut 1 2`, `isolate 1` | partitions two members from each other, or one from all |
//! | `heal` | removes all partitions |
//! | `hold disk\|apply 1`, `free disk\|apply 1` | pauses or resumes automatic syncs or applies |
//! | `hold snapshots`, `free snapshots` | pauses or resumes automatic snapshot transfers |
//! | `sync 1 [2]` | completes all (or the 2 oldest) writes of member 1 |
//! | `apply 1` | applies the oldest pending batch of entries on member 1 |
//! | `propose 1 a b` | proposes these commands at member 1 |
//! | `fill 1 100 bytes=8` | proposes 100 commands of 8 bytes, one by one |
//! | `change 1 "add 4"`, `change2 1 "implicit: …"` | proposes a configuration change |
//! | `read 1 [7]` | makes one (or 7) read index requests |
//! | `transfer 1 2` | asks member 1 to transfer leadership to member 2 |
//! | `crash 1 [keep=1]`, `restart 1` | stops member 1 and loses unsynced writes; starts it |
//! | `trim 1 5` | makes the engine of member 1 durable and trims its log up to entry 5 |
//! | `snapshot 1 2`, `ended 1 2 arrived\|lost` | starts and ends a snapshot that was requested |
//! | `unreachable 1 2` | reports to member 1 that a message to member 2 was lost |
//! | `message from=1 to=2 … [by=3]` | injects a message (into member 3), see `parse_message` |
//! | `status [1]`, `log 1` | prints the state of members, or a log |

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write as _;
use std::iter::from_fn;
use std::time::Duration;

use bytes::Bytes;
use consensus::suite::{Cluster, Member, encode};
use consensus::{Body, Config, Limits, Marker, Message, ReadPolicy, ReadTicket, Role};
use goldenscript::{ArgumentConsumer, Command, Context, Runner};
use units::{ConfState, Entry, EntryKind, Index, NodeId, Position, Term};

use crate::{make, show};

type CommandOutput = Result<String, Box<dyn Error>>;
type CommandResult = Result<(), Box<dyn Error>>;

/// Runs every script of a topic.
pub(crate) fn run_topic(topic: &str) {
    let directory =
        std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts").join(topic);
    let mut scripts: Vec<_> = std::fs::read_dir(&directory)
        .expect("the topic's folder can be listed")
        .map(|entry| entry.expect("a folder's entry is readable").path())
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "{topic} has no scripts");
    for script in scripts {
        let result = goldenscript::run(&mut ScriptRunner::default(), &script);
        result.unwrap_or_else(|error| panic!("{}: {error}", script.display()));
    }
}

pub(crate) struct ScriptRunner {
    cluster: Cluster,
    saved_messages: Vec<Message>,
    next_ticket: u64,
}

impl Default for ScriptRunner {
    fn default() -> Self {
        let cluster = Cluster::new(make, ConfState::default());
        Self { cluster, saved_messages: Vec::new(), next_ticket: 0 }
    }
}

impl Runner for ScriptRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> CommandOutput {
        let mut args = command.consume_args();
        let text = self.perform(&command.name, &mut args)?;
        args.reject_next()?;
        let mut output = String::new();
        for seen in std::mem::take(&mut self.cluster.seen) {
            writeln!(output, "{}", show::seen(&seen))?;
        }
        Ok(output + &text)
    }
}

impl ScriptRunner {
    fn perform(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        match name {
            "cluster" | "join" | "crash" | "restart" => self.run_member_command(name, args)?,
            "run" => self.cluster.run(),
            "timeout" | "elect" | "hasten" | "elapse" | "skip" => {
                self.run_time_command(name, args)?
            }
            "deliver" | "drop" | "keep" | "replay" | "message" => {
                self.run_network_command(name, args)?
            }
            "cut" | "isolate" | "heal" => self.run_partition_command(name, args)?,
            "hold" | "free" => self.hold(name == "hold", args)?,
            "sync" | "apply" | "trim" => self.run_disk_command(name, args)?,
            "snapshot" | "ended" | "unreachable" => self.run_transport_command(name, args)?,
            "propose" | "fill" | "change" | "change2" | "read" | "transfer" => {
                return self.run_request(name, args);
            }
            "status" => return self.status(args),
            "log" => {
                let member = self.cluster.member(node(args)?);
                let last = member.disk.last().index;
                return Ok(format!(
                    "after {}: {}; durable up to {last}",
                    show::position(&member.given.head),
                    show::list(&member.given.entries)
                ));
            }
            _ => return Err(format!("unknown command {name}").into()),
        }
        Ok(String::new())
    }

    fn run_member_command(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        if name == "cluster" {
            return self.create_cluster(args);
        }
        let id = node(args)?;
        match name {
            "join" => {
                let others =
                    self.cluster.members.values().next().ok_or("`join` needs a cluster")?;
                self.cluster.add(Config { id, ..others.config.clone() });
            }
            "crash" => {
                let keep = args.take_key("keep").map_or(Ok(0), str::parse)?;
                self.cluster.member(id).crash(keep);
            }
            _ => {
                let applied = args.take_key("applied").map(str::parse).transpose()?;
                let member = self.cluster.member(id);
                member.engine_durable = applied.map_or(member.applied.index, Index);
                self.cluster.with(id, Member::start);
            }
        }
        Ok(())
    }

    fn run_time_command(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        match name {
            "timeout" => self.cluster.time_out(node(args)?),
            "elect" => return self.elect(node(args)?),
            "hasten" => {
                let id = node(args)?;
                let by = Duration::from_millis(number(args)?);
                self.cluster.call(id, |machine, now| machine.hasten_election(now, by));
            }
            _ => {
                let span = Duration::from_millis(number(args)?);
                let ids = self.nodes(args)?;
                if name == "elapse" {
                    self.cluster.elapse(&ids, span);
                } else {
                    self.cluster.skip(&ids, span);
                }
            }
        }
        Ok(())
    }

    fn run_network_command(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> CommandResult {
        match name {
            "deliver" => return self.deliver(args),
            "drop" => {
                let taken = self.take_matching(args)?;
                taken.into_iter().for_each(|message| self.cluster.lose(message));
            }
            "keep" => {
                let taken = self.take_matching(args)?;
                self.saved_messages.extend(taken.iter().cloned());
                self.cluster.network.extend(taken);
            }
            "replay" => self.cluster.network.extend(self.saved_messages.drain(..)),
            _ => {
                let by = args.take_key("by").map(id).transpose()?;
                let message = parse_message(args)?;
                if let Some(by) = by {
                    self.cluster.call(by, |machine, now| machine.step(now, message));
                } else {
                    self.cluster.deliver(message);
                }
            }
        }
        Ok(())
    }

    fn run_disk_command(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        let id = node(args)?;
        match name {
            "sync" => {
                let writes = args.next_pos().map_or(Ok(usize::MAX), str::parse)?;
                self.cluster.with(id, |member| member.sync(writes));
            }
            "apply" => {
                self.cluster.with(id, Member::apply);
            }
            _ => {
                let index = Index(number(args)?);
                self.cluster.member(id).flush_engine();
                self.cluster.with(id, |member| member.trim(index));
            }
        }
        Ok(())
    }

    fn run_transport_command(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> CommandResult {
        let id = node(args)?;
        let to = node(args)?;
        match name {
            "snapshot" => self.cluster.start_snapshot(id, to),
            "ended" => {
                let arrived = args.next_pos() == Some("arrived");
                self.cluster.end_snapshot(id, to, arrived);
            }
            _ => {
                self.cluster.call(id, |machine, _| machine.unreachable(to));
            }
        }
        Ok(())
    }

    fn create_cluster(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        *self = Self::default();
        let voters: Vec<_> = (1..=number(args)?).map(NodeId).collect();
        let learners = args.take_key("learners").map_or(Ok(Vec::new()), ids)?;
        let conf = ConfState { voters, learners, ..ConfState::default() };
        let config = config(args)?;
        self.cluster.initial = conf.clone();
        for id in conf.voters.iter().chain(&conf.learners) {
            self.cluster.add(Config { id: *id, ..config.clone() });
        }
        Ok(())
    }

    fn elect(&mut self, id: NodeId) -> CommandResult {
        for _ in 0..4 {
            self.cluster.time_out(id);
            self.cluster.run();
            let status = self.cluster.call(id, |machine, _| machine.status());
            if status.is_some_and(|status| status.role == Role::Leader) {
                return Ok(());
            }
        }
        Err(format!("member {id} cannot be elected").into())
    }

    fn deliver(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        let max = args.take_key("max").map_or(Ok(usize::MAX), str::parse)?;
        let mut taken = self.take_matching(args)?;
        let remaining = taken.split_off(max.min(taken.len()));
        if args.take_key("together").is_some() {
            self.cluster.deliver_together(taken);
        } else {
            taken.into_iter().for_each(|message| self.cluster.deliver(message));
        }
        for message in remaining.into_iter().rev() {
            self.cluster.network.push_front(message);
        }
        Ok(())
    }

    /// Removes and returns the in-flight messages that match `from` and `to`.
    fn take_matching(
        &mut self,
        args: &mut ArgumentConsumer<'_>,
    ) -> Result<Vec<Message>, Box<dyn Error>> {
        let from = args.take_key("from").map(id).transpose()?;
        let to = args.take_key("to").map(id).transpose()?;
        let matching = |message: &Message| {
            from.is_none_or(|from| from == message.from) && to.is_none_or(|to| to == message.to)
        };
        let all = std::mem::take(&mut self.cluster.network);
        let (taken, left): (Vec<_>, Vec<_>) = all.into_iter().partition(matching);
        self.cluster.network = left.into();
        Ok(taken)
    }

    fn run_partition_command(
        &mut self,
        name: &str,
        args: &mut ArgumentConsumer<'_>,
    ) -> CommandResult {
        let others = self.cluster.ids();
        let cut = &mut self.cluster.cut;
        match name {
            "heal" => cut.clear(),
            "cut" => {
                let a = node(args)?;
                let b = node(args)?;
                cut.extend([(a, b), (b, a)]);
            }
            _ => {
                while let Some(one) = args.next_pos() {
                    let one = id(one)?;
                    cut.extend(others.iter().flat_map(|other| [(one, *other), (*other, one)]));
                }
            }
        }
        Ok(())
    }

    fn hold(&mut self, hold: bool, args: &mut ArgumentConsumer<'_>) -> CommandResult {
        let held: &mut BTreeSet<NodeId> =
            match args.next_pos().ok_or("`disk`, `apply` or `snapshots` is missing")? {
                "disk" => &mut self.cluster.held_disks,
                "apply" => &mut self.cluster.held_appliers,
                _ => {
                    self.cluster.held_snapshots = hold;
                    return Ok(());
                }
            };
        while let Some(one) = args.next_pos() {
            if hold {
                held.insert(id(one)?);
            } else {
                held.remove(&id(one)?);
            }
        }
        Ok(())
    }

    fn run_request(&mut self, name: &str, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let id = node(args)?;
        let refused = match name {
            "propose" => {
                let commands =
                    from_fn(|| args.next_pos()).map(|word| word.to_owned().into()).collect();
                self.cluster.call(id, |machine, now| machine.propose(now, commands))
            }
            "fill" => {
                let count = number(args)?;
                let bytes: usize = args.take_key("bytes").unwrap_or("8").parse()?;
                let mut result = None;
                for _ in 0..count {
                    let command = Bytes::from(vec![b'x'; bytes]);
                    let member = self.cluster.member(id);
                    result = member.call(|machine, now| machine.propose(now, vec![command]));
                }
                self.cluster.drain(id);
                result
            }
            "change" | "change2" => {
                let data = encode(args.next_pos().unwrap_or(""));
                let kind =
                    if name == "change" { EntryKind::ConfChange } else { EntryKind::ConfChangeV2 };
                self.cluster.call(id, |machine, now| machine.propose_change(now, kind, data))
            }
            "read" => {
                let mut result = None;
                let tickets = args.next_pos().map_or(Ok(1), str::parse)?;
                for _ in 0..tickets {
                    self.next_ticket += 1;
                    let ticket = ReadTicket(self.next_ticket);
                    let member = self.cluster.member(id);
                    result = member.call(|machine, now| machine.read_index(now, ticket));
                }
                self.cluster.drain(id);
                result
            }
            _ => {
                let to = node(args)?;
                self.cluster.call(id, |machine, now| machine.transfer(now, to))
            }
        };
        match refused {
            Some(Ok(())) => Ok(String::new()),
            Some(Err(refused)) => Ok(format!("n{id} refuses: {refused}\n")),
            None => Err(format!("member {id} is down").into()),
        }
    }

    fn status(&mut self, args: &mut ArgumentConsumer<'_>) -> CommandOutput {
        let mut text = String::new();
        for id in self.nodes(args)? {
            let status = self.cluster.call(id, |machine, _| machine.status());
            text += &status.map_or(format!("n{id} is down\n"), |status| show::status(&status));
        }
        Ok(text)
    }

    /// Parses a list of member IDs. An empty list means all members.
    fn nodes(&self, args: &mut ArgumentConsumer<'_>) -> Result<Vec<NodeId>, Box<dyn Error>> {
        let named = from_fn(|| args.next_pos()).map(id).collect::<Result<Vec<_>, _>>()?;
        Ok(if named.is_empty() { self.cluster.ids() } else { named })
    }
}

/// Parses the options of `cluster`: `pre_vote=false`, `check_quorum=false`, `reads=lease`, and
/// limits by name.
fn config(args: &mut ArgumentConsumer<'_>) -> Result<Config, Box<dyn Error>> {
    let mut limit = |name: &str, default: usize| -> Result<usize, Box<dyn Error>> {
        Ok(args.take_key(name).map_or(Ok(default), str::parse)?)
    };
    let limits = Limits {
        message_bytes_max: limit("message_bytes", 1 << 20)?,
        inflight_messages_max: limit("inflight_messages", 512)?,
        inflight_bytes_max: limit("inflight_bytes", 1 << 24)?,
        uncommitted_bytes_max: limit("uncommitted_bytes", 1 << 24)?,
        cached_bytes_max: limit("cached_bytes", 1 << 24)?,
        apply_bytes_max: limit("apply_bytes", 1 << 20)?,
    };
    let mut flag = |name: &str| -> Result<bool, Box<dyn Error>> {
        Ok(args.take_key(name).map_or(Ok(true), str::parse)?)
    };
    Ok(Config {
        pre_vote: flag("pre_vote")?,
        check_quorum: flag("check_quorum")?,
        reads: match args.take_key("reads") {
            Some("lease") => ReadPolicy::Lease,
            _ => ReadPolicy::Quorum,
        },
        limits,
        seed: 1,
        ..consensus::suite::config(NodeId(1))
    })
}

/// Parses the arguments of the `message` command:
///
/// `append previous=1@1 entries="2@1,3@1" commit=1`, `accepted matched=3`, `rejected refused=3
/// hint=1@1`, `heartbeat commit=3`, `vote last=3@1`, `pre-vote last=3@1`, `granted`, `pre-granted`,
/// `timeout-now`, `snapshot at=5@2 voters="1,2,3"`, `echo round=3`.
fn parse_message(args: &mut ArgumentConsumer<'_>) -> Result<Message, Box<dyn Error>> {
    let mut key = |name: &str| args.take_key(name).ok_or(format!("{name}=… is missing"));
    let from = id(key("from")?)?;
    let to = id(key("to")?)?;
    let term = Some(Term(key("term")?.parse()?));
    let kind = args.next_pos().ok_or("the kind of the message is missing")?;
    let mut key = |name: &str| args.take_key(name).ok_or(format!("{name}=… is missing"));
    let committed = Position::default();
    let body = match kind {
        "append" => Body::Append {
            previous: position(key("previous")?)?,
            entries: key("entries")?
                .split(',')
                .filter(|entry| !entry.is_empty())
                .map(|entry| {
                    let Position { term, index } = position(entry)?;
                    Ok(Entry { kind: EntryKind::Normal, term, index, data: Bytes::new() })
                })
                .collect::<Result<_, Box<dyn Error>>>()?,
            commit: Index(key("commit")?.parse()?),
        },
        "accepted" => Body::AppendAccepted { matched: Index(key("matched")?.parse()?) },
        "rejected" => Body::AppendRejected {
            refused: Index(key("refused")?.parse()?),
            hint: position(key("hint")?)?,
        },
        "heartbeat" => {
            Body::Heartbeat { commit: Index(key("commit")?.parse()?), context: Bytes::new() }
        }
        "vote" => Body::Vote { last: position(key("last")?)?, transfer: false, committed },
        "pre-vote" => Body::PreVote { last: position(key("last")?)?, transfer: false, committed },
        "granted" => Body::VoteAnswer { granted: true, committed },
        "pre-granted" => Body::PreVoteAnswer { granted: true, committed },
        "timeout-now" => Body::TimeoutNow,
        "echo" => {
            let round: u64 = key("round")?.parse()?;
            Body::HeartbeatAnswer { context: Bytes::copy_from_slice(&round.to_le_bytes()) }
        }
        "snapshot" => {
            let voters = ids(key("voters")?)?;
            let conf_state = ConfState { voters, ..ConfState::default() };
            Body::Snapshot { marker: Marker { position: position(key("at")?)?, conf_state } }
        }
        _ => return Err(format!("unknown message {kind}").into()),
    };
    Ok(Message { from, to, term, body })
}

fn position(words: &str) -> Result<Position, Box<dyn Error>> {
    let (index, term) = words.split_once('@').ok_or("a position is index@term")?;
    Ok(Position { term: Term(term.parse()?), index: Index(index.parse()?) })
}

fn ids(words: &str) -> Result<Vec<NodeId>, Box<dyn Error>> {
    words.split(',').map(id).collect()
}

fn id(word: &str) -> Result<NodeId, Box<dyn Error>> {
    Ok(NodeId(word.parse()?))
}

fn node(args: &mut ArgumentConsumer<'_>) -> Result<NodeId, Box<dyn Error>> {
    id(args.next_pos().ok_or("a member's ID is missing")?)
}

fn number(args: &mut ArgumentConsumer<'_>) -> Result<u64, Box<dyn Error>> {
    Ok(args.next_pos().ok_or("a number is missing")?.parse()?)
}
