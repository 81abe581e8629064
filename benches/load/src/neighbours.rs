//! Measures how much each kind of greedy client delays a quiet one, and the members' memory.
//!
//! Each kind gets a new cluster, so that its memory and its unfinished requests do not count for
//! the next one. All clients use the leader. The quiet client is an ordinary gRPC client with its
//! own thread and connection. It connects from 127.0.0.1, which the kernel chooses for the loopback
//! interface. The greedy clients connect from 127.0.0.2, and are another user if there are users.

mod greedy;
mod table;

use std::time::{Duration, Instant};
use std::{array, thread};

use integration::Cluster;
use proto::etcdserverpb::{LeaseGrantRequest, PutRequest};

use crate::fill::fill;
use crate::lease::GRANT;
use crate::ordinary::{Destination, Stub};
use crate::pace::Stop;
use crate::paced;
use crate::pool::Pool;
use crate::report::plural;
use crate::request::{Cursor, Load};
use crate::usage::peak_resident;
use crate::users;
use crate::versus::{Side, VALUE_BYTES, attempt, leader_first, pids, start};
use crate::wire::{Broken, framed};

use greedy::KEYS;
pub use greedy::Kind;
use table::{LIMIT_MIB, Measurement, QUIET_REQUESTS};

/// The quiet client's requests per second. Five seconds give ten requests above the p99.
const QUIET_RATE: u32 = 200;

/// The keys of a small range.
const SMALL_RANGE: usize = 10;

/// The quiet client's lease. It lives longer than any run.
const LEASE: LeaseGrantRequest = LeaseGrantRequest { id: 1, ttl: 86_400 };

/// The timeout of the lease's grant, on an idle cluster.
const GRANT_MAX: Duration = Duration::from_secs(10);

/// How long the quiet client runs alone before the measurement.
const WARMUP: Duration = Duration::from_millis(500);

/// The members are killed when they have this much memory together, to protect the machine.
const RESIDENT_BYTES_MAX: u64 = 6 << 30;

/// How often the memory is read. A server allocates less than 100 MiB in this time.
const SAMPLE_EVERY: Duration = Duration::from_millis(20);

/// The greedy clients to measure, and how long.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Neighbours {
    /// The kinds of greedy clients.
    pub kinds: Vec<Kind>,
    /// The size of the cluster.
    pub members: usize,
    /// How long each kind runs.
    pub measured: Duration,
}

impl Neighbours {
    /// Measures both servers beside each kind. Passes each part of a Markdown table to `print` when
    /// it is known. Returns whether the tested server has met all goals.
    pub fn compare(
        &self,
        reference: Option<&Side>,
        tested: &Side,
        print: &mut dyn FnMut(&str),
    ) -> bool {
        let mut tested = tested.clone();
        if tested.server.is_etcdd() {
            tested.flags.push(format!("--memory-limit={LIMIT_MIB}MiB"));
        }
        print(&format!(
            "{} with {KEYS} keys; {QUIET_RATE} quiet requests a second for {:?}.\n\n",
            plural(self.members, "member"),
            self.measured,
        ));
        print(&table::heading());
        let (mut is_good, mut notes) = (true, Vec::new());
        for &kind in &self.kinds {
            let mut measure = |side: &Side| {
                let result = attempt(|| self.measure(side, kind));
                let found = match &result {
                    Ok(result) => result.notes(),
                    Err(reason) => vec![format!("FAILED: {reason}")],
                };
                let place = format!("{}, {}", kind.name(), side.name);
                notes.extend(found.iter().map(|note| format!("- {place}: {note}\n")));
                is_good &= result.is_ok();
                result.ok()
            };
            let other = reference.and_then(&mut measure);
            if let Some((side, other)) = reference.zip(other.as_ref()) {
                print(&other.line(kind, &side.name, [None; 3]));
            }
            if let Some(own) = measure(&tested) {
                // Without a greedy client, the order of two short latencies says nothing.
                let goals = own.goals(kind, other.as_ref().filter(|_| kind != Kind::Absent));
                is_good &= own.quiet.failed == 0 && !goals.contains(&Some(false));
                print(&own.line(kind, &tested.name, goals));
            }
        }
        print(&format!("\n{}", notes.concat()));
        is_good
    }

