//! The rests of work beside 500 requests a second.

use super::*;

const CALM: Duration = Duration::from_millis(1);
const WORKED: Duration = Duration::from_micros(400);

struct Member {
    scheduler: Scheduler,
    now: Time,
}

impl Member {
    /// A member that has served calm requests for two seconds.
    fn calm(slowdown: u32) -> Self {
        let mut member = Self { scheduler: Scheduler::new(slowdown), now: Time::ZERO };
        for _ in 0..1000 {
            member.request(CALM);
        }
        member
    }

    fn request(&mut self, delay: Duration) {
        self.now = self.now + Duration::from_millis(2);
        self.scheduler.note_delay(self.now, Signal::Proposal, delay);
    }

    /// The rest of a job while no other one rests.
    fn rest(&mut self, priority: Priority) -> Duration {
        self.scheduler.rested_until = [Time::ZERO; 2];
        self.scheduler.turn(self.now, priority, WORKED).rest
    }

    /// The rest of background work after so many requests with this delay beside it.
    fn rest_after(&mut self, requests: u32, delay: Duration) -> Duration {
        for _ in 0..requests {
            self.rest(Priority::Background);
            self.request(delay);
        }
        self.rest(Priority::Background)
    }
}

#[test]
fn work_on_an_idle_member_never_rests() {
    assert_eq!(Scheduler::new(1).turn(Time::ZERO, Priority::Background, WORKED), Turn::FREE);
    let mut member = Member::calm(3);
    member.rest_after(100, CALM * 10);
    member.now = member.now + IDLE_AFTER;
    assert_eq!(member.rest(Priority::Background), Duration::ZERO);
}

#[test]
fn the_slowdown_decides_which_delays_are_tolerated() {
    assert_eq!(Member::calm(3).rest_after(100, CALM * 2), REST_MIN);
    assert_eq!(Member::calm(1).rest_after(100, CALM * 2), WORKED * 8);
    assert_eq!(Member::calm(0).rest_after(100, CALM * 100), Duration::ZERO);
}

#[test]
fn work_backs_off_to_a_floor_and_recovers() {
    let mut member = Member::calm(3);
    assert_eq!(member.rest_after(100, CALM * 10), WORKED * 8);
    assert_eq!(member.rest(Priority::Awaited), WORKED);
    assert_eq!(member.rest(Priority::Urgent), REST_MIN);
    assert_eq!(member.scheduler.turn(member.now, Priority::Background, IDLE_AFTER).rest, REST_MAX);
    assert_eq!(member.rest_after(400, CALM), REST_MIN);
}

#[test]
fn background_work_yields_to_awaited_work() {
    let mut member = Member::calm(3);
    assert_eq!(member.rest(Priority::Awaited), REST_MIN);
    assert_eq!(member.rest(Priority::Background), WORKED * 8);
    assert_eq!(member.rest_after(20, CALM), REST_MIN);
}

#[test]
fn the_jobs_of_a_priority_share_its_time() {
    let mut member = Member::calm(3);
    member.rest_after(100, CALM * 10);
    let rests = [(); 4].map(|()| member.scheduler.turn(member.now, Priority::Awaited, WORKED).rest);
    assert_eq!(rests, [1, 3, 5, 7].map(|times| WORKED * times));
}

#[test]
fn rare_late_requests_are_tolerated() {
    let mut member = Member::calm(3);
    for _ in 0..10 {
        member.rest_after(1, CALM * 10);
        assert_eq!(member.rest_after(20, CALM), REST_MIN);
        member.rest_after(80, CALM);
    }
}

#[test]
fn the_wait_for_an_election_is_no_calm_delay() {
    let mut member = Member { scheduler: Scheduler::new(3), now: Time::ZERO };
    member.request(Duration::from_secs(1));
    assert_eq!(member.rest_after(100, CALM * 30), WORKED * 8);
}

#[test]
fn the_calm_delay_follows_the_load() {
    let mut member = Member::calm(3);
    for _ in 0..100 {
        member.request(CALM * 10);
    }
    assert_eq!(member.rest_after(100, CALM * 10), REST_MIN, "no work has caused these delays");
    let mut member = Member::calm(3);
    assert_eq!(member.rest_after(10_000, CALM * 10), REST_MIN, "long rests have not helped");
}
