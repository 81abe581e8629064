use std::fs;

use integration::{WAIT_MAX, eventually};
use tempfile::TempDir;
use tokio::sync::oneshot::error::TryRecvError;

use super::*;

fn threads() -> ThreadGroup {
    ThreadGroup { failures: mpsc::channel().0 }
}

#[test]
fn writes_wrap_around_in_the_file() {
    let directory = TempDir::new().unwrap();
    let path = directory.path().join("log");
    let mut file = LogFile::create(&path, 4).unwrap();
    assert_eq!(file.append(b"abc").unwrap(), 3);
    assert_eq!(file.append(b"def").unwrap(), 6);
    assert!(fs::read(&path).unwrap().starts_with(b"efcd\0"));
}

#[test]
fn a_write_is_done_when_any_two_of_three_members_have_synced_all_its_bytes() {
    for (first, second) in [(0, 1), (2, 0), (1, 2)] {
        let state = Mutex::new((BatchQueue::default(), vec![0; 3]));
        let log = LeaderLog { state, has_bytes: Condvar::new(), forward_acks: Vec::new() };
        let (waiter, mut done) = oneshot::channel();
        log.push(b"abc", LogWaiter::Client(waiter));
        log.record_synced(first, 3).unwrap();
        log.record_synced(second, 2).unwrap();
        assert_eq!(done.try_recv(), Err(TryRecvError::Empty));
        log.record_synced(second, 3).unwrap();
        assert_eq!(done.try_recv(), Ok(()));
    }
}

#[test]
fn the_leader_waits_for_the_acknowledgement_of_a_follower() {
    let directory = TempDir::new().unwrap();
    let file = LogFile::create(&directory.path().join("log"), PAGE_BYTES).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let connect = || open_connections(|| TcpStream::connect(listener.local_addr()?)).unwrap();
    let followers = [connect(), connect()];
    let leader = FloorMember::start_leader(file, &listener, 2, &threads()).unwrap();
    let WriteRoute::Logged(log) = &leader.writes else { panic!("the leader has the log") };
    let mut done = leader.write(b"abc");
    eventually(WAIT_MAX, "the leader's sync", || {
        if log.state.lock().1[0] == 3 { Ok(()) } else { Err("not synced") }
    });
    assert_eq!(done.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(read_number(&mut &followers[1][0]).unwrap(), 3);
    write_position(&followers[1][0], 3).unwrap();
    eventually(WAIT_MAX, "the answer", || done.try_recv());
}
