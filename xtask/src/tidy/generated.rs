//! Checks that the committed code of the `.proto` files is current.

use super::{Violation, workspace::Workspace};

pub(super) fn check(_: &Workspace) -> Vec<Violation> {
    let advice = "the generated code is outdated: run `cargo xtask protos`";
    match crate::protos::outdated_crates() {
        Ok(crates) => crates.into_iter().map(|place| Violation::new(place, advice)).collect(),
        Err(error) => vec![Violation::new("the .proto files", error.to_string())],
    }
}
