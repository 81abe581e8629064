//! A fuzz target for what precedes the content of a snapshot: the headers of a resumed transfer and
//! of an image, and the first chunk of a checkpoint in a journal.

use bytes::{Buf, Bytes};
use fastrand::Rng;
use host::fuzzing::reencode_image_header;
use hosting::checkpoint;
use journal::{Checkpoint, CheckpointId, FaultKind, Journal, Memory, PIECE_BYTES_MAX};
use links::fuzzing::reencode_resume_header;
use units::{Index, Position, Term};

use crate::input::{number, several};

const IMAGE_FORMAT: &str = "lsm";

/// The magic and the version of a checkpoint.
const CHECKPOINT_PREFIX: &[u8] = b"etcddcp\x01";

/// Generates one of the two headers, or the first chunk of a checkpoint without its checksum.
pub(crate) fn header(random: &mut Rng) -> Vec<u8> {
    let field = |random: &mut Rng| number(random).to_le_bytes();
    let id_list = |random: &mut Rng| {
        let ids = several(random, 3, field);
        [&(ids.len() as u32).to_le_bytes()[..], ids.as_flattened()].concat()
    };
    match random.u8(..4) {
        0 => [b"\0resume", &field(random)[..], b"header"].concat(),
        1 => [b"\0image", IMAGE_FORMAT.as_bytes(), &[0], &field(random), b"header"].concat(),
        _ => {
            let id_lists = [(); 4].map(|()| id_list(random)).concat();
            [CHECKPOINT_PREFIX, &field(random), &field(random), &[random.u8(..2)], &id_lists]
                .concat()
        }
    }
}

/// Checks that an accepted header round-trips, and that a checkpoint accounts for all its bytes.
pub(crate) fn check_header(input: &[u8]) -> bool {
    let reencoded = reencode_resume_header(input).or(reencode_image_header(IMAGE_FORMAT, input));
    reencoded.inspect(|header: &Bytes| assert_eq!(header, input)).is_some()
        || check_checkpoint(input)
}

fn check_checkpoint(input: &[u8]) -> bool {
    let chunk = [input, &crc32c::crc32c(input).to_le_bytes()].concat();
    if chunk.len() > PIECE_BYTES_MAX {
        return false;
    }
    // The reader rejects a chunk whose position differs from the one that the journal lists.
    let mut fields = input.get(CHECKPOINT_PREFIX.len()..).unwrap_or_default();
    let [term, index] = [(); 2].map(|()| fields.try_get_u64_le().unwrap_or(0));
    let id = CheckpointId(1);
    let position = Position { term: Term(term), index: Index(index) };
    let mut journal = Memory::default();
    journal.put_piece(id, 0, &chunk).expect("the chunk is within the size limit");
    let listed = Checkpoint { id, position, pieces: 1, bytes: chunk.len() as u64 };
    let members = match checkpoint::read(&mut journal, listed) {
        Ok((marker, _)) => marker.conf_state,
        Err(fault) => {
            assert!(matches!(fault.kind, FaultKind::Damaged | FaultKind::Refused), "{fault}");
            return false;
        }
    };
    let lists = [members.voters, members.learners, members.voters_outgoing, members.learners_next];
    let list_bytes = lists.map(|ids| size_of::<u32>() + size_of_val(&ids[..]));
    assert_eq!(fields.len(), size_of_val(&members.auto_leave) + list_bytes.iter().sum::<usize>());
    true
}
