#![doc = include_str!("../../../../docs/development/embedding.md")]
