use super::{BadUrl, EndpointTarget, Scheme, Urls, parse_cluster};

fn normalized(texts: &[&str]) -> Result<Vec<String>, BadUrl> {
    Urls::parse(texts).map(|urls| urls.to_strings())
}

#[test]
fn valid_member_urls_are_parsed_trimmed_and_sorted() {
    for text in [
        "http://127.0.0.1:2380",
        "https://example.com:443",
        "http://[::1]:2380",
        "http://:2379",
        "http://localhost:",
        "unix://localhost:17",
        "unixs:///run/etcd.sock",
        "unix:/run/etcd.sock",
    ] {
        assert_eq!(normalized(&[text]), Ok(vec![text.to_owned()]));
    }
    let urls = Urls::parse(&[" http://b:2 ", "http://a:1"]).expect("both are addresses");
    assert_eq!(urls.to_string(), "http://a:1,http://b:2", "sorted and trimmed");
    let first = urls.iter().next().expect("there are two");
    assert_eq!((first.scheme(), first.host(), first.port()), (Scheme::Http, "a", 1));
    assert!(!first.is_bindable());
    let bindable = Urls::parse_list("http://0.0.0.0:1,http://[::1]:1,http://localhost:1,unix://x");
    assert!(bindable.expect("all are addresses").iter().all(super::Url::is_bindable));
}

#[test]
fn the_address_is_host_and_port_or_the_socket_path() {
    for (text, address) in [
        ("http://127.0.0.1:2380", "127.0.0.1:2380"),
        ("http://[::1]:2380", "[::1]:2380"),
        ("http://localhost:", "localhost:"),
        ("unix://localhost:17", "localhost:17"),
        ("unix:///run/etcd.sock", "/run/etcd.sock"),
        ("unix:/run/etcd.sock", "/run/etcd.sock"),
        // A query, a fragment and user info do not change the address.
        ("http://user:word@a:1?x#y", "a:1"),
    ] {
        let urls = Urls::parse(&[text]).expect("it is a URL");
        assert_eq!(urls.iter().map(super::Url::address).collect::<Vec<_>>(), [address]);
    }
}

/// Test URLs, each with the result of `types.NewURLs` in etcd 3.7: either the normalized URL and
/// its address, or the error.
const GO_RESULTS: &str = include_str!("go.txt");

#[test]
fn url_parsing_and_formatting_match_etcd() {
    for row in GO_RESULTS.lines() {
        let (text, expected) = row.split_once('\t').expect("a row has two columns");
        let actual = match Urls::parse(&[text]) {
            Ok(urls) => urls.iter().map(|url| format!("{url} {}", url.address())).collect(),
            Err(error) => format!("! {error}"),
        };
        assert_eq!(actual, expected, "{text}");
    }
}

#[test]
fn urls_that_etcd_rejects_later_or_with_another_message_are_rejected() {
    for (text, message) in [
        ("http://a:65536", "parse \"http://a:65536\": invalid port \":65536\" after host"),
        ("a\tb", "parse \"a\\tb\": net/url: invalid control character in URL"),
        ("http://a%ff:1", "parse \"http://a%ff:1\": invalid UTF-8 in \"a%ff:1\""),
        (
            "http://[fe80::1%25]:1",
            "parse \"http://[fe80::1%25]:1\": invalid host: ParseAddr(\"fe80::1%\"): unable to \
             parse IP",
        ),
        ("", "URL scheme must be http, https, unix, or unixs: "),
    ] {
        assert_eq!(normalized(&[text]).map_err(|error| error.to_string()), Err(message.to_owned()));
    }
    assert_eq!(normalized(&[]), Err(BadUrl::Empty));
}

#[test]
fn initial_cluster_groups_urls_by_member_name() {
    let cluster = parse_cluster("a=http://h:1,b=http://h:2,a=http://h:0").expect("it is valid");
    let listed: Vec<_> = cluster.iter().map(|(name, urls)| format!("{name}: {urls}")).collect();
    assert_eq!(listed, ["a: http://h:0,http://h:1", "b: http://h:2"]);
    assert!(parse_cluster("a=nonsense").is_err());
    let without_url = "URL scheme must be http, https, unix, or unixs: ";
    for text in ["a", "a="] {
        assert_eq!(parse_cluster(text).expect_err("it has no URL").to_string(), without_url);
    }
}

/// Each row gives an endpoint, its URI without TLS settings, its URI with them, and its socket
/// path.
#[test]
fn endpoint_parsing_matches_etcds_clients() {
    let table = [
        ("127.0.0.1:2379", "http://127.0.0.1:2379", "https://127.0.0.1:2379", None),
        ("http://a:1/", "http://a:1", "http://a:1", None),
        ("HTTPS://a:1", "https://a:1", "https://a:1", None),
        ("unix:///run/etcd", "http://localhost", "https://etcd", Some("/run/etcd")),
        ("unix:run/etcd", "http://localhost", "https://etcd", Some("run/etcd")),
        ("unixs://a:2379", "https://a", "https://a", Some("a:2379")),
        ("unixs:/run/a:2379", "https://a", "https://a", Some("/run/a:2379")),
    ];
    for (endpoint, plain, secured, socket) in table {
        for (has_tls, uri) in [(false, plain), (true, secured)] {
            let target = EndpointTarget { uri: uri.to_owned(), socket: socket.map(str::to_owned) };
            assert_eq!(
                EndpointTarget::parse(endpoint, has_tls),
                Ok(target),
                "{endpoint}, {has_tls}"
            );
        }
    }
}

/// Go's clients may send URLs that [`Urls`] rejects, and members store them.
#[test]
fn the_scheme_is_extracted_without_validating_the_url() {
    for (url, scheme) in [
        ("http://10.0.0.2:2380/", Some(Scheme::Http)),
        ("HTTPS://a", Some(Scheme::Https)),
        ("quic://a:1", Some(Scheme::Quic)),
        ("ftp://a:1", None),
        ("a:1", None),
    ] {
        assert_eq!(Scheme::of(url), scheme, "{url}");
    }
}
