use alloc::vec;

use super::*;

fn map(samples: &[(i64, i64)]) -> TimeMap {
    samples.iter().map(|(second, revision)| TimeSample::new(*second, *revision)).collect()
}

fn candidates(result: Result<i64, AmbiguousTime>) -> (AmbiguityCause, Vec<i64>) {
    let AmbiguousTime { cause, nearest } = result.expect_err("the time is ambiguous");
    (cause, nearest.iter().map(|sample| sample.revision).collect())
}

#[test]
fn the_time_of_a_change_selects_the_revision_before_it() {
    let map = map(&[(100, 1), (101, 5), (500, 5), (501, 9), (502, 9)]);
    let times = RevisionTimes::new(&map);
    let seconds = [1, 2, 5, 6, 9, 10].map(|revision| times.second_of(revision));
    assert_eq!(seconds, [None, Some(100), Some(100), Some(500), Some(500), None]);
    assert_eq!([100, 101, 300, 500, 501].map(|at| map.revision_at(at)), [1, 5, 5, 5, 9].map(Ok));
}

#[test]
fn a_time_without_samples_fails_with_its_neighbors_as_candidates() {
    let map = map(&[(100, 1), (101, 5), (200, 9), (201, 10)]);
    assert_eq!(candidates(map.revision_at(150)), (AmbiguityCause::Gap, vec![5, 9]));
    assert_eq!(candidates(map.revision_at(99)), (AmbiguityCause::BeforeStart, vec![1]));
    assert_eq!(candidates(map.revision_at(201)), (AmbiguityCause::AfterEnd, vec![10]));
    assert_eq!(RevisionTimes::new(&map).second_of(7), None);
}

#[test]
fn a_repeated_time_has_both_revisions_as_candidates() {
    let map = map(&[(100, 1), (200, 1), (150, 7), (300, 7)]);
    assert_eq!(candidates(map.revision_at(160)), (AmbiguityCause::ClockJump, vec![1, 7]));
    assert_eq!([120, 250].map(|at| map.revision_at(at)), [1, 7].map(Ok));
    assert_eq!(map.revision_by_current_clock(160), Ok(7));
    assert_eq!(
        candidates(map.revision_by_current_clock(120)),
        (AmbiguityCause::ClockJump, vec![1, 7])
    );
}

#[test]
fn a_skipped_time_is_ambiguous_until_the_corrected_clock_reaches_it() {
    let mut map = map(&[(100, 1), (101, 2)]);
    map.record(TimeSample { follows_jump: true, ..TimeSample::new(9_000, 3) });
    assert_eq!(candidates(map.revision_at(200)), (AmbiguityCause::ClockJump, vec![2, 3]));
    map.record(TimeSample::new(110, 4));
    map.record(TimeSample::new(300, 4));
    assert_eq!(map.revision_at(200), Ok(4));
}

#[test]
fn the_map_is_bounded_and_holds_a_busy_day() {
    let mut map = TimeMap::default();
    for second in 0..200_000 {
        map.record(TimeSample::new(second, second * 10_000));
        assert!(map.as_bytes().len() <= BYTES_MAX);
        assert!(map.samples().next().is_some_and(|it| it.second <= (second - 86_400).max(0)));
    }
    assert_eq!(map.revision_at(150_000), Ok(1_500_000_000));
}

#[test]
fn idle_time_takes_no_space() {
    let mut idle = map(&[(100, 4)]);
    (101..1_000).for_each(|second| idle.record(TimeSample::new(second, 4)));
    assert_eq!(idle.as_bytes(), map(&[(100, 4)]).as_bytes());
    assert_eq!(idle.revision_at(998), Ok(4));
}

#[test]
fn a_lower_revision_starts_a_new_map() {
    assert_eq!(map(&[(100, 8), (101, 9), (102, 3)]), map(&[(102, 3)]));
}

#[test]
fn damage_only_shortens_the_map() {
    let whole = map(&[(100, 1), (101, 500), (900, 500), (50, 70_000), (51, 70_001)]);
    assert_eq!(TimeMap::decode(whole.as_bytes()), whole);
    for bit in 0..whole.as_bytes().len() * 8 {
        let mut bytes = whole.as_bytes().to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        for damaged in [&bytes[..], &bytes[..bit / 8]].map(TimeMap::decode) {
            assert!(damaged != whole && whole.as_bytes().starts_with(damaged.as_bytes()), "{bit}");
        }
    }
}

#[test]
fn slices_join_to_the_whole_map() {
    let whole = map(&[(100, 1), (101, 5), (500, 5), (501, 9), (300, 12), (301, 20)]);
    for cut in 1..20 {
        let joined = TimeMap::join(&[whole.slice(1..=cut), whole.slice(cut + 1..=20)]);
        assert!(joined.samples().eq(whole.samples()), "{cut}");
    }
}

#[test]
fn a_later_slice_supersedes_the_sample_of_a_partial_second() {
    let slices = [map(&[(100, 1), (101, 2)]), map(&[(100, 1), (101, 3), (102, 4)])];
    assert_eq!(TimeMap::join(&slices).revision_at(101), Ok(3));
}

#[test]
fn a_clock_that_is_corrected_while_idle_stays_corrected_in_the_joined_map() {
    let mut whole = map(&[(100, 1)]);
    whole.record(TimeSample { follows_jump: true, ..TimeSample::new(9_000, 1) });
    let earlier = whole.clone();
    [110, 120].into_iter().for_each(|second| whole.record(TimeSample::new(second, 1)));
    assert_eq!(TimeMap::join(&[earlier, whole]).revision_of_date(115), Ok(1));
}
