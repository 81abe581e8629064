//! Property tests: applies random histories, and compares the keyspace with the reference model
//! after every batch.

use alloc::vec::Vec;

use backend::{Direction, View};
use units::Revision;

use super::model::{Model, TestRng, is_in_range};
use super::world::{SMALL_BUDGET, World, decode, interval};
use crate::tables::{HEADS, KeyHead, REVISIONS};
use crate::{
    Budget, Compaction, EventKind, Hash, HashCache, HashScope, Interval, KeyView, RevisionKey,
    Stored,
};

#[test]
fn random_histories_match_the_model() {
    for seed in 0..8 {
        let mut rng = TestRng::new(seed);
        let mut world = World::new();
        let mut model = Model::new();
        for _ in 0..50 {
            random_step(&mut rng, &mut world, &mut model);
            check(&mut rng, &world, &model);
        }
    }
}

#[test]
fn an_imported_history_matches_the_model() {
    for seed in 0..8 {
        let mut rng = TestRng::new(seed);
        let mut source = World::new();
        let mut model = Model::new();
        (0..50).for_each(|_| random_step(&mut rng, &mut source, &mut model));
        while !source.compact_step(SMALL_BUDGET) {}
        let mut world = World::new();
        let mut group = world.group();
        let mut import = |key: &[u8], value: &[u8]| {
            let stored = Stored::read(key, value.to_vec().into()).expect("it is valid");
            let inserted = group.insert(&stored).expect("no faults").expect("it has a record");
            let (table, key, value) = inserted.version;
            group.tables_mut().put(table, key, value);
            backend::Step::Next
        };
        source.key_view.each_stored(&mut import).expect("no faults");
        group.set_compacted(Revision(model.compacted), Revision(model.compacted));
        world.commit(group);
        world.key_view = KeyView::open(world.key_view.view().clone()).expect("no faults");
        assert_eq!(world.key_view.size(), source.key_view.size());
        for _ in 0..5 {
            check(&mut rng, &world, &model);
            random_step(&mut rng, &mut world, &mut model);
        }
    }
}

#[test]
fn a_cached_hash_equals_the_hash_of_the_stored_data() {
    let mut cache = HashCache::default();
    let mut hits = 0;
    let mut misses = 0;
    for seed in 0..60 {
        let mut rng = TestRng::new(seed);
        let mut world = World::new();
        let mut model = Model::new();
        for _ in 0..60 {
            for _ in 0..=rng.below(2) {
                random_step(&mut rng, &mut world, &mut model);
            }
            let reader = world.key_view.reader();
            let at = Revision(model.revision() - rng.below(3).cast_signed());
            match cache.hash(&reader, at).expect("no faults") {
                Some(hash) => {
                    assert_eq!(reader.hash(HashScope::Revision(at)), Ok(Ok(hash)), "seed {seed}");
                    hits += 1;
                }
                None => misses += 1,
            }
        }
    }
    assert!(hits > misses && misses > 0, "{hits} hits and {misses} misses");
}

#[test]
fn a_cached_hash_misses_corruption_until_the_store_is_reopened() {
    let mut world = World::new();
    let mut cache = HashCache::default();
    let mut hashes = |world: &World| {
        let reader = world.key_view.reader();
        let at = Revision(20);
        let stored = reader.hash(HashScope::Revision(at)).expect("no faults").ok();
        (cache.hash(&reader, at).expect("no faults"), stored)
    };
    world.put_each("key", &["value"; 20]);
    let (before, _) = hashes(&world);
    let mut group = world.group();
    group.overlay.delete(REVISIONS, RevisionKey::first(Revision(2)).encode().to_vec());
    world.commit(group);
    let (cached, stored) = hashes(&world);
    assert!(cached == before && stored != before);
    world.key_view = KeyView::open(world.key_view.view().clone()).expect("no faults");
    assert_eq!(hashes(&world), (stored, stored));
}

fn random_step(rng: &mut TestRng, world: &mut World, model: &mut Model) {
    match rng.below(10) {
        0 => {
            let to = i64::try_from(rng.below(model.revision().unsigned_abs() + 3)).expect("small");
            let refused = world.schedule_compaction(to).is_err();
            assert_eq!(refused, to <= model.compacted || to > model.revision());
            if !refused {
                model.compacted = to;
            }
        }
        1 | 2 => {
            let versions_max = usize::try_from(1 + rng.below(6)).expect("small");
            world.compact_step(Budget { versions_max, bytes_max: 2000 });
        }
        3 => {
            let disk = world.disk.clone();
            let all = disk.unsynced();
            disk.crash(all);
            world.compaction = None;
            *world = World::open(disk);
        }
        _ => {
            let commands: Vec<_> = (0..=rng.below(4)).map(|_| rng.ops()).collect();
            for (ops, changes) in commands.iter().zip(world.apply(&commands)) {
                let before = model.revision();
                model.apply(ops);
                let changed = model.revision() > before;
                assert_eq!(changes.map(|one| one.revision.0), changed.then(|| model.revision()));
            }
        }
    }
}

