//! Tests of command levels, which let members that run different etcdd releases apply the same log.

use alloc::string::ToString;
use alloc::sync::Arc;

use backend::MemBackend;
use prost::Message;
use proto::etcdserverpb::DowngradeVersionTestRequest;
use units::EntryKind;

use super::world::{CONFIG, VERSION, World};
use crate::{
    Command, CommonVersion, Config, Halt, Level, Outcome, Refusal, ReplicatedState, Version,
    decode, encode,
};

fn set_level(level: u16) -> Command {
    CommonVersion { version: VERSION, level: Level(level) }.command()
}

fn level_1_command() -> Command {
    let downgrade_version_test = Some(DowngradeVersionTestRequest { ver: "3.7.0".into() });
    Command { downgrade_version_test, ..Command::default() }
}

#[test]
fn a_command_is_refused_until_the_cluster_reaches_its_level() {
    let mut world = World::new();
    assert_eq!(world.run(level_1_command()), Err(Refusal::Unsupported));
    assert_eq!(world.run(set_level(1)), Ok(Outcome::Done));
    assert_eq!(world.run(level_1_command()), Ok(Outcome::Done));
    // A newly elected leader may propose a lower level, which has no effect.
    assert_eq!(world.run(set_level(0)), Ok(Outcome::Done));
    assert_eq!(world.published().level, Level(1));
    let world = world.restart(usize::MAX);
    assert_eq!(world.published().level, Level(1));
    assert_eq!(world.published().cluster_version, Some(VERSION));
}

#[test]
fn a_release_that_is_too_old_halts_with_the_reason() {
    let older = Config { level: Level::FIRST, ..CONFIG };
    let mut world = World::with(older);
    world.put("a", "1");
    let entry = world.entry(EntryKind::Normal, encode(&set_level(1)).to_vec());
    let halt = world.machine.apply(world.now, &[entry]).map(|_| ()).expect_err("it is too old");
    assert_eq!(halt, Halt::TooOld { level: Level(1), known: Level(0) });
    assert!(halt.to_string().contains("too old"));
    // Nor can it open a state that a newer release has written.
    let mut world = World::new();
    world.run(set_level(1)).expect("it is known");
    let World { disk, machine, .. } = world;
    disk.crash(usize::MAX);
    drop(machine);
    let backend = MemBackend::open(&disk).expect("the disk is not in use");
    let opened = ReplicatedState::open(Arc::new(backend), older).map(|_| ());
    assert_eq!(opened, Err(Halt::TooOld { level: Level(1), known: Level(0) }));
}

/// The first release decodes entries as plain protobuf messages, and would skip a command that it
/// does not know. So such an entry must fail to decode.
#[test]
fn the_first_release_cannot_decode_entries_that_need_a_level() {
    for command in [set_level(1), set_level(7), level_1_command()] {
        let entry = encode(&command);
        assert!(Command::decode(entry.clone()).is_err());
        assert_eq!(decode(entry), Ok(command));
    }
    let plain = set_level(0);
    assert_eq!(encode(&plain), plain.encode_to_vec());
    assert_eq!(plain.cluster_version_set.expect("it sets it").ver, "3.7.0");
    let stored = CommonVersion { version: VERSION, level: Level(1) }.to_string();
    assert_eq!(stored, "3.7.0+1");
    // The first release cannot parse this version, so it cannot open such a state either.
    assert_eq!("3.7.0+1".parse::<Version>(), Err(()));
}

#[test]
fn the_level_is_raised_once_all_members_support_it() {
    let mut world = World::new();
    let known = |level| Some(CommonVersion { version: VERSION, level: Level(level) });
    let agreed = |world: &World, known: &[_]| world.published().agreed(known);
    let unknown = Version { major: 3, minor: 0, patch: 0 };
    let oldest = CommonVersion { version: unknown, level: Level::FIRST };
    assert_eq!(agreed(&world, &[known(1), None, known(1)]), Some(oldest));
    assert_eq!(agreed(&world, &[known(1), known(0), known(2)]), known(0));
    assert_eq!(agreed(&world, &[known(3), known(1), known(2)]), known(1));
    world.run(set_level(1)).expect("it is known");
    for silent_or_older in [None, known(0), known(1)] {
        assert_eq!(agreed(&world, &[known(1), silent_or_older]), None);
    }
    assert_eq!(agreed(&world, &[known(2), known(2)]), known(2));
}
