#![doc = include_str!("../../../../docs/guide/rust-client.md")]
