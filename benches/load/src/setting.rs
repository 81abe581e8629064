//! Simulates slow disks, and network latency between members. Clients always connect without added
//! latency.

use std::io;
use std::time::Duration;

use clap::ValueEnum;
use harness::installed;
use integration::MemberNetwork;
use nemesis::{LinkQuality, SimulatedNetwork};

/// The binary built from `integration/clients/bench`, relative to the tools directory.
pub(crate) const GO_BENCH_BINARY: &str = "bin/client-bench";

/// Where a cluster runs.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub(crate) enum Setting {
    /// This machine's disk, and no distance.
    Local,
    /// Syncs take 2 ms longer, and a round trip takes 2 ms.
    Zones,
    /// Syncs take 10 ms longer.
    SlowDisks,
    /// A round trip takes 30 ms.
    Regions,
    /// A round trip takes 50 ms, and 2 % of all packets are lost.
    BadLink,
}

impl Setting {
    /// Returns the text that is appended to workload names in the report.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Local => "",
            Self::Zones => ", syncs and round trips of 2 ms",
            Self::SlowDisks => ", syncs of 10 ms",
            Self::Regions => ", round trips of 30 ms",
            Self::BadLink => ", over a bad link",
        }
    }

    /// Creates the members' networks, if this setting adds latency between them.
    pub(crate) fn create_networks(self, members: usize) -> io::Result<Option<SimulatedNetwork>> {
        let round_trip = match self {
            Self::Local | Self::SlowDisks => return Ok(None),
            Self::BadLink => return SimulatedNetwork::create(members, LinkQuality::BAD).map(Some),
            Self::Zones => Duration::from_millis(2),
            Self::Regions => Duration::from_millis(30),
        };
        let link = SimulatedNetwork::create(
            members,
            LinkQuality { delay: round_trip / 2, ..LinkQuality::PERFECT },
        )?;
        link.enable_jumbo_frames()?;
        Ok(Some(link))
    }

    /// Returns the wrapper command that runs a member in its network, and delays its fsync calls.
    pub(crate) fn command_prefix(self, network: Option<&MemberNetwork>) -> Vec<String> {
        let mut words = network.map(|network| network.prefix.clone()).unwrap_or_default();
        let delay = match self {
            Self::Local | Self::Regions | Self::BadLink => return words,
            Self::Zones => "2ms",
            Self::SlowDisks => "10ms",
        };
        words.push(installed(GO_BENCH_BINARY).display().to_string());
        words.extend(["slow-syncs", delay].map(str::to_owned));
        words
    }
}
