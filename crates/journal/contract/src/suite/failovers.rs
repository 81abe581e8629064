//! Tests which journal writes survive a database failover.

use units::Term;

use super::{
    FENCE, FENCED, OTHER, World, append, batch, checkpoint, commands, create_with_leader,
    has_pieces, head, put_pieces, read,
};
use crate::Error;

/// After a failover, one call can fail on the old connection, and another on a connection pooler's
/// old connection.
const ATTEMPTS: usize = 3;

pub(super) fn acknowledged_writes_survive_a_failover(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "failed over");
    append(journal, 2, 4);
    let stored = checkpoint(1, 3);
    put_pieces(journal, stored);
    journal.put_checkpoint(FENCE, stored).expect("the checkpoint is complete");
    journal.trim(FENCE).expect("the fence holds");
    let acknowledged = append(journal, 5, 6);

    world.withhold_durability();
    let uncertain = journal.append(FENCE, &batch(7, 8));
    assert_ne!(uncertain, FENCED);
    world.fail_over();
    assert!((0..ATTEMPTS).any(|_| journal.head().is_ok()), "the journal connects again");

    let found = head(journal);
    match uncertain {
        Ok(head) => assert_eq!(found, head),
        Err(_) => assert!(found == acknowledged || found.last.0 == 8, "{found:?}"),
    }
    match journal.append(FENCE, &batch(7, 8)) {
        Ok(_) => assert_eq!(found, acknowledged),
        Err(error) => assert_eq!((error, found.last.0), (Error::Fenced, 8)),
    }
    let seen = append(journal, 9, 9);
    assert_eq!(read(journal, 4, usize::MAX).entries, commands(4, 9));
    assert!(has_pieces(journal, stored));
    world.connect("failed over").acquire(&seen, Term(2), OTHER).expect("the head is unchanged");
    assert_eq!(journal.append(FENCE, &batch(11, 11)), FENCED);
}