fn check(rng: &mut TestRng, world: &World, model: &Model) {
    assert_eq!(world.key_view.revision().0, model.revision());
    assert_eq!(world.key_view.compacted().0, model.compacted);
    for _ in 0..6 {
        let lowest = model.compacted.max(1);
        let span = (model.revision() - lowest).unsigned_abs() + 1;
        let at = lowest + i64::try_from(rng.below(span)).expect("small");
        check_reads(rng, world, model, at);
        check_hash(world, model, at);
    }
    check_changes(rng, world, model);
    check_memory(world);
    check_heads(world);
    assert_eq!(world.key_view.reader().heads_match_history(), Ok(true));
}

#[test]
fn a_head_that_is_old_missing_or_changed_does_not_match_the_history() {
    let head = |world: &World| world.key_view.view().get(HEADS, b"a").expect("no faults");
    for fault in ["old", "missing", "changed", "surplus"] {
        let mut world = World::new();
        world.put_each("a", &["1"]);
        let old = head(&world).expect("the key exists");
        world.put_each("a", &["2"]);
        let mut newest = head(&world).expect("the key exists").to_vec();
        let mut group = world.group();
        match fault {
            "old" => group.tables_mut().put(HEADS, b"a".to_vec(), old),
            "missing" => group.tables_mut().delete(HEADS, b"a".to_vec()),
            "surplus" => group.tables_mut().put(HEADS, b"b".to_vec(), newest),
            _ => {
                *newest.last_mut().expect("it ends with the value") = b'3';
                group.tables_mut().put(HEADS, b"a".to_vec(), newest);
            }
        }
        world.commit(group);
        assert_eq!(world.key_view.reader().heads_match_history(), Ok(false), "{fault}");
    }
}

fn check_reads(rng: &mut TestRng, world: &World, model: &Model, at: i64) {
    let start = rng.key();
    let end = rng.range_end();
    let expected: Vec<_> = model
        .at(at)
        .iter()
        .filter(|(key, _)| is_in_range(key, &start, &end))
        .map(|(_, kv)| kv.clone())
        .collect();
    let keys = interval(&start, &end);
    assert_eq!(world.scan(&keys, at, Direction::Ascending), expected);
    let mut reversed = world.scan(&keys, at, Direction::Descending);
    reversed.reverse();
    assert_eq!(reversed, expected);
    let count = u64::try_from(expected.len()).expect("small");
    assert_eq!(world.count(&keys, at), count);
    let read = usize::try_from(rng.below(30)).expect("small");
    assert_eq!(world.count_with_counter(&keys, at, read).unwrap_or(count), count, "after {read}");
    let some = world.scan_some(&keys, at, Direction::Ascending, 2);
    assert_eq!(some[..], expected[..expected.len().min(2)]);
    assert_eq!(world.get(&start, at).as_ref(), model.at(at).get(&start));
    let meta = world.key_view.reader().meta(&start).expect("no faults");
    let newest = model.at(model.revision()).get(&start);
    assert_eq!(
        meta.map(|meta| (meta.create.0, meta.modified.0, meta.version, meta.lease.0)),
        newest.map(|kv| (kv.create_revision, kv.mod_revision, kv.version, kv.lease))
    );
}

fn check_hash(world: &World, model: &Model, at: i64) {
    let hash = model.hash(at, model.compacted, false);
    let expected = Hash { hash, compacted: Revision(model.compacted), revision: Revision(at) };
    let scope = HashScope::Revision(Revision(at));
    assert_eq!(world.key_view.reader().hash(scope), Ok(Ok(expected)));
}

fn check_changes(rng: &mut TestRng, world: &World, model: &Model) {
    let from = model.compacted.max(1) + 1;
    let bytes_max = usize::try_from(rng.below(300)).expect("small");
    let to = Revision(model.revision());
    let mut next = Revision(from);
    let mut seen = Vec::new();
    while next <= to {
        let some = world.key_view.changes(next, to, bytes_max).expect("no faults");
        next = some.last().expect("every revision has changes").revision.next();
        seen.extend(some);
    }
    let mut log = model.log.iter().filter(|change| change.main >= from);
    for changes in seen {
        for event in &changes.events {
            let change = log.next().expect("every event is in the log");
            assert_eq!((changes.revision.0, &event.key), (change.main, &change.kv.key));
            assert_eq!(event.kind == EventKind::Delete, change.tombstone);
            assert_eq!(event.create, !change.tombstone && change.kv.version == 1);
            let previous = world.key_view.previous(changes.revision, event).expect("no faults");
            let before = model.at(change.main - 1).get(&change.kv.key[..]);
            assert_eq!(previous.map(|kv| decode(&kv)).as_ref(), before);
            let mut resolved = event.clone();
            world.key_view.resolve_previous(changes.revision, &mut resolved).expect("no faults");
            let previous = world.key_view.previous(changes.revision, &resolved).expect("no faults");
            assert_eq!(previous.map(|kv| decode(&kv)).as_ref(), before);
        }
    }
    assert!(log.next().is_none(), "a change is missing");
}

