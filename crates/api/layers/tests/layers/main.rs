//! Integration tests that run the layers on top of a real member.

mod leasing;

use std::sync::Arc;

use bytes::Bytes;
use client::{Client, Options};
use futures_util::{StreamExt, stream};
use harness::{MemberSetup, soon};
use layers::{Counters, cache, cache_counted, merge_keep_alives, merge_watches, namespace};
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::limits::{LimitChange, PrefixQuota};
use proto::limitspb::{LimitsResponse, ListRequest};
use proto::{Reason, authpb, etcdserverpb as pb, inspectpb, v3electionpb as elect, v3lockpb};
use server::{Config, Member};
use services::{Caller, Services, Status, suite};

/// Starts a member, and runs `test` against its services.
async fn with_member(test: impl AsyncFnOnce(Services)) {
    with_member_and_url(async move |member: Services, _: String| test(member).await).await;
}

/// Starts a member, and runs `test` with its services and its client URL.
async fn with_member_and_url(test: impl AsyncFnOnce(Services, String)) {
    let setup = MemberSetup::new("one");
    let flags = setup.flags(&setup.initial_cluster_entry());
    let extra_flags = ["--backend=memory", "--raft-log=memory", "--bcrypt-cost=4"];
    let config = Config::from_flags(flags.iter().map(String::as_str).chain(extra_flags));
    let member = soon(Member::start(config.expect("the flags are valid"))).await;
    let member = member.expect("the member starts");
    soon(test(member.services(), setup.client_url.clone())).await;
    soon(member.stop()).await.expect("the member stops");
}

async fn put(services: &Services, key: &[u8], lease: i64) {
    let request = pb::PutRequest { key: Bytes::copy_from_slice(key), lease, ..Default::default() };
    services.kv.put(&Caller::default(), request).await.expect("a put succeeds");
}

async fn grant(services: &Services) -> i64 {
    let request = pb::LeaseGrantRequest { ttl: 3_600, id: 0 };
    services.lease.lease_grant(&Caller::default(), request).await.expect("it is granted").id
}

