//! Replaces the data of a member with a copy that a majority of the voters confirms.
//!
//! ```text
//!   the member (`fetch`)             the other voters (`lending`)
//!   Prepare ───────────────────────► each waits for the mark
//!   Mark ──────────────────────────► one proposes it; each keeps its state after that entry
//!   Digest ────────────────────────► each hashes that state; a majority must agree
//!   Push, Push, … ─────────────────► one of the majority reads that state in chunks,
//!   (`delivery`) ◄────────────────── and sends each to the member's peer URL
//!   hashes the copy in a second engine, and compares
//! ```
//!
//! A running member then installs the copy by `online`. A member that cannot run uses `rescue`.
//!
//! # Invariants
//!
//! - The member's own data has no vote, and is not changed before the copy is verified.
//! - No answer to a step contains keys, values or users, because the caller may be no member.
//! - The mark changes no state, so it needs no command level.

mod delivery;
mod fetch;
mod lending;
mod mark;
mod online;
mod rescue;
mod wire;

pub(crate) use self::lending::{Loans, expire_loans};
pub(crate) use self::online::{Repairs, repair_when_named};
pub use self::rescue::{Rescue, fit_log};
use crate::disks::Scratch;
use crate::error::Unrepaired;
use crate::peers::ask::{Answer, Nothing};
use crate::peers::steps::{Action, Delivery, Digest, Roster, Step};
use crate::upkeep::Upkeep;

const DONE: Answer = Answer::Done(Nothing {});
const PENDING: Answer = Answer::Pending(Nothing {});

impl Upkeep {
    /// Does this member's share of a repair; `None` if the step is not known.
    pub(crate) async fn answer_step(&self, step: Step) -> Option<Answer> {
        let answer = match Action::try_from(step.action).ok()? {
            Action::Roster => Ok(Answer::Roster(Roster::of(&self.latest.published().members))),
            Action::Prepare => self.prepare_loan(step),
            Action::Mark => self.propose_mark(step.repair).await,
            Action::Digest => self.lend_digest(step).await,
            Action::Chunk => Err(Unrepaired::because(
                "it sends a copy only to a peer URL; upgrade the member that is repaired",
            )),
            Action::Push => self.push_chunk(step).await,
            Action::Release => Ok(self.loans.release(step)),
            Action::Begin => self.begin_repair(),
            Action::Outcome => self.repair_outcome().await,
        };
        Some(answer.unwrap_or_else(|Unrepaired(why)| Answer::Unrepaired(why)))
    }
}
