//! Tests of mixed clusters. This file holds their shared fixtures.

mod files;
mod patch_releases;
mod rules;
mod transitions;
mod v2;

use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use backend::{MemBackend, MemDisk};
use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmType, TxnRequest};
use units::EntryKind;

use super::alarms::alarm_command;
use super::users::{auth_setup_commands, with_user};
use super::world::{CONFIG, World};
use crate::mixed::seed;
use crate::{
    AppliedBatch, Command, CommonVersion, Halt, Level, Outcome, Refusal, ReplicatedState, Version,
};

/// Returns a new member of an etcd `3.minor` cluster, before its first entry.
fn seeded(minor: u16) -> World {
    let disk = MemDisk::new();
    let backend = MemBackend::open(&disk).unwrap();
    seed(&backend, Version::etcd(minor)).unwrap();
    World {
        machine: ReplicatedState::open(Arc::new(backend), CONFIG).unwrap(),
        disk,
        ..World::new()
    }
}

/// Returns a member of an etcd `3.minor` cluster that has applied the cluster version.
fn mixed(minor: u16) -> World {
    let mut world = seeded(minor);
    assert_eq!(world.run_from_etcd(set_etcd_version(minor)), Ok(Outcome::Done));
    world
}

/// Like [`mixed`], with authentication enabled. The user `ann` can write the keys from `a` to `c`,
/// and read none.
fn mixed_with_auth(minor: u16) -> World {
    let mut world = mixed(minor);
    for command in auth_setup_commands() {
        assert_eq!(world.run_from_etcd(command), Ok(Outcome::Done));
    }
    world
}

fn set_etcd_version(minor: u16) -> Command {
    CommonVersion { version: Version::etcd(minor), level: Level::FIRST }.command()
}

fn txn(request: TxnRequest) -> Command {
    Command { txn: Some(request), ..Command::default() }
}

/// Encodes a v2 API request with ID 9 as etcd does, including a field that is zero.
fn v2_request(method: &str, path: &str, value: &str) -> Vec<u8> {
    let mut bytes = alloc::vec![1 << 3, 9];
    for (field, text) in [(2, method), (3, path), (4, value)] {
        prost::encoding::string::encode(field, &text.to_string(), &mut bytes);
    }
    bytes.extend([5 << 3, 0]);
    bytes
}

fn url(id: u64) -> String {
    format!("http://m{id}:2380")
}

impl World {
    fn apply_bytes(&mut self, data: Vec<u8>) -> Result<AppliedBatch, Halt> {
        let entry = self.entry(EntryKind::Normal, data);
        self.machine.apply_group(self.now, &[entry], &|_| true)
    }

    /// Applies a command as etcd encodes it, without the level marker.
    fn apply_from_etcd(&mut self, mut command: Command) -> Result<AppliedBatch, Halt> {
        command.header.get_or_insert_default().id = 7;
        self.apply_bytes(command.encode_to_vec())
    }

    fn run_from_etcd(&mut self, command: Command) -> Result<Outcome, Refusal> {
        self.apply_from_etcd(command).unwrap().completions.remove(0).result
    }

    /// Adds the header of a user that has just logged in to a command.
    fn as_user(&self, user: &str, command: Command) -> Command {
        with_user(user, self.published().auth.revision(), command)
    }

    fn raise_alarm(&mut self, kind: AlarmType) {
        self.run(alarm_command(AlarmAction::Activate, 1, kind)).unwrap();
    }
}