async fn keys(services: &Services) -> Vec<Bytes> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let found = services.kv.range(&Caller::default(), all).await.expect("the range is valid");
    found.kvs.into_iter().map(|record| record.key).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_layer_and_all_together_pass_the_suite() {
    let layers: [fn(Services) -> Services; 6] = [
        |member| member,
        |member| namespace(member, "a/".into()),
        cache,
        merge_watches,
        merge_keep_alives,
        |member| merge_keep_alives(merge_watches(cache(namespace(member, "a/".into())))),
    ];
    for layer in layers {
        with_member(async |member: Services| suite::read_write(layer(member)).await).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_remote_cluster_passes_the_suite() {
    with_member_and_url(async |_: Services, url: String| {
        let client = Client::for_proxy(Options::new([url])).unwrap().with_timeout(None);
        suite::read_write(client.remote()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_neither_reads_nor_deletes_keys_outside_it() {
    with_member(async |member: Services| {
        let caller = &Caller::default();
        let lease = grant(&member).await;
        let outside: [&[u8]; 5] = [b"a", b"a\xff", b"b", b"\xff\xfe", b"\xff\xff"];
        for key in outside {
            put(&member, key, lease).await;
        }
        for prefix in [b"a\xff", b"\xff\xff"] {
            let inside = namespace(member.clone(), Bytes::from_static(prefix));
            put(&inside, b"k", lease).await;
            assert_eq!(keys(&inside).await, ["k"]);
            let request = pb::LeaseTimeToLiveRequest { id: lease, keys: true };
            assert_eq!(inside.lease.lease_time_to_live(caller, request).await.unwrap().keys, ["k"]);
            let key = Bytes::from("\0");
            let range_end = Bytes::from("\0");
            let all = inspectpb::UsageRequest { key, range_end, revision: 0 };
            assert_eq!(inside.inspect.usage(caller, all.clone()).await.unwrap().keys, 1);
            let key = all.key;
            let range_end = all.range_end;
            let all = pb::DeleteRangeRequest { key, range_end, prev_kv: false };
            assert_eq!(inside.kv.delete_range(caller, all).await.unwrap().deleted, 1);
        }
        assert_eq!(keys(&member).await, outside);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_are_inside_the_namespace() {
    with_member(async |member: Services| {
        let caller = &Caller::default();
        let lease = grant(&member).await;
        let inside = namespace(member.clone(), "a/".into());
        let lock = v3lockpb::LockRequest { name: "l".into(), lease };
        let key = inside.lock.lock(caller, lock).await.unwrap().key;
        let campaign = elect::CampaignRequest { name: "e".into(), lease, value: "v".into() };
        let leader = inside.election.campaign(caller, campaign).await.unwrap().leader;
        assert_eq!(keys(&member).await, [format!("a/e/{lease:x}"), format!("a/l/{lease:x}")]);
        let found = inside.election.leader(caller, elect::LeaderRequest { name: "e".into() }).await;
        assert_eq!(found.unwrap().kv.unwrap().key, format!("e/{lease:x}"));
        inside.lock.unlock(caller, v3lockpb::UnlockRequest { key }).await.unwrap();
        inside.election.resign(caller, elect::ResignRequest { leader }).await.unwrap();
        assert!(keys(&member).await.is_empty());
    })
    .await;
}

/// Changes a limit, and returns the prefixes of the quotas in the response.
async fn change_limit(services: &Services, change: LimitChange) -> Result<Vec<Bytes>, Status> {
    services.limits.limits_change(&Caller::default(), change.into()).await.map(quota_prefixes)
}

async fn list_quotas(services: &Services) -> Vec<Bytes> {
    let response = services.limits.limits_list(&Caller::default(), ListRequest::default()).await;
    quota_prefixes(response.expect("the request is valid"))
}

fn quota_prefixes(response: LimitsResponse) -> Vec<Bytes> {
    let list = response.limits.expect("the response has a list");
    list.quotas.into_iter().map(|quota| quota.prefix).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_are_inside_the_namespace() {
    with_member(async |member: Services| {
        let inside = namespace(member.clone(), "a/".into());
        let set =
            |prefix: &'static str| LimitChange::SetQuota(PrefixQuota::new(prefix, None, Some(5)));
        // A new cluster rejects quotas until it has raised its command level.
        while change_limit(&member, set("b/")).await.is_err() {
            put(&member, b"k", 0).await;
        }
        assert_eq!(change_limit(&inside, set("x/")).await.unwrap(), ["x/"]);
        assert_eq!(change_limit(&inside, set("")).await.unwrap(), ["", "x/"]);
        let delete = LimitChange::DeleteQuota("x/".into());
        assert_eq!(change_limit(&inside, delete).await.unwrap(), [""]);
        assert_eq!(list_quotas(&inside).await, [""]);
        assert_eq!(list_quotas(&member).await, ["a/", "b/"]);

        // The layer itself must reject this. A member reports an unknown method.
        let request = pb::DowngradeRequest { action: 100, ..Default::default() };
        let refusal = inside.maintenance.downgrade(&Caller::default(), request).await.unwrap_err();
        assert!(refusal.message().contains("a namespace allows only"), "{refusal}");
    })
    .await;
}

/// Adds a user with a role of the same name.
async fn add_user(member: &Services, name: &str) {
    let auth = &member.auth;
    let caller = &Caller::default();
    let user =
        pb::AuthUserAddRequest { name: name.into(), password: "p".into(), ..Default::default() };
    auth.user_add(caller, user).await.expect("the user is new");
    auth.role_add(caller, pb::AuthRoleAddRequest { name: name.into() }).await.expect("it is new");
    let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    auth.user_grant_role(caller, grant).await.expect("both exist");
}

async fn log_in(member: &Services, name: &str) -> Caller {
    let request = pb::AuthenticateRequest { name: name.into(), password: "p".into() };
    let mut caller = Caller::default();
    let response = member.auth.authenticate(&caller, request).await.expect("the password is right");
    caller.token = Some(response.token.into());
    caller
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_reads_and_merged_watches_enforce_permissions() {
    with_member(async |member: Services| {
        let counters = Arc::new(Counters::default());
        let anonymous = Caller::default();
        let proxy = merge_watches(cache_counted(member.clone(), Arc::clone(&counters)));
        let read = async |caller: &Caller| {
            let range =
                pb::RangeRequest { key: "k".into(), serializable: true, ..Default::default() };
            proxy.kv.range(caller, range).await.err().map(|status| Reason::of(status.message()))
        };
        add_user(&member, "root").await;
        add_user(&member, "reader").await;
        let perm = Some(authpb::Permission { key: "k".into(), ..Default::default() });
        let permit = pb::AuthRoleGrantPermissionRequest { name: "reader".into(), perm };
        member.auth.role_grant_permission(&anonymous, permit).await.unwrap();
        assert_eq!(read(&anonymous).await, None);

        member.auth.auth_enable(&anonymous, pb::AuthEnableRequest {}).await.unwrap();
        assert_eq!(read(&anonymous).await, Some(Reason::UserEmpty));
        let root = log_in(&member, "root").await;
        let reader = log_in(&member, "reader").await;
        assert_eq!((read(&reader).await, counters.cache_hits()), (None, 1));
        let revoke = pb::AuthUserRevokeRoleRequest { name: "reader".into(), role: "reader".into() };
        member.auth.user_revoke_role(&root, revoke).await.unwrap();
        assert_eq!(read(&reader).await, Some(Reason::PermissionDenied));

        let mut streams = Vec::new();
        for (caller, is_denied) in [(&root, false), (&reader, true), (&anonymous, true)] {
            let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
            let request =
                pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let requests = stream::iter([Ok::<_, Status>(request)]).boxed();
            let mut responses = proxy.watch.watch(caller, requests).await.unwrap();
            assert_eq!(responses.next().await.unwrap().unwrap().canceled, is_denied);
            streams.push(responses);
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_merged_watch_ends_with_the_permission_of_its_own_user() {
    with_member(async |member: Services| {
        let proxy = merge_watches(member.clone());
        let anonymous = Caller::default();
        add_user(&member, "root").await;
        add_user(&member, "reader").await;
        for key in ["a", "b"] {
            let perm = Some(authpb::Permission { key: key.into(), ..Default::default() });
            let permit = pb::AuthRoleGrantPermissionRequest { name: "reader".into(), perm };
            member.auth.role_grant_permission(&anonymous, permit).await.unwrap();
        }
        member.auth.auth_enable(&anonymous, pb::AuthEnableRequest {}).await.unwrap();
        let root = log_in(&member, "root").await;
        let reader = log_in(&member, "reader").await;
        let watch = async |caller: &Caller| {
            let requests = ["a", "b"].map(|key| {
                let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
                Ok(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
            });
            let responses = proxy.watch.watch(caller, stream::iter(requests).boxed()).await;
            let mut responses = responses.unwrap();
            for _ in 0..2 {
                assert!(!responses.next().await.unwrap().unwrap().canceled);
            }
            responses
        };
        let mut of_root = watch(&root).await;
        let mut of_reader = watch(&reader).await;
        let mut revoke_and_put = async |key: &'static str| {
            let role = "reader".into();
            let range_end = Default::default();
            let revoke = pb::AuthRoleRevokePermissionRequest { role, key: key.into(), range_end };
            member.auth.role_revoke_permission(&root, revoke).await.unwrap();
            let put = pb::PutRequest { key: key.into(), ..Default::default() };
            member.kv.put(&root, put).await.unwrap();
            assert_eq!(of_root.next().await.unwrap().unwrap().events.len(), 1);
            of_reader.next().await.unwrap()
        };
        let canceled = revoke_and_put("a").await.unwrap();
        assert!(canceled.canceled && canceled.cancel_reason.ends_with("permission denied"));
        let end = revoke_and_put("b").await.unwrap_err();
        assert_eq!(Reason::of(end.message()), Reason::PermissionDenied);
    })
    .await;
}
