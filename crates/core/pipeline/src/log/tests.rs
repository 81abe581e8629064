use alloc::format;
use alloc::string::String;
use alloc::vec;

use bytes::Bytes;
use raftlog::memory::Disk;
use raftlog::{Identity, Opened};
use units::{ClusterId, ConfState, EntryKind, Index, NodeId, Position, Term};

use super::*;

fn open(disk: &Disk) -> Opened {
    let identity = Identity { node: NodeId(1), cluster: ClusterId(2) };
    disk.create(identity).or_else(|_| disk.open()).expect("the disk is sound")
}

fn writer(disk: &Disk) -> LogWriter {
    LogWriter::new(open(disk).log)
}

/// Writes and syncs, as the log's thread does.
fn write_and_sync(
    writer: &mut LogWriter,
    work: impl IntoIterator<Item = LogWork>,
) -> Result<Vec<Event>, Fault> {
    let mut events = writer.write(work)?;
    events.extend(writer.sync()?);
    Ok(events)
}

fn append(ticket: u64, index: u64, sync: bool) -> LogWork {
    let data = Bytes::from_static(b"command");
    let entry = Entry { kind: EntryKind::Normal, term: Term(1), index: Index(index), data };
    let hard_state = HardState { term: Term(1), vote: None, commit: Index(index) };
    LogWork::Append {
        ticket: WriteTicket(ticket),
        entries: vec![entry],
        hard_state: Some(hard_state),
        sync,
    }
}

fn marker(index: u64) -> Marker {
    let conf_state = ConfState { voters: vec![NodeId(1)], ..ConfState::default() };
    Marker { position: Position { term: Term(1), index: Index(index) }, conf_state }
}

fn names(events: &[Event]) -> Vec<String> {
    let name = |event: &Event| match event {
        Event::Persisted { ticket } => format!("persisted {}", ticket.0),
        Event::SnapshotInstalled { marker } => format!("installed {}", marker.position.index),
        Event::Trimmed { marker } => format!("trimmed {}", marker.position.index),
        event => format!("{event:?}"),
    };
    events.iter().map(name).collect()
}

#[test]
fn queued_writes_share_one_sync() {
    let disk = Disk::new();
    let mut writer = writer(&disk);
    let work = (1..=3).map(|number| append(number, number, true));
    let events = write_and_sync(&mut writer, work).expect("the disk is sound");
    assert_eq!(names(&events), ["persisted 3"]);
    assert_eq!(disk.unsynced(), 0);
    disk.crash(0);
    assert_eq!(open(&disk).last.index, Index(3));
}

#[test]
fn a_write_that_needs_no_sync_is_persisted_with_the_next_one() {
    let disk = Disk::new();
    let mut writer = writer(&disk);
    let mut run = |work| names(&write_and_sync(&mut writer, [work]).expect("the disk is sound"));
    assert!(run(append(1, 1, false)).is_empty());
    assert!(disk.unsynced() > 0);
    assert_eq!(run(append(2, 2, true)), ["persisted 2"]);
    assert!(run(append(3, 3, false)).is_empty());
    run(LogWork::Finish);
    assert_eq!(disk.unsynced(), 0);
}

#[test]
fn trims_and_installs_are_reported_in_order() {
    let disk = Disk::new();
    let mut writer = writer(&disk);
    let work = [
        append(1, 1, false),
        append(2, 2, true),
        LogWork::Trim { marker: marker(1) },
        append(3, 3, true),
        LogWork::Install { marker: marker(9) },
        append(4, 10, true),
    ];
    let events = write_and_sync(&mut writer, work).expect("the disk is sound");
    let expected = ["persisted 2", "trimmed 1", "persisted 3", "installed 9", "persisted 4"];
    assert_eq!(names(&events), expected);
    disk.crash(0);
    let opened = open(&disk);
    assert_eq!((opened.marker, opened.last.index), (marker(9), Index(10)));
}

#[test]
fn a_disk_fault_acknowledges_no_write() {
    let disk = Disk::new();
    let mut writer = writer(&disk);
    let fault = Fault::Io { doing: "syncing".into(), error: "no such luck".into() };
    disk.fail(fault.clone());
    assert_eq!(write_and_sync(&mut writer, [append(1, 1, true)]).err(), Some(fault));
}
