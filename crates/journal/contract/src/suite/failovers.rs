//! Tests which writes to a journal survive a database failover.

use units::Term;

use super::{
    FENCE, FENCED, OTHER_MEMBER, World, append, batch, checkpoint, create_with_leader, has_pieces,
    head, put_pieces, read, test_entries,
};
use crate::Error;

/// The number of calls within which the journal must reconnect after a failover. One call can fail
/// on the old connection, and another on a connection pooler's old connection.
const RECONNECT_ATTEMPTS: usize = 3;

pub(super) fn acknowledged_writes_survive_a_failover(world: &mut dyn World) {
    let journal = &mut *create_with_leader(world, "failed over");
    append(journal, 2, 4);
    let stored = checkpoint(1, 3);
    put_pieces(journal, stored);
    journal.put_checkpoint(FENCE, stored).expect("the checkpoint is complete");
    journal.trim(FENCE).expect("the fence must still be current");
    let acknowledged = append(journal, 5, 6);

    world.withhold_durability();
    let uncertain_append = journal.append(FENCE, &batch(7, 8));
    assert_ne!(uncertain_append, FENCED);
    world.fail_over();
    assert!(
        (0..RECONNECT_ATTEMPTS).any(|_| journal.head().is_ok()),
        "the journal must reconnect after a failover"
    );

    let head_after_failover = head(journal);
    match uncertain_append {
        Ok(head) => assert_eq!(head_after_failover, head),
        Err(_) => assert!(
            head_after_failover == acknowledged || head_after_failover.last.0 == 8,
            "{head_after_failover:?}"
        ),
    }
    // A retry of the uncertain append succeeds only if the failover rolled it back.
    match journal.append(FENCE, &batch(7, 8)) {
        Ok(_) => assert_eq!(head_after_failover, acknowledged),
        Err(error) => assert_eq!((error, head_after_failover.last.0), (Error::Fenced, 8)),
    }
    let seen = append(journal, 9, 9);
    assert_eq!(read(journal, 4, usize::MAX).entries, test_entries(4, 9));
    assert!(has_pieces(journal, stored));
    world
        .connect("failed over")
        .acquire(&seen, Term(2), OTHER_MEMBER)
        .expect("the head is unchanged");
    assert_eq!(journal.append(FENCE, &batch(11, 11)), FENCED);
}
