//! Tests of how long background jobs pause while a member serves 500 requests per second.

use super::*;

const BASELINE: Duration = Duration::from_millis(1);
const WORKED: Duration = Duration::from_micros(400);

struct Member {
    scheduler: Scheduler,
    now: Time,
}

impl Member {
    /// Creates a member that has served requests at the baseline latency for two seconds.
    fn warmed_up(slowdown: u32) -> Self {
        let mut member = Self { scheduler: Scheduler::new(slowdown), now: Time::ZERO };
        for _ in 0..1000 {
            member.request(BASELINE);
        }
        member
    }

    fn request(&mut self, latency: Duration) {
        self.now = self.now + Duration::from_millis(2);
        self.scheduler.record_latency(self.now, LatencySignal::Proposal, latency);
    }

    /// Returns the pause that a job gets while no other job is paused.
    fn pause(&mut self, priority: Priority) -> Duration {
        self.scheduler.paused_until = [Time::ZERO; 2];
        self.scheduler.next_slice(self.now, priority, WORKED).rest
    }

    /// Returns the pause of a background job, after it has run concurrently with `requests`
    /// requests of this latency.
    fn pause_after(&mut self, requests: u32, latency: Duration) -> Duration {
        for _ in 0..requests {
            self.pause(Priority::Background);
            self.request(latency);
        }
        self.pause(Priority::Background)
    }
}

#[test]
fn jobs_on_an_idle_member_never_pause() {
    assert_eq!(Scheduler::new(1).next_slice(Time::ZERO, Priority::Background, WORKED), Turn::FREE);
    let mut member = Member::warmed_up(3);
    member.pause_after(100, BASELINE * 10);
    member.now = member.now + IDLE_AFTER;
    assert_eq!(member.pause(Priority::Background), Duration::ZERO);
}

#[test]
fn the_slowdown_factor_sets_the_tolerated_latency() {
    assert_eq!(Member::warmed_up(3).pause_after(100, BASELINE * 2), PAUSE_MIN);
    assert_eq!(Member::warmed_up(1).pause_after(100, BASELINE * 2), WORKED * 8);
    assert_eq!(Member::warmed_up(0).pause_after(100, BASELINE * 100), Duration::ZERO);
}

#[test]
fn work_backs_off_to_a_floor_and_recovers() {
    let mut member = Member::warmed_up(3);
    assert_eq!(member.pause_after(100, BASELINE * 10), WORKED * 8);
    assert_eq!(member.pause(Priority::Awaited), WORKED);
    assert_eq!(member.pause(Priority::Urgent), PAUSE_MIN);
    assert_eq!(
        member.scheduler.next_slice(member.now, Priority::Background, IDLE_AFTER).rest,
        PAUSE_MAX
    );
    assert_eq!(member.pause_after(400, BASELINE), PAUSE_MIN);
}

#[test]
fn background_work_yields_to_awaited_work() {
    let mut member = Member::warmed_up(3);
    assert_eq!(member.pause(Priority::Awaited), PAUSE_MIN);
    assert_eq!(member.pause(Priority::Background), WORKED * 8);
    assert_eq!(member.pause_after(20, BASELINE), PAUSE_MIN);
}

#[test]
fn the_jobs_of_a_priority_share_its_time() {
    let mut member = Member::warmed_up(3);
    member.pause_after(100, BASELINE * 10);
    let pauses =
        [(); 4].map(|()| member.scheduler.next_slice(member.now, Priority::Awaited, WORKED).rest);
    assert_eq!(pauses, [1, 3, 5, 7].map(|times| WORKED * times));
}

#[test]
fn rare_late_requests_are_tolerated() {
    let mut member = Member::warmed_up(3);
    for _ in 0..10 {
        member.pause_after(1, BASELINE * 10);
        assert_eq!(member.pause_after(20, BASELINE), PAUSE_MIN);
        member.pause_after(80, BASELINE);
    }
}

#[test]
fn a_request_that_waits_for_an_election_does_not_set_the_baseline() {
    let mut member = Member { scheduler: Scheduler::new(3), now: Time::ZERO };
    member.request(Duration::from_secs(1));
    assert_eq!(member.pause_after(100, BASELINE * 30), WORKED * 8);
}

#[test]
fn the_baseline_latency_follows_the_load() {
    let mut member = Member::warmed_up(3);
    for _ in 0..100 {
        member.request(BASELINE * 10);
    }
    assert_eq!(
        member.pause_after(100, BASELINE * 10),
        PAUSE_MIN,
        "no work has caused these delays"
    );
    let mut member = Member::warmed_up(3);
    assert_eq!(member.pause_after(10_000, BASELINE * 10), PAUSE_MIN, "long rests have not helped");
}
