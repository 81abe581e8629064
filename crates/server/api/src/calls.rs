//! The table of all methods of etcd's services: which members answer them, what a caller needs, and
//! how they are answered.

use axum::body::HttpBody;
use axum::http::{Request, Response};
use bytes::Bytes;
use proto::Method;
use services::Caller;
use tonic::Status;

use crate::clients::{Routes, encoded};
use crate::unary::Body;

/// What a caller needs if authentication is enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// The state machine checks the permission when it applies the command. Questions about users
    /// and roles are checked like commands.
    Applied,
    /// The caller must have said who it is. An alarm request that changes something needs
    /// [`Root`](Self::Root), and calls about leases also need permission for the attached keys.
    Identity,
    /// Permission for the keys in the request.
    Keys,
    /// No permission.
    Nothing,
    /// The caller must be `root`.
    Root,
}

/// Defines functions that depend on the method. A method that is missing in the table is a compile
/// error.
macro_rules! calls {
    ($($method:ident $learner:ident $permission:ident $how:ident($handler:ident);)*) => {
        /// What a caller of the method needs.
        #[must_use]
        pub fn needed(method: Method) -> Permission {
            match method {
                $(Method::$method => Permission::$permission,)*
            }
        }

        /// In which directions the method sends streams.
        pub(crate) fn streams(method: Method) -> Streams {
            match method {
                $(Method::$method => streams!($how),)*
            }
        }

        /// Whether a learner answers the method.
        pub(crate) fn is_for_learners(method: Method) -> bool {
            match method {
                $(Method::$method => learner!($learner),)*
            }
        }

        impl Routes {
            /// Answers a call, in the way that the table names.
            pub(crate) async fn serve<B>(
                &self,
                method: Method,
                caller: &Caller,
                request: Box<Request<B>>,
            ) -> Result<Response<Body>, Status>
            where
                B: HttpBody<Data = Bytes> + Send + 'static,
                B::Error: Into<axum::BoxError>,
            {
                match method {
                    $(Method::$method => $how!(self, method, caller, request, $handler),)*
                }
            }
        }
    };
}

/// In which directions a method sends streams of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Streams {
    /// Each side sends one message.
    None,
    /// The client sends one message, and the server a stream.
    FromServer,
    /// Both sides send a stream.
    Both,
}

macro_rules! streams {
    (stream) => {
        Streams::FromServer
    };
    (talk) => {
        Streams::Both
    };
    (framed) => {
        Streams::Both
    };
    ($how:ident) => {
        Streams::None
    };
}

macro_rules! learner {
    (any) => {
        true
    };
    (voter) => {
        false
    };
}

/// One message in each direction, for methods that are called often.
macro_rules! often {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {{
        let request = $routes.message($method, $caller, $request).await?;
        encoded($routes.service.$handler($caller, request).await?, &$caller.connection).await
    }};
}

/// The same for a range, whose handler frames the answer itself.
macro_rules! range {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {{
        let request = $routes.message($method, $caller, $request).await?;
        $routes.service.$handler($caller, request).await
    }};
}

/// One message in each direction, for methods that are called seldom. The future is boxed, so that
/// it does not enlarge the future of frequent calls.
macro_rules! seldom {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {
        Box::pin(async {
            let request = $routes.message($method, $caller, $request).await?;
            encoded($routes.service.$handler($caller, request).await?, &$caller.connection).await
        })
        .await
    };
}

/// One message from the client, and a stream of messages to it.
macro_rules! stream {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {{
        let (service, caller) = ($routes.service.clone(), $caller.clone());
        let answer = move |request| async move {
            service.admit($method, &caller).await?;
            service.$handler(&caller, request).await
        };
        $routes.stream($method, $caller, *$request, answer).await
    }};
}

/// A stream of messages in each direction.
macro_rules! talk {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {{
        let (service, caller) = ($routes.service.clone(), $caller.clone());
        let answer = move |requests| async move {
            service.admit($method, &caller).await?;
            service.$handler(&caller, requests).await
        };
        $routes.talk($method, $caller, *$request, answer).await
    }};
}

