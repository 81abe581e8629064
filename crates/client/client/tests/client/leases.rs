//! Leases: single renewals, keepers, and reports of lost leases.

use client::{Client, Code, Error, Keeper, Lost, Reason};
use tonic::Status;

use crate::member::{Member, RENEWAL, TTL, cluster, skip, soon};

/// Starts a keeper, whose first renewal this member answers.
async fn keep(client: Client, member: &mut Member) -> Keeper {
    let (keeper, ()) = tokio::join!(client.keep_alive(7), async {
        member.keep_alive_stream().await.renew(TTL).await;
    });
    keeper.expect("the lease is renewed")
}

#[tokio::test]
async fn a_lease_that_has_ended_is_not_found() {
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
        let mut peer = members[0].keep_alive_stream().await;
        peer.request().await;
        peer.fail(Status::unavailable("etcdserver: no leader"));
        members[1].keep_alive_stream().await.renew(30).await;
    });
    assert_eq!(renewal.unwrap().ttl, 30);
}

/// The keeper continues at another member when one shuts down, and reports the lease's end.
#[tokio::test]
async fn a_keeper_renews_over_members_until_the_lease_ends() {
    let (mut members, client) = cluster::<2>();
    let mut keeper = keep(client, &mut members[0]).await;
    assert_eq!(keeper.last().unwrap().ttl, TTL);

    skip(RENEWAL).await;
    let mut peer = members[1].keep_alive_stream().await;
    peer.renew(2 * TTL).await;
    assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, 2 * TTL);
    members[1].vanish();
    skip(2 * RENEWAL).await;
    let mut peer = members[0].keep_alive_stream().await;
    for _ in 0..2 {
        peer.renew(TTL).await;
        assert_eq!(soon(keeper.renewed()).await.unwrap().ttl, TTL);
        skip(RENEWAL).await;
    }
    peer.renew(0).await;
    assert_eq!(soon(keeper.lost()).await, Lost::Ended);
    assert_eq!(keeper.last(), Err(Lost::Ended));
    assert_eq!(soon(keeper.renewed()).await, Err(Lost::Ended));
}

#[tokio::test]
async fn a_keeper_without_answers_reports_a_possible_expiry() {
    let ([mut member], client) = cluster();
    let keeper = keep(client, &mut member).await;
    skip(RENEWAL).await;
    let _silent = member.keep_alive_stream().await;
    skip(2 * RENEWAL).await;
    assert_eq!(soon(keeper.lost()).await, Lost::Unanswered);
}

#[tokio::test]
async fn a_keeper_stops_at_a_refusal() {
    let ([mut member], client) = cluster();
    let keeper = keep(client, &mut member).await;
    skip(RENEWAL).await;
    member
        .keep_alive_stream()
        .await
        .fail(Status::permission_denied("etcdserver: permission denied"));
    let lost = soon(keeper.lost()).await;
    let Lost::Refused(Error::Refused { code, reason, .. }) = lost else { panic!("{lost:?}") };
    assert_eq!((code, reason), (Code::PermissionDenied, Reason::PermissionDenied));
}

#[tokio::test]
async fn a_dropped_keeper_renews_no_more() {
    let ([mut member], client) = cluster();
    let mut keeper = keep(client, &mut member).await;
    skip(RENEWAL).await;
    let mut peer = member.keep_alive_stream().await;
    peer.renew(TTL).await;
    soon(keeper.renewed()).await.unwrap();
    drop(keeper);
    skip(RENEWAL).await;
    // The client ends the stream normally or resets it.
    let end = soon(peer.requests.message()).await;
    assert!(!matches!(end, Ok(Some(_))), "{end:?}");
}
