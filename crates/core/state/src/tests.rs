//! Tests of the whole crate, on the in-memory engine.

mod admission;
mod alarms;
mod backups;
mod crash;
mod database;
mod descriptions;
mod imported;
mod keys;
mod large;
mod leases;
mod levels;
mod limits;
mod members;
mod mixed;
mod ranges;
mod recorded_responses;
mod retention;
mod streams;
mod timelines;
mod txns;
mod users;
mod v2;
mod world;