/// A stream of messages in each direction, whose handler frames the answers itself.
macro_rules! framed {
    ($routes:ident, $method:ident, $caller:ident, $request:ident, $handler:ident) => {
        Box::pin($routes.service.$handler($method, $caller, $request.map(axum::body::Body::new)))
            .await
    };
}

calls! {
    // method, members that answer it, permission that it needs, how it is answered
    KvRange any Keys range(send_range);
    KvRangeStream voter Keys stream(range_stream);
    KvPut voter Keys often(put);
    KvDeleteRange voter Keys often(delete_range);
    KvTxn voter Keys often(txn);
    KvCompact voter Root seldom(compact);

    WatchWatch voter Keys framed(watch);

    LeaseLeaseGrant voter Identity seldom(lease_grant);
    LeaseLeaseRevoke voter Identity seldom(lease_revoke);
    LeaseLeaseKeepAlive voter Keys talk(lease_keep_alive);
    LeaseLeaseTimeToLive voter Identity seldom(lease_time_to_live);
    LeaseLeaseLeases voter Identity seldom(lease_leases);

    ClusterMemberAdd voter Root seldom(member_add);
    ClusterMemberRemove voter Root seldom(member_remove);
    ClusterMemberUpdate voter Root seldom(member_update);
    ClusterMemberList voter Identity seldom(member_list);
    ClusterMemberPromote voter Root seldom(member_promote);

    RepairMember voter Root seldom(member_repair);

    MaintenanceAlarm voter Identity seldom(alarm);
    MaintenanceStatus any Identity seldom(status);
    MaintenanceDefragment voter Root seldom(defragment);
    MaintenanceHash voter Root seldom(hash);
    MaintenanceHashKV voter Root seldom(hash_kv);
    MaintenanceSnapshot any Root stream(snapshot);
    MaintenanceMoveLeader voter Root seldom(move_leader);
    MaintenanceDowngrade voter Root seldom(downgrade);

    HealthCheck voter Nothing seldom(health_check);
    HealthList voter Nothing seldom(health_list);
    HealthWatch voter Nothing stream(health_watch);

    AuthAuthEnable voter Applied seldom(auth_enable);
    AuthAuthDisable voter Applied seldom(auth_disable);
    AuthAuthStatus voter Nothing seldom(auth_status);
    AuthAuthenticate voter Nothing seldom(authenticate);
    AuthUserAdd voter Applied seldom(user_add);
    AuthUserGet voter Applied seldom(user_get);
    AuthUserList voter Applied seldom(user_list);
    AuthUserDelete voter Applied seldom(user_delete);
    AuthUserChangePassword voter Applied seldom(user_change_password);
    AuthUserGrantRole voter Applied seldom(user_grant_role);
    AuthUserRevokeRole voter Applied seldom(user_revoke_role);
    AuthRoleAdd voter Applied seldom(role_add);
    AuthRoleGet voter Applied seldom(role_get);
    AuthRoleList voter Applied seldom(role_list);
    AuthRoleDelete voter Applied seldom(role_delete);
    AuthRoleGrantPermission voter Applied seldom(role_grant_permission);
    AuthRoleRevokePermission voter Applied seldom(role_revoke_permission);

    ElectionCampaign voter Keys seldom(campaign);
    ElectionProclaim voter Keys seldom(proclaim);
    ElectionLeader voter Keys seldom(leader_of);
    ElectionObserve voter Keys stream(observe);
    ElectionResign voter Keys seldom(resign);

    LockLock voter Keys seldom(lock);
    LockUnlock voter Keys seldom(unlock);

    InspectUsage voter Keys seldom(usage);
    InspectTop any Root stream(top);
}

/// Whether this is one of etcd's services.
pub(crate) fn is_known(service: &str) -> bool {
    let mut known = Method::all().filter_map(|method| method.path()[1..].split_once('/'));
    known.any(|(known, _)| known == service)
}
