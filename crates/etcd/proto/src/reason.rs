//! etcd's errors, with their messages and gRPC status codes.

/// Defines [`Reason`] from the status codes and messages that etcd servers return. The messages
/// must match etcd's exactly, because clients identify errors by message, not by code.
macro_rules! reasons {
    ($($name:ident = $code:ident $message:literal,)*) => {
        /// An error that a member returns to a client.
        #[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
        #[non_exhaustive]
        pub enum Reason {
            $(#[doc = concat!("`", $message, "`")] $name,)*
            /// An error that etcd's clients do not know.
            Other,
        }

        impl Reason {
            /// All errors except [`Other`](Self::Other).
            pub const KNOWN: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the error with the given message, or [`Other`](Self::Other) if it is
            /// unknown.
            #[must_use]
            pub fn of(message: &str) -> Self {
                match message {
                    $($message => Self::$name,)*
                    _ => Self::Other,
                }
            }

            /// Returns the message, or `None` for [`Other`](Self::Other).
            #[must_use]
            pub fn message(self) -> Option<&'static str> {
                match self {
                    $(Self::$name => Some($message),)*
                    Self::Other => None,
                }
            }

            /// Returns the numeric gRPC status code with which members send this error.
            #[must_use]
            pub fn code(self) -> i32 {
                match self {
                    $(Self::$name => Code::$code as i32,)*
                    Self::Other => Code::Unknown as i32,
                }
            }
        }
    };
}

/// The gRPC status codes that etcd uses.
enum Code {
    Cancelled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

reasons! {
    AuthFailed = InvalidArgument "etcdserver: authentication failed, invalid user ID or password",
    AuthNotEnabled = FailedPrecondition "etcdserver: authentication is not enabled",
    AuthOldRevision = InvalidArgument "etcdserver: revision of auth store is old",
    BadLeaderTransferee = FailedPrecondition "etcdserver: bad leader transferee",
    Canceled = Cancelled "etcdserver: request canceled",
    ClusterIdMismatch = FailedPrecondition "etcdserver: cluster ID mismatch",
    ClusterVersionUnavailable = FailedPrecondition
        "etcdserver: cluster version not found during downgrade",
    Compacted = OutOfRange "etcdserver: mvcc: required revision has been compacted",
    Corrupt = DataLoss "etcdserver: corrupt cluster",
    DeadlineExceeded = DeadlineExceeded "etcdserver: context deadline exceeded",
    DowngradeInProcess = FailedPrecondition "etcdserver: cluster has a downgrade job in progress",
    DuplicateKey = InvalidArgument "etcdserver: duplicate key given in txn request",
    EmptyKey = InvalidArgument "etcdserver: key is not provided",
    FutureRevision = OutOfRange "etcdserver: mvcc: required revision is a future revision",
    InvalidAuthManagement = InvalidArgument "etcdserver: invalid auth management",
    InvalidAuthToken = Unauthenticated "etcdserver: invalid auth token",
    InvalidClientApiVersion = InvalidArgument "etcdserver: invalid client api version",
    InvalidDowngradeTargetVersion = InvalidArgument "etcdserver: invalid downgrade target version",
    InvalidSortOption = InvalidArgument "etcdserver: invalid sort option",
    KeyNotFound = InvalidArgument "etcdserver: key not found",
    LeaderChanged = Unavailable "etcdserver: leader changed",
    LearnerNotReady = FailedPrecondition
        "etcdserver: can only promote a learner member which is in sync with leader",
    LeaseExists = FailedPrecondition "etcdserver: lease already exists",
    LeaseNotFound = NotFound "etcdserver: requested lease not found",
    LeaseProvided = InvalidArgument "etcdserver: lease is provided",
    LeaseTtlTooLarge = OutOfRange "etcdserver: too large lease TTL",
    MemberBadUrls = InvalidArgument "etcdserver: given member URLs are invalid",
    MemberExists = FailedPrecondition "etcdserver: member ID already exist",
    MemberNotFound = NotFound "etcdserver: member not found",
    MemberNotLearner = FailedPrecondition "etcdserver: can only promote a learner member",
    NoInflightDowngrade = FailedPrecondition "etcdserver: no inflight downgrade job",
    NoLeader = Unavailable "etcdserver: no leader",
    NoSpace = ResourceExhausted "etcdserver: mvcc: database space exceeded",
    NotCapable = FailedPrecondition "etcdserver: not capable",
    NotEnoughStartedMembers = Unknown
        "etcdserver: re-configuration failed due to not enough started members",
    NotLeader = FailedPrecondition "etcdserver: not leader",
    NotSupportedForLearner = FailedPrecondition "etcdserver: rpc not supported for learner",
    PeerUrlExists = FailedPrecondition "etcdserver: Peer URLs already exists",
    PermissionDenied = PermissionDenied "etcdserver: permission denied",
    PermissionNotGiven = InvalidArgument "etcdserver: permission not given",
    PermissionNotGranted = FailedPrecondition "etcdserver: permission is not granted to the role",
    RequestTooLarge = InvalidArgument "etcdserver: request is too large",
    RoleAlreadyExists = FailedPrecondition "etcdserver: role name already exists",
    RoleEmpty = InvalidArgument "etcdserver: role name is empty",
    RoleNotFound = FailedPrecondition "etcdserver: role name not found",
    RoleNotGranted = FailedPrecondition "etcdserver: role is not granted to the user",
    RootRoleNotExist = FailedPrecondition "etcdserver: root user does not have root role",
    RootUserNotExist = FailedPrecondition "etcdserver: root user does not exist",
    Stopped = Unavailable "etcdserver: server stopped",
    Timeout = Unavailable "etcdserver: request timed out",
    TimeoutDueToConnectionLost = Unavailable
        "etcdserver: request timed out, possibly due to connection lost",
    TimeoutDueToLeaderFail = Unavailable
        "etcdserver: request timed out, possibly due to previous leader failure",
    TimeoutWaitAppliedIndex = Unavailable
        "etcdserver: request timed out, waiting for the applied index took too long",
    TooManyLearners = FailedPrecondition "etcdserver: too many learner members in cluster",
    TooManyOperations = InvalidArgument "etcdserver: too many operations in txn request",
    TooManyRequests = Unknown "etcdserver: too many requests",
    Unhealthy = Unavailable "etcdserver: unhealthy cluster",
    UserAlreadyExists = FailedPrecondition "etcdserver: user name already exists",
    UserEmpty = InvalidArgument "etcdserver: user name is empty",
    UserNotFound = FailedPrecondition "etcdserver: user name not found",
    ValueProvided = InvalidArgument "etcdserver: value is provided",
    WatchCanceled = Cancelled "etcdserver: watch canceled",
    WrongDowngradeVersionFormat = InvalidArgument
        "etcdserver: wrong downgrade target version format",
}
