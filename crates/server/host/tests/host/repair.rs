//! Repairs of a member that runs.

use std::sync::{Arc, LazyLock};

use backend::{MemBackend, MemDisk};
use host::{Config, OpenEngine, Scratch, Unrepaired};
use tokio::sync::Notify;

use crate::stall::Stall;
use crate::world::{World, within, write};

/// Is notified when a repair creates the engine for its copy. The repair then waits for [`COPY`].
static MARKED: Notify = Notify::const_new();
static COPY: LazyLock<Stall> = LazyLock::new(Stall::default);

fn with_slow_copy(config: &mut Config) {
    let open: OpenEngine = Arc::new(|_| {
        MARKED.notify_one();
        COPY.wait();
        Ok(Arc::new(MemBackend::open(&MemDisk::new()).expect("the disk is new")))
    });
    config.scratch = Some(Scratch { directory: config.spool.with_file_name("copy"), open });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_not_trimmed_during_a_repair() {
    let world = World::with(3, with_slow_copy);
    let id = world.other_than(world.leader().await);
    let member = world.member(id);
    write(member, "a", "0").await;
    COPY.begin();
    let repair = async {
        // An election can make an attempt fail for other reasons.
        while let Err(why) = member.repair_member(id).await {
            let why = why.to_string();
            assert!(!why.contains("has replaced entry"), "{why}");
        }
    };
    let writes = async {
        MARKED.notified().await;
        // These are several times the entries and the syncs after which the log is trimmed.
        let (mut count, mut syncs, mut before) = (0, 0, 0);
        while count < 300 || syncs < 10 {
            count += 1;
            write(member, "a", &count.to_string()).await;
            let unsynced = world.seats[&id].engine.unsynced();
            syncs += usize::from(unsynced <= before);
            before = unsynced;
        }
        COPY.end();
    };
    within("the repair", async { tokio::join!(repair, writes) }).await;
    world.assert_equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_second_engine_refuses_its_repair() {
    // A repair that had begun would fail for another reason, because there is no other voter.
    let world = World::with(1, |_| {});
    let id = world.leader().await;
    #[expect(deprecated, reason = "the released method must keep working")]
    let Unrepaired(why) = world.member(id).repair(id).await.unwrap_err();
    assert!(why.ends_with(&host::Error::NotCapable.to_string()), "{why}");
}
