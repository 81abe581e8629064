//! Tests the client against mock servers that send canned responses.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use harness::{WAIT_MAX, free_address};
use v2client::{
    Auth, Client, DeleteOptions, Error, GetOptions, Keys, Members, Options, SetOptions,
    WatchOptions,
};

const EVENT: &str = r#"{"action":"set","node":{"key":"/k","value":"v","modifiedIndex":7}}"#;

/// A pseudo-status that makes the server close the connection without responding.
const HANG_UP: u16 = 0;

/// A server that sends the next of its canned responses on each connection.
struct MockServer {
    url: String,
    requests: Receiver<String>,
}

impl MockServer {
    fn new(responses: &[(u16, &'static str)]) -> Self {
        let address = free_address();
        let listener = TcpListener::bind(&address).expect("the address is free");
        let (sender, requests) = channel();
        let responses = responses.to_vec();
        thread::spawn(move || {
            for (status, body) in responses {
                let (mut stream, _) = listener.accept().expect("a connection can be accepted");
                let request = read_request(BufReader::new(&stream));
                sender.send(request).expect("the test is running");
                if status != HANG_UP {
                    let length = body.len();
                    let head = format!("HTTP/1.1 {status} X\r\ncontent-length: {length}\r\n\r\n");
                    stream.write_all((head + body).as_bytes()).expect("the client waits");
                }
            }
        });
        Self { url: format!("http://{address}"), requests }
    }

    /// Returns the requests received since the last call.
    fn received(&self) -> Vec<String> {
        self.requests.try_iter().collect()
    }
}

fn read_request(mut stream: BufReader<impl Read>) -> String {
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        assert_ne!(stream.read_line(&mut request).expect("the head is text"), 0);
    }
    let length = request.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(0, |length| length.parse().expect("the length is a number"));
    stream.take(length).read_to_string(&mut request).expect("the body is text");
    request
}

fn long_timeouts() -> Options {
    let mut options = Options::default();
    options.header_timeout = Some(WAIT_MAX);
    options.total_timeout = Some(WAIT_MAX);
    options
}

fn new_client(urls: &[&str], options: Options) -> Client {
    let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
    Client::new(&urls, options).expect("the endpoints are valid")
}

#[tokio::test]
async fn a_read_fails_over_after_every_kind_of_failure() {
    let [silent, failing] = [HANG_UP, 500].map(|status| MockServer::new(&[(status, "")]));
    let good = MockServer::new(&[(200, EVENT)]);
    let client =
        new_client(&[&free_address(), &silent.url, &failing.url, &good.url], long_timeouts());
    let response = Keys::new(&client).get(b"k", &GetOptions::default()).await.unwrap();
    assert_eq!(response.node.value, "v");
}

#[tokio::test]
async fn a_write_that_was_sent_is_not_retried() {
    for status in [HANG_UP, 500] {
        let first = MockServer::new(&[(status, "")]);
        let second = MockServer::new(&[(200, EVENT)]);
        let client = new_client(&[&free_address(), &first.url, &second.url], long_timeouts());
        let keys = Keys::new(&client);
        let error = keys.append(b"queue", b"v", None).await.unwrap_err();
        assert!(matches!(error, Error::OutcomeUnknown(_)), "{error}");
        assert_eq!((first.received().len(), second.received().len()), (1, 0));
        // The next call starts with the endpoint after the one that failed.
        keys.append(b"queue", b"v", None).await.unwrap();
    }
}

#[tokio::test]
async fn an_unresponsive_endpoint_times_out() {
    let listener = TcpListener::bind(free_address()).unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut options = long_timeouts();
    options.header_timeout = Some(Duration::from_millis(50));
    let error = Members::new(&new_client(&[&address], options)).list().await.unwrap_err();
    assert!(matches!(error, Error::Unavailable(_)), "{error}");
}

#[tokio::test]
async fn keys_values_and_passwords_are_encoded() {
    let server = MockServer::new(&[(201, EVENT)]);
    let mut options = long_timeouts();
    options.user = Some(("root".to_owned(), "pw".to_owned()));
    let client = new_client(&[&format!("{}/etcd/", server.url)], options);
    Keys::new(&client).set(b"../a b//c?", b"1 +&\xff", &SetOptions::default()).await.unwrap();
    let request = server.received().remove(0);
    assert!(request.starts_with("PUT /etcd/v2/keys/a%20b/c%3F HTTP/1.1"), "{request}");
    assert!(request.contains("authorization: Basic cm9vdDpwdw=="), "{request}");
    assert!(request.ends_with("value=1+%2B%26%FF"), "{request}");
}

#[tokio::test]
async fn a_watcher_retries_an_empty_poll_and_resumes_after_its_last_event() {
    let server = MockServer::new(&[(200, ""), (200, EVENT), (200, EVENT)]);
    let client = new_client(&[&server.url], long_timeouts());
    let mut watcher = Keys::new(&client).watch(b"k", &WatchOptions::default());
    watcher.event().await.unwrap();
    assert_eq!(server.received().len(), 2);
    watcher.event().await.unwrap();
    assert!(server.received()[0].contains("waitIndex=8 "));
}

#[tokio::test]
async fn bad_responses_are_errors() {
    let missing = r#"{"errorCode":100,"message":"Key not found","cause":"/k","index":3}"#;
    let server = MockServer::new(&[(404, missing), (404, "404 page not found"), (200, EVENT)]);
    let mut options = long_timeouts();
    let client = new_client(&[&server.url], options.clone());
    let keys = Keys::new(&client);
    let delete = DeleteOptions::default();
    let error = keys.delete(b"k", &delete).await.unwrap_err();
    assert_eq!(error.to_string(), "100: Key not found (/k) [3]");
    assert_eq!(keys.delete(b"k", &delete).await, Err(Error::InvalidJson));

    options.response_bytes_max = 10;
    let client = new_client(&[&server.url], options);
    let error = Keys::new(&client).get(b"k", &GetOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("longer than 10 bytes"), "{error}");
}

#[tokio::test]
async fn bad_endpoints_and_names_are_rejected() {
    for endpoint in ["", "ftp://127.0.0.1:1", "http://127.0.0.1:x", "http://127.0.0.1:99999"] {
        let client = Client::new(&[endpoint.to_owned()], long_timeouts());
        assert!(matches!(client, Err(Error::Invalid(_))), "{endpoint}");
    }
    let client = new_client(&[&free_address()], long_timeouts());
    for name in ["", "..", "../enable"] {
        assert!(matches!(Auth::new(&client).remove_user(name).await, Err(Error::Invalid(_))));
    }
}

#[tokio::test]
async fn a_member_can_be_removed_twice() {
    let server = MockServer::new(&[(204, ""), (410, "")]);
    let client = new_client(&[&server.url], long_timeouts());
    for _ in 0..2 {
        Members::new(&client).remove("a1").await.unwrap();
        assert!(server.received()[0].starts_with("DELETE /v2/members/a1 "));
    }
}
