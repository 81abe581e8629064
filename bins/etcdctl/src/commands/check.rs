//! The commands `check perf` and `check datascale`: they write keys, measure, and delete the keys.

mod load;
mod memory;
mod results;

use std::time::Duration;

use client::{Client, Compaction, Delete, Error, Get, Keys};
use go::quote;
use tokio::runtime::Runtime;

use crate::call::Call;
use crate::failure::{Exit, Failure, write_out};
use crate::flags::{Flag, FlagType};
use crate::signals::until_signal;

use load::{Amount, Load};

pub(crate) static PERF_FLAGS: [Flag; 4] = flags("/etcdctl-check-perf/");
pub(crate) static DATASCALE_FLAGS: [Flag; 4] = flags("/etcdctl-check-datascale/");

/// The shortest timeout of a check's requests. etcd allows this time for each step of its cleanup.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(crate) fn perf(call: &Call) -> Result<(), Failure> {
    let Size { clients, rate, .. } = Size::parse(call.flags.string("load"))?;
    let check = Check::prepare(call, "'")?;
    let amount = Amount::PerSecond(rate);
    let load = Load { prefix: check.prefix, clients, amount, key_bytes: 256, value_bytes: 1024 };
    let results = Runtime::new()?.block_on(load.run(&check.client))?;
    call.wait(until_signal(async {
        match check.delete().await {
            Ok(revision) => check.compact(revision).await?,
            Err(why) => print(&format!("FAIL: Cleanup failed during key deletion: ERROR({why})"))?,
        }
        check.defragment().await
    }))??;
    results.verdict(rate).map_or_else(|report| Err(fail(&report)), |report| print(&report))
}

pub(crate) fn datascale(call: &Call) -> Result<(), Failure> {
    let Size { clients, keys, .. } = Size::parse(call.flags.string("load"))?;
    let check = Check::prepare(call, "")?;
    let before = resident_bytes(call, "before")?;
    let amount = Amount::Total(keys);
    let load = Load { prefix: check.prefix, clients, amount, key_bytes: 512, value_bytes: 512 };
    print(&format!(
        "Start data scale check for work load [{keys} key-value pairs, {} bytes per key-value, \
         {clients} concurrent clients].",
        load.key_bytes + load.value_bytes
    ))?;
    let results = Runtime::new()?.block_on(load.run(&check.client))?;
    let after = results.check_complete().and_then(|()| resident_bytes(call, "after"));
    // The keys are deleted even if the measurement has failed.
    call.wait(until_signal(async {
        check.compact(check.delete().await?).await?;
        check.defragment().await
    }))??;
    let used_mib = (after? - before) / f64::from(1 << 20);
    match results.errors() {
        Some(report) => Err(fail(&report)),
        None => print(&format!("PASS: Approximate system memory used : {used_mib:.2} MB.")),
    }
}

const fn flags(prefix: &'static str) -> [Flag; 4] {
    [
        Flag::new("auto-compact", FlagType::Bool, "discard the history of all keys afterwards"),
        Flag::new("auto-defrag", FlagType::Bool, "defragment each endpoint afterwards"),
        Flag::new("load", FlagType::String, "size of the load: s, m, l or xl").default("s"),
        Flag::new("prefix", FlagType::String, "unused prefix for the keys to write")
            .default(prefix),
    ]
}

/// The meaning of a value of `--load`.
struct Size {
    clients: u32,
    /// The puts per second of `check perf`.
    rate: u32,
    /// The puts of `check datascale`.
    keys: u32,
}

impl Size {
    fn parse(name: &str) -> Result<Self, Failure> {
        match name {
            "s" | "small" => Ok(Self { clients: 50, rate: 150, keys: 10_000 }),
            "m" | "medium" => Ok(Self { clients: 200, rate: 1000, keys: 100_000 }),
            "l" | "large" => Ok(Self { clients: 500, rate: 8000, keys: 1_000_000 }),
            "xl" | "xLarge" => Ok(Self { clients: 1000, rate: 15_000, keys: 3_000_000 }),
            _ => Err(Failure::feature(format!("unknown load option {}", name.escape_debug()))),
        }
    }
}

/// The steps before and after the load.
struct Check<'a> {
    call: &'a Call,
    client: Client,
    prefix: &'a str,
}

impl<'a> Check<'a> {
    /// Refuses a prefix with keys, because the cleanup would delete them. `mark` surrounds the
    /// command that the message suggests.
    fn prepare(call: &'a Call, mark: &str) -> Result<Self, Failure> {
        let (client, prefix) = (call.client()?, call.flags.string("prefix"));
        let count = Get::new(Keys::prefix(prefix.to_owned())).count_only();
        if call.answer(client.get(count))?.count > 0 {
            return Err(Failure::input(format!(
                "prefix {} has keys. Delete with {mark}etcdctl del --prefix {}{mark} first",
                quote(prefix.as_bytes()),
                prefix.escape_debug()
            )));
        }
        let timeout = call.settings()?.command_timeout.max(TIMEOUT_MIN);
        Ok(Self { call, client: client.with_timeout(Some(timeout)), prefix })
    }

    /// Returns the revision of the deletion.
    async fn delete(&self) -> Result<i64, Error> {
        let answer = self.client.delete(Delete::new(Keys::prefix(self.prefix.to_owned()))).await?;
        Ok(answer.header.unwrap_or_default().revision)
    }

    async fn compact(&self, revision: i64) -> Result<(), Failure> {
        if self.call.flags.bool("auto-compact") {
            print(&format!("Compacting with revision {revision}"))?;
            self.client.compact(revision, Compaction::Physical).await?;
            print(&format!("Compacted with revision {revision}"))?;
        }
        Ok(())
    }

    async fn defragment(&self) -> Result<(), Failure> {
        if self.call.flags.bool("auto-defrag") {
            for endpoint in self.client.endpoints() {
                let name = quote(endpoint.as_bytes());
                print(&format!("Defragmenting {name}"))?;
                self.client.separate(vec![endpoint.clone()])?.defragment().await?;
                print(&format!("Defragmented {name}"))?;
            }
        }
        Ok(())
    }
}

fn resident_bytes(call: &Call, moment: &str) -> Result<f64, Failure> {
    call.wait(memory::resident_bytes(call.settings()?))?.map_err(|why| {
        let metric = memory::METRIC;
        fail(&format!("{why}\nFAIL: Could not read {metric} {moment} the put operations."))
    })
}

fn print(lines: &str) -> Result<(), Failure> {
    write_out(format!("{lines}\n").as_bytes())
}

/// Prints the report of a failed check. etcd prints it to standard output, too.
fn fail(report: &str) -> Failure {
    print(report).err().unwrap_or(Failure::silent(Exit::Error))
}
