//! Tests of the backup ledger, the cluster's replicated record of its backups and of corrupt
//! members.

use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use recovery::ledger::{BackupLedger, Corruption};

use super::world::World;
use crate::{Command, Level, OwnCommand, Refusal};

fn ledger(world: &World) -> BackupLedger {
    world.published().backup_ledger().expect("no faults")
}

/// Applies an alarm request for member 7, and returns the index of its entry.
fn alarm(world: &mut World, action: AlarmAction, alarm: AlarmType) -> u64 {
    let request = AlarmRequest { action: action.into(), member_id: 7, alarm: alarm.into() };
    world.run(Command { alarm: Some(request), ..Command::default() }).expect("it is valid");
    world.published().applied.index.0
}

#[test]
fn the_ledger_stays_empty_below_its_command_level() {
    let mut world = World::new();
    world.raise_level(Level::SHARED_SETTINGS);
    assert_eq!(world.run(OwnCommand::RecordBackup(5).into()).err(), Some(Refusal::Unsupported));
    alarm(&mut world, AlarmAction::Activate, AlarmType::Corrupt);
    assert_eq!(ledger(&world), BackupLedger::default());
}

#[test]
fn the_ledger_is_updated_during_alarms_without_creating_a_revision() {
    let mut world = World::new();
    world.raise_level(Level::BACKUPS);
    let index = alarm(&mut world, AlarmAction::Activate, AlarmType::Corrupt);
    alarm(&mut world, AlarmAction::Activate, AlarmType::Corrupt);
    alarm(&mut world, AlarmAction::Activate, AlarmType::Nospace);
    world.run(OwnCommand::RecordBackup(5).into()).expect("no alarm forbids it");
    assert_eq!(ledger(&world).corruptions, [Corruption { member: 7, index }]);

    let index = alarm(&mut world, AlarmAction::Deactivate, AlarmType::Corrupt);
    let world = world.restart(0);
    assert_eq!(ledger(&world).corruptions, [Corruption { member: 7, index }]);
    assert_eq!((ledger(&world).identities, world.revision()), ([5].into(), 1));
}
