//! Collects the cluster events that each member has recorded, such as elections and repairs, and
//! merges them into one list without duplicates.

use std::collections::BTreeMap;

use proto::autopilotpb::ClusterEvent;
use upkeep::peer_rpc::{PeerRequest, PeerResponse};

use crate::pilot::Pilot;

/// Reports with the same text that are less than this far apart describe the same event. The window
/// allows for clock skew and for lagging members.
const DEDUP_WINDOW_MS: u64 = 60_000;

/// Returns the events of all responding members, newest first. Member IDs in the texts are followed
/// by the member's last known name.
pub(crate) async fn list(pilot: &Pilot) -> Vec<ClusterEvent> {
    let mut reports = Vec::new();
    for (id, response) in pilot.query_all(PeerRequest::Events(())).await {
        let PeerResponse::Events(list) = response else { continue };
        reports.extend(list.events.into_iter().map(|event| ((id, event.is_firsthand), event)));
    }
    reports.sort_by_key(|(_, event)| event.time_ms);
    // Merge only reports from different reporters. If one reporter lists the same text twice, the
    // event happened twice.
    //
    // A report is firsthand if its member caused the event. Such a report counts as a separate
    // reporter, and its reason takes precedence.
    let mut merged: Vec<(Vec<_>, ClusterEvent)> = Vec::new();
    for (reporter, event) in reports {
        let recent = merged.iter_mut().rev();
        let mut recent =
            recent.take_while(|(_, entry)| entry.time_ms.abs_diff(event.time_ms) < DEDUP_WINDOW_MS);
        match recent.find(|(_, existing)| existing.text == event.text) {
            Some((reporters, existing)) if !reporters.contains(&reporter) => {
                reporters.push(reporter);
                if event.is_firsthand {
                    existing.reason = event.reason;
                    existing.is_firsthand = true;
                }
            }
            _ => merged.push((vec![reporter], event)),
        }
    }
    let mut events: Vec<_> = merged.into_iter().rev().map(|(_, event)| event).collect();
    let mut names = BTreeMap::from_iter(pilot.handle.cluster().removed_member_names());
    names.extend(
        pilot.registry_and_members().1.current.iter().map(|(id, entry)| (*id, entry.name.clone())),
    );
    for (id, name) in names.iter().filter(|(_, name)| !name.is_empty()) {
        let plain = format!("member {id}");
        let named = format!("member {id} ({name})");
        for text in events.iter_mut().flat_map(|event| [&mut event.text, &mut event.reason]) {
            *text = text.replace(&plain, &named);
        }
    }
    events
}