/// Checks that the in-memory state equals the state that a restart would load from the engine.
fn check_memory(world: &World) {
    let opened = KeyView::open(world.key_view.view().clone()).expect("no faults");
    let revisions = |key_view: &KeyView| {
        let store = key_view.store();
        (store.revision, store.compacted, store.finished, store.size)
    };
    assert_eq!(revisions(&opened), revisions(&world.key_view));
    assert_eq!(blocks(&opened), blocks(&world.key_view));
}

/// Checks that the cached heads equal those in the engine.
fn check_heads(world: &World) {
    for (key, head) in world.heads.iter() {
        let value = crate::Unfolded(&**world.key_view.view()).get(HEADS, key).expect("no faults");
        let stored = KeyHead::read(&value.expect("a cached head exists")).expect("a head is valid");
        assert_eq!(stored, head, "{key:?}");
    }
}

fn blocks(key_view: &KeyView) -> Vec<(Vec<u8>, u64, bool)> {
    let fences = &key_view.store().fences;
    let mut all = Vec::new();
    let mut block = Some(fences.block(b""));
    while let Some(one) = block {
        all.push((one.start.to_vec(), one.live, one.all_live));
        block = fences.next_block(&one);
    }
    all
}

#[test]
fn a_compaction_keeps_exactly_the_readable_versions() {
    for seed in 100..120 {
        let mut rng = TestRng::new(seed);
        let mut world = World::new();
        let mut model = Model::new();
        for _ in 0..40 {
            let ops = rng.ops();
            world.run(&ops);
            model.apply(&ops);
        }
        let to = 2 + i64::try_from(rng.below(model.revision().unsigned_abs() - 2)).expect("small");
        let before = HashScope::BeforeCompaction { former: Revision(-1), to: Revision(to) };
        world.schedule_compaction(to).expect("it can be compacted");
        let hash = world.key_view.reader().hash(before).expect("no faults").expect("it is there");
        assert_eq!(hash.hash, model.hash(to, -1, true));
        while !world.compact_step(SMALL_BUDGET) {}
        let remaining: Vec<(i64, u32)> = stored_versions(&world);
        assert_eq!(remaining, retained_versions(&model, to));
        world.compact(model.revision());
        let live = model.at(model.revision()).len();
        let tombstones = model.log.iter().filter(|one| one.main == model.revision());
        let deleted = tombstones.filter(|one| one.tombstone).count();
        assert_eq!(count_heads(&world), live + deleted);
    }
}

/// Returns the versions that a compaction to `to` keeps. A tombstone at the compacted revision
/// stays even if a put in the same revision superseded it.
fn retained_versions(model: &Model, to: i64) -> Vec<(i64, u32)> {
    let is_retained = |change: &&super::model::Change| {
        let superseded = model.log.iter().any(|other| {
            let later = (other.main, other.sub) > (change.main, change.sub);
            later && other.main <= to && other.kv.key == change.kv.key
        });
        change.main > to || if change.tombstone { change.main == to } else { !superseded }
    };
    model.log.iter().filter(is_retained).map(|change| (change.main, change.sub)).collect()
}

fn stored_versions(world: &World) -> Vec<(i64, u32)> {
    let mut all = Vec::new();
    scan_all(world.key_view.view().as_ref(), REVISIONS, &mut |key| {
        let at = RevisionKey::decode(key).expect("a key is a revision");
        all.push((at.main.0, at.sub));
    });
    all
}

fn count_heads(world: &World) -> usize {
    let mut count = 0;
    scan_all(world.key_view.view().as_ref(), HEADS, &mut |_| count += 1);
    count
}

fn scan_all(view: &dyn View, table: backend::Table, visit: &mut dyn FnMut(&[u8])) {
    let keys = Interval::all();
    let projection = backend::Projection::Keys;
    view.scan(table, keys.bounds(), Direction::Ascending, projection, &mut |key, _| {
        visit(key);
        backend::Step::Next
    })
    .expect("no faults");
}

#[test]
fn a_compaction_is_pending_until_it_is_finished() {
    let mut world = World::new();
    world.run(&[super::world::put("a", "1")]);
    assert!(Compaction::pending(world.key_view.store()).is_none());
    world.schedule_compaction(2).expect("it can be compacted");
    assert!(Compaction::pending(world.key_view.store()).is_some());
    while !world.compact_step(SMALL_BUDGET) {}
    assert!(Compaction::pending(world.key_view.store()).is_none());
}
