//! The `--time`, `--from-time` and `--to-time` flags, which select a past revision by wall-clock
//! time.
//!
//! The times come from the time map that members and backups record.

use backup::{BackupName, BackupSelection, BackupStore, PastTime, RestorePoint};
use client::Client;
use futures_util::future::join_all;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use proto::historypb::TimesResponse;
use recovery::times::{AmbiguityCause, AmbiguousTime, TOLERANCE_S, TimeMap};

use crate::call::CommandCall;
use crate::failure::{CliFailure, ExitKind};
use crate::flags::{Flag, FlagType};
use crate::global::GlobalSettings;
use crate::offline::open_backup;

pub(crate) const TIME: Flag =
    Flag::new("time", FlagType::String, "like --rev, by time: 10m (ago), 15:04 or a timestamp");
pub(crate) const FROM_TIME: Flag = Flag::new(
    "from-time",
    FlagType::String,
    "like --from-rev, by time: 10m (ago), 15:04 or a timestamp",
);
pub(crate) const TO_TIME: Flag = Flag::new("to-time", FlagType::String, "like --to-rev, by time");

/// The value of a time flag.
#[derive(Clone, Copy)]
pub(crate) struct TimeFlag {
    time: PastTime,
    /// The prefix of the flag's name: `from-`, `to-` or empty.
    flag_prefix: &'static str,
}

/// The result of looking up a time in a time map.
pub(crate) struct TimeLookup {
    /// The revision that was current at the requested time, if the map determines it.
    pub(crate) revision: Result<i64, AmbiguousTime>,
    /// The requested time, in Unix seconds.
    requested_s: i64,
    now_s: i64,
    flag_prefix: &'static str,
}

/// Opens a cluster or an offline source. Returns its client and the revision to read: the revision
/// at `time` if that is set, and `revision` otherwise.
pub(crate) fn open(
    call: &CommandCall,
    settings: &GlobalSettings,
    revision: i64,
    time: Option<TimeFlag>,
) -> Result<(Client, i64), CliFailure> {
    let Some(offline) = &settings.offline else {
        let client =
            if settings == call.settings()? { call.client()? } else { call.client_with(settings)? };
        let revision =
            time.map_or(Ok(revision), |time| time.resolve_in_cluster(call, &client)?.report())?;
        return Ok((client, revision));
    };
    match (time, offline.backups()?) {
        (None, _) => Ok((offline.open(call.runtime()?, revision)?, revision)),
        (Some(time), Some(store)) => {
            let selection = time.resolve_in_backups(call, &store, None, None)?;
            Ok((open_backup(call.runtime()?, &store, selection.point())?, selection.revision))
        }
        (Some(time), None) => Err(time.unsupported(&offline.name())),
    }
}

/// Fetches the time map of every reachable endpoint, because one member's map can fill the gaps in
/// another's. Returns nothing if there is only one endpoint.
pub(crate) fn fetch_all_time_maps(
    call: &CommandCall,
    client: &Client,
) -> Result<Vec<TimesResponse>, CliFailure> {
    let settings = call.settings()?;
    let timeout = Some(settings.dial_timeout.min(settings.command_timeout));
    let endpoints = client.endpoints().iter().filter(|_| client.endpoints().len() > 1);
    let requests = endpoints
        .map(async |endpoint| client.at(endpoint)?.with_timeout(timeout).revision_times().await);
    Ok(call.block_on(join_all(requests))?.into_iter().flatten().flatten().collect())
}

/// Handles a time of day that the user may have read from either of two clocks, which are `skew_s`
/// apart. If they select different revisions, a command that writes must not guess.
fn check_skew(
    call: &CommandCall,
    skew_s: i64,
    by_member_clock: i64,
    by_local_clock: Option<i64>,
) -> Result<(), CliFailure> {
    if by_local_clock == Some(by_member_clock) {
        return Ok(());
    }
    let skew = format!("times follow the member's clock, which is {skew_s}s off this one");
    if call.flags.command != ["rollback"] {
        eprintln!("Warning: {skew}");
        return Ok(());
    }
    let local = by_local_clock.map(|revision| format!("\n  --rev {revision}  (by this clock)"));
    let message = format!(
        "{skew}; replace --time with:\n  --rev {by_member_clock}  (by the member's clock){}",
        local.unwrap_or_default()
    );
    Err(CliFailure::new(ExitKind::Error, message))
}

/// Formats a Unix time in the local time zone, in a form that the time flags accept.
pub(crate) fn format_time(second: i64) -> String {
    Timestamp::from_second(second).map_or_else(
        |_| second.to_string(),
        |time| time.display_with_offset(TimeZone::system().to_offset(time)).to_string(),
    )
}

