//! Tests of the release archive: its contents, and running its binaries as systemd services.

mod archive;
mod mounts;
mod service;
