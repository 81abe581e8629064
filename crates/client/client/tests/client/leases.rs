//! Tests of leases: single renewals, background keep-alives, and how lost leases are reported.

use client::{Client, Code, Error, Keeper, Lost, Reason};
use tonic::Status;

use crate::member::{MockMember, RENEW_INTERVAL, TTL, advance_clock, cluster, soon};

/// Starts a keeper, and has `member` respond to its first renewal.
async fn start_keeper(client: Client, member: &mut MockMember) -> Keeper {
    let (keeper, ()) = tokio::join!(client.keep_alive(7), async {
        member.keep_alive_stream().await.renew(TTL).await;
    });
    keeper.expect("the lease is renewed")
}

#[tokio::test]
async fn renewing_an_expired_lease_returns_not_found() {
    let ([mut member], client) = cluster();
    let (renewal, ()) = tokio::join!(client.keep_alive_once(7), async {
        member.keep_alive_stream().await.renew(0).await;
    });
    let error = renewal.unwrap_err();
    assert_eq!(error.reason(), Reason::LeaseNotFound);
    assert_eq!(error.to_string(), "etcdserver: requested lease not found");
}

#[tokio::test]
async fn a_renewal_goes_to_another_member_when_the_first_fails() {
    let (mut members, client) = cluster::<2>();
    let (renewal, ()) = tokio::join!(client.keep_alive_once(7), async {
        let mut stream = members[0].keep_alive_stream().await;
        stream.request().await;
        stream.fail(Status::unavailable("etcdserver: no leader"));
        members[1].keep_alive_stream().await.renew(30).await;
    });
    assert_eq!(renewal.unwrap().ttl, 30);
}

/// The keeper continues at another member when one shuts down, and reports when the lease expires.
#[tokio::test]
async fn a_keeper_fails_over_between_members_until_the_lease_ends() {
    let (mut members, client) = cluster::<2>();
    let mut keeper = start_keeper(client, &mut members[0]).await;
    assert_eq!(keeper.last().unwrap().ttl, TTL);

    advance_clock(RENEW_INTERVAL).await;
    let mut stream = members[1].keep_alive_stream().await;
    stream.renew(2 * TTL).await;
    assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, 2 * TTL);
    members[1].shut_down();
    advance_clock(2 * RENEW_INTERVAL).await;
    let mut stream = members[0].keep_alive_stream().await;
    for _ in 0..2 {
        stream.renew(TTL).await;
        assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, TTL);
        advance_clock(RENEW_INTERVAL).await;
    }
    stream.renew(0).await;
    assert_eq!(soon(keeper.lost()).await, Lost::Ended);
    assert_eq!(keeper.last(), Err(Lost::Ended));
    assert_eq!(soon(keeper.renewed()).await, Err(Lost::Ended));
}

#[tokio::test]
async fn a_keeper_without_responses_reports_a_possible_expiry() {
    let ([mut member], client) = cluster();
    let keeper = start_keeper(client, &mut member).await;
    advance_clock(RENEW_INTERVAL).await;
    let _silent = member.keep_alive_stream().await;
    advance_clock(2 * RENEW_INTERVAL).await;
    assert_eq!(soon(keeper.lost()).await, Lost::Unanswered);
}

#[tokio::test]
async fn a_keeper_stops_when_permission_is_denied() {
    let ([mut member], client) = cluster();
    let keeper = start_keeper(client, &mut member).await;
    advance_clock(RENEW_INTERVAL).await;
    member
        .keep_alive_stream()
        .await
        .fail(Status::permission_denied("etcdserver: permission denied"));
    let lost = soon(keeper.lost()).await;
    let Lost::Refused(Error::Refused { code, reason, .. }) = lost else { panic!("{lost:?}") };
    assert_eq!((code, reason), (Code::PermissionDenied, Reason::PermissionDenied));
}

#[tokio::test]
async fn a_dropped_keeper_stops_renewing() {
    let ([mut member], client) = cluster();
    let mut keeper = start_keeper(client, &mut member).await;
    advance_clock(RENEW_INTERVAL).await;
    let mut stream = member.keep_alive_stream().await;
    stream.renew(TTL).await;
    soon(keeper.renewed()).await.unwrap();
    drop(keeper);
    advance_clock(RENEW_INTERVAL).await;
    // The client ends the stream normally or resets it.
    let end = soon(stream.requests.message()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
}
