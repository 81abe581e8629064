//! Tests of [`BlockingQueue`]: ordering, length limits, wakeups and inline work.

use std::sync::Arc;
use std::sync::mpsc;
use std::thread;

use super::*;

/// A queue owner that records the work that it has done.
#[derive(Debug, Default)]
struct Recorder {
    done: Vec<u32>,
    deadline: Option<Time>,
}

impl Owner for Recorder {
    type Work = u32;

    fn deadline(&self) -> Option<Time> {
        self.deadline
    }
}

fn queue() -> BlockingQueue<Recorder> {
    BlockingQueue::new(Recorder::default(), Clock::start())
}

#[test]
fn work_is_taken_in_order_with_its_owner() {
    let queue = queue();
    queue.post(1);
    queue.push_all(&mut vec![2, 3]);
    let mut work = VecDeque::new();
    let owner = queue.wait_for_work(&mut work).expect("there is work");
    assert_eq!(work, [1, 2, 3]);
    queue.post(4);
    assert!(queue.take_idle().is_none(), "the owner is taken");
    queue.put_back(owner);
    assert!(queue.take_idle().is_none(), "there is work for the thread");
    work.clear();
    let owner = queue.wait_for_work(&mut work).expect("there is work");
    queue.put_back(owner);
    assert!(queue.take_idle().is_some(), "the owner is idle");
}

#[test]
fn offer_respects_the_length_limit_but_post_does_not() {
    let queue = queue();
    assert!(queue.offer(1, 2).is_ok());
    assert!(queue.offer(2, 2).is_ok());
    assert!(matches!(queue.offer(3, 2), Err(RejectedWork::Full(3))));
    queue.post(3);
    queue.close();
    assert!(matches!(queue.offer(4, 9), Err(RejectedWork::Closed(4))));
    queue.post(4);
    let mut work = VecDeque::new();
    let owner = queue.wait_for_work(&mut work).expect("queued work survives closing");
    assert_eq!(work, [1, 2, 3]);
    work.clear();
    queue.put_back(owner);
    assert!(queue.wait_for_work(&mut work).is_none());
}

#[test]
fn a_due_deadline_returns_the_owner_without_work() {
    let queue = queue();
    let mut owner = queue.take_idle().expect("the owner is idle");
    owner.deadline = Some(Time::ZERO);
    queue.put_back(owner);
    let mut work = VecDeque::new();
    assert!(queue.wait_for_work(&mut work).is_some());
    assert!(work.is_empty());
}

/// Spawns a worker thread that serves the queue until it is closed. After each batch, the thread
/// reports the total number of items done.
fn spawn_worker(
    queue: &Arc<BlockingQueue<Recorder>>,
) -> (thread::JoinHandle<()>, mpsc::Receiver<usize>) {
    let (progress_tx, progress) = mpsc::channel();
    let queue = Arc::clone(queue);
    let thread = thread::spawn(move || {
        let mut work = VecDeque::new();
        while let Some(mut owner) = queue.wait_for_work(&mut work) {
            owner.done.extend(work.drain(..));
            owner.deadline = None;
            progress_tx.send(owner.done.len()).expect("the test receives the reports");
            queue.put_back(owner);
        }
    });
    (thread, progress)
}

/// Waits until all work is done, and takes the owner.
fn wait_idle(queue: &BlockingQueue<Recorder>) -> Recorder {
    loop {
        if let Some(owner) = queue.take_idle() {
            return owner;
        }
        thread::yield_now();
    }
}

#[test]
fn a_sleeping_worker_is_woken_by_work_an_earlier_deadline_or_close() {
    let timeout = harness::WAIT_MAX;
    let queue = Arc::new(queue());
    let (thread, progress) = spawn_worker(&queue);
    queue.post(1);
    assert_eq!(progress.recv_timeout(timeout), Ok(1));
    let mut owner = wait_idle(&queue);
    owner.deadline = Some(Time::ZERO);
    queue.post(2);
    queue.put_back(owner);
    assert_eq!(progress.recv_timeout(timeout), Ok(2));
    queue.close();
    thread.join().expect("the worker thread exits");
}

#[test]
fn an_aborted_queue_yields_no_more_work() {
    let queue = queue();
    queue.post(1);
    let mut work = VecDeque::new();
    drop(queue.wait_for_work(&mut work));
    queue.abort();
    work.clear();
    queue.post(2);
    assert!(queue.wait_for_work(&mut work).is_none());
}

/// Several threads add work, and do it inline if the owner is idle. No work is lost, duplicated or
/// reordered.
#[test]
fn work_that_runs_inline_keeps_its_order() {
    let queue = Arc::new(queue());
    let (thread, progress) = spawn_worker(&queue);
    let add = |work| match queue.take_idle() {
        Some(mut owner) => {
            owner.done.push(work);
            queue.put_back(owner);
        }
        None => queue.post(work),
    };
    thread::scope(|scope| {
        for producer in 0..4_u32 {
            scope.spawn(move || (producer * 10_000..(producer + 1) * 10_000).for_each(add));
        }
    });
    let owner = wait_idle(&queue);
    for producer in 0..4 {
        let items: Vec<_> = owner.done.iter().filter(|work| **work / 10_000 == producer).collect();
        assert!(items.is_sorted() && items.len() == 10_000);
    }
    queue.put_back(owner);
    queue.close();
    thread.join().expect("the worker thread exits");
    drop(progress);
}

/// Work is done either inline, or by a worker thread that reports to a second queue. The results
/// must be observed in the order in which the work was added.
#[test]
fn inline_work_does_not_overtake_the_workers_reports() {
    let reports = Arc::new(queue());
    let queue = Arc::new(queue());
    let worker_queue = Arc::clone(&queue);
    let worker_reports = Arc::clone(&reports);
    let thread = thread::spawn(move || {
        let mut work = VecDeque::new();
        while let Some(owner) = worker_queue.wait_for_work(&mut work) {
            worker_reports.push_all(&mut work.drain(..).collect());
            worker_queue.put_back(owner);
        }
    });
    let mut received = Vec::new();
    let mut reported = VecDeque::new();
    for work in 0..10_000 {
        queue.post(2 * work);
        // Race with the worker thread, which is about to report or has just done so.
        let owner = loop {
            if let Some(owner) = queue.take_idle_after(&*reports) {
                break owner;
            }
            if reports.has_work() {
                let reader = reports.wait_for_work(&mut reported).expect("there is work");
                received.extend(reported.drain(..));
                reports.put_back(reader);
            }
        };
        received.push(2 * work + 1);
        queue.put_back(owner);
    }
    queue.close();
    thread.join().expect("the worker thread exits");
    assert!(
        received.is_sorted(),
        "overtaken: {:?}",
        received.windows(2).find(|pair| pair[0] > pair[1])
    );
}

#[test]
fn deferred_work_wakes_the_worker_on_request_or_at_the_batch_limit() {
    for count in [2, DEFERRED_MAX + 1] {
        let queue = queue();
        queue.state.lock().asleep_until = Some(None);
        for number in 0..count {
            assert_eq!(queue.offer_deferred(1, usize::MAX).ok(), Some(number == 0));
        }
        assert_eq!(queue.state.lock().asleep_until.is_none(), count > DEFERRED_MAX);
        queue.wake();
        assert!(queue.state.lock().asleep_until.is_none());
    }
}