    fn measure(&self, side: &Side, kind: Kind) -> Result<Measurement, Broken> {
        let mut cluster = start(side, self.members);
        let leader = leader_first(&mut cluster).swap_remove(0);
        let (quiet, token) = prepare(&leader, kind)?;
        let stop = Stop::after(WARMUP + self.measured);
        let (leader, token, stop) = (&leader, token.as_deref(), &stop);
        thread::scope(|scope| {
            let quiet = scope.spawn(|| paced::run(&quiet, QUIET_RATE, stop, ask_quietly));
            thread::sleep(WARMUP);
            let began = Instant::now();
            let spawn = |kind| scope.spawn(move || greedy::run(kind, leader, token, stop));
            let greedy: Vec<_> = kind.clients().into_iter().map(spawn).collect();
            // Requests that the greedy clients leave behind can still raise the memory.
            let is_over = || stop.is_reached() && quiet.is_finished();
            let memory = watch_memory(&mut cluster, stop, is_over);
            let measured = self.measured.min(began.elapsed());
            stop.now();
            let greedy = greedy.into_iter().map(|client| {
                client.join().unwrap_or_else(|_| Err(Broken("a client has panicked".to_owned())))
            });
            let greedy: Vec<_> = greedy.collect();
            let requests = quiet.join().expect("the quiet client does not panic")?;
            let (peak_bytes, was_killed) = memory?;
            let of_each = array::from_fn(|at| {
                let own = requests.iter().filter(|timed| timed.number % QUIET_REQUESTS.len() == at);
                paced::outcome(own, began..)
            });
            Ok(Measurement {
                quiet: paced::outcome(&requests, began..),
                of_each,
                greedy: greedy.into_iter().collect::<Result<_, _>>()?,
                measured,
                peak_bytes,
                was_killed,
            })
        })
    }
}

/// Writes the keys, grants the lease, and adds users if the kind needs them. Returns the quiet
/// client's destination and the greedy clients' token.
fn prepare(leader: &str, kind: Kind) -> Result<(Destination, Option<String>), Broken> {
    let endpoints = vec![leader.to_owned()];
    let mut pool = Pool::open(&endpoints, 1)?;
    fill(&mut pool, 0, KEYS, VALUE_BYTES, &[])?;
    let granted = pool.ask(GRANT, &framed(&LEASE), GRANT_MAX);
    granted.map_err(|failure| Broken(format!("{GRANT}: {failure}")))?;
    let (mut token, mut greedy) = (None, None);
    if kind.clients().contains(&Kind::Logins) {
        let root = users::enable(&mut pool)?;
        token = Some(users::token(&mut pool, root)?);
        greedy = Some(users::token(&mut pool, users::CLIENT)?);
    }
    rustix::fs::sync();
    Ok((Destination { endpoints, connections: 1, token }, greedy))
}

/// The quiet client sends the [`QUIET_REQUESTS`] in turn.
async fn ask_quietly(mut stub: Stub, number: usize) -> Result<(), String> {
    let mut cursor = Cursor::new(number);
    match number % QUIET_REQUESTS.len() {
        0 => {
            let from = cursor.rng.usize(..KEYS - SMALL_RANGE);
            stub.expect_keys(greedy::range_of(from, SMALL_RANGE), SMALL_RANGE).await
        }
        1 => stub.ask(Load::Get { keys: KEYS, serializable: false }, &mut cursor).await,
        2 => {
            let value = vec![b'v'; VALUE_BYTES].into();
            stub.put(PutRequest { key: "quiet".into(), value, ..PutRequest::default() }).await
        }
        _ => stub.keep_alive(LEASE.id).await,
    }
}

/// Waits until the measurement is over, or kills the members at [`RESIDENT_BYTES_MAX`]. Returns the
/// most memory that one member has had, and whether the members were killed.
fn watch_memory(
    cluster: &mut Cluster,
    stop: &Stop,
    is_over: impl Fn() -> bool,
) -> Result<(u64, bool), Broken> {
    let pids = pids(cluster);
    loop {
        thread::sleep(SAMPLE_EVERY);
        let peaks = pids.iter().map(|&pid| peak_resident(pid)).collect::<Result<Vec<u64>, _>>()?;
        let is_excessive = peaks.iter().sum::<u64>() > RESIDENT_BYTES_MAX;
        if is_excessive {
            stop.now();
            for member in &mut cluster.members {
                member.kill();
            }
        }
        if is_excessive || is_over() {
            return Ok((peaks.into_iter().max().unwrap_or(0), is_excessive));
        }
    }
}