impl TimeFlag {
    /// Parses the `--{flag_prefix}time` flag, if it is set.
    pub(crate) fn read(
        call: &CommandCall,
        flag_prefix: &'static str,
    ) -> Result<Option<Self>, CliFailure> {
        let flag = format!("{flag_prefix}time");
        if !call.flags.is_set(&flag) {
            return Ok(None);
        }
        if call.flags.is_set(&format!("{flag_prefix}rev")) {
            return Err(CliFailure::bad_arguments(format!(
                "pass --{flag_prefix}rev or --{flag}, not both"
            )));
        }
        let text = call.flags.string(&flag);
        let invalid = |reason| CliFailure::bad_arguments(format!("--{flag} {text:?} {reason}"));
        Ok(Some(Self {
            time: PastTime::parse(text, &ZonedDateTime::now()).map_err(invalid)?,
            flag_prefix,
        }))
    }

    /// Looks up the time in one member's map. Also queries the other endpoints if that map has a
    /// gap or the member's clock is skewed.
    pub(crate) fn resolve_in_cluster(
        self,
        call: &CommandCall,
        client: &Client,
    ) -> Result<TimeLookup, CliFailure> {
        let first_response = call.request(client.revision_times())?;
        let now = Timestamp::now().as_second();
        let look_up = |response: TimesResponse| {
            let map = TimeMap::decode(&response.time_map);
            let lookup = self.resolve_in_map(&map, response.now_seconds);
            (lookup, (now - response.now_seconds).abs(), map)
        };
        let mut lookups = Vec::from_iter(first_response.map(look_up));
        if lookups
            .iter()
            .all(|(lookup, skew_s, _)| lookup.revision.is_err() || *skew_s > TOLERANCE_S)
        {
            lookups.extend(fetch_all_time_maps(call, client)?.into_iter().map(look_up));
        }
        // Prefer a member whose clock is accurate, and then one that has found a revision.
        let best = lookups
            .into_iter()
            .min_by_key(|candidate| (candidate.1 > TOLERANCE_S, candidate.0.revision.is_err()));
        let (lookup, skew_s, map) = best.ok_or_else(|| self.unsupported("this server"))?;
        // A relative time is the same on both clocks.
        if let (PastTime::At(_), Ok(revision)) = (self.time, &lookup.revision)
            && skew_s > TOLERANCE_S
        {
            let member_time_s = lookup.requested_s + lookup.now_s - now;
            let by_local_clock = map.revision_by_current_clock(member_time_s).ok();
            check_skew(call, skew_s, *revision, by_local_clock)?;
        }
        Ok(lookup)
    }

    /// Selects the backup and revision that a restore to this time would use, and prints the
    /// choice. Only `last_backup` and its ancestors count. `now` is a member's current time,
    /// if a member is running.
    pub(crate) fn resolve_in_backups(
        self,
        call: &CommandCall,
        store: &BackupStore,
        last_backup: Option<BackupName>,
        now: Option<i64>,
    ) -> Result<BackupSelection, CliFailure> {
        let now = Timestamp::from_second(now.unwrap_or_else(|| Timestamp::now().as_second()))?;
        let time = self.time.resolve(now);
        let selected =
            call.block_on(crate::offline::select(store, RestorePoint::Time(time, last_backup)))?;
        let selection = selected.map_err(crate::offline::explain_alternatives)?;
        let revision = selection.revision;
        let number = selection.backup.number;
        let time = format_time(time.as_second());
        selection.warnings.iter().for_each(|warning| eprintln!("Warning: {warning}"));
        if selection.is_of_earlier_history {
            eprintln!("Using revision {revision} for {time}, in the history of backup {number}");
        } else {
            eprintln!("Using revision {revision} for {time}");
        }
        Ok(selection)
    }

    fn resolve_in_map(self, map: &TimeMap, now: i64) -> TimeLookup {
        let (requested_s, revision) = match self.time {
            PastTime::Ago(seconds) => (now - seconds, map.revision_by_current_clock(now - seconds)),
            PastTime::At(time) => (time.as_second(), map.revision_of_date(time.as_second())),
        };
        TimeLookup { revision, requested_s, now_s: now, flag_prefix: self.flag_prefix }
    }

    fn unsupported(self, source: &str) -> CliFailure {
        CliFailure::bad_feature(format!(
            "{source} has no times of revisions; pass --{}rev (only a running etcdd and its \
             backups have times)",
            self.flag_prefix
        ))
    }
}

impl TimeLookup {
    /// Prints and returns the revision. If the time is ambiguous, fails and lists the nearest
    /// revisions.
    pub(crate) fn report(self) -> Result<i64, CliFailure> {
        let revision = *self.revision.as_ref().map_err(|ambiguous| self.failure(ambiguous))?;
        eprintln!("Using revision {revision} for {}", format_time(self.requested_s));
        Ok(revision)
    }

    fn failure(&self, AmbiguousTime { cause, nearest }: &AmbiguousTime) -> CliFailure {
        let reason = match cause {
            AmbiguityCause::AfterEnd if self.requested_s > self.now_s => "is in the future",
            cause => cause.description(),
        };
        let lines = String::from_iter(nearest.iter().map(|sample| {
            format!(
                "\n  --{}rev {}  ({})",
                self.flag_prefix,
                sample.revision,
                format_time(sample.second)
            )
        }));
        let time = format_time(self.requested_s);
        CliFailure::new(
            ExitKind::Error,
            format!("{time} {reason}; the nearest revisions are:{lines}"),
        )
    }
}
