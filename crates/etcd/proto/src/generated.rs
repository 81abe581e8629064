//! The code that `cargo xtask protos` generates from `proto/`.

#![expect(missing_docs, reason = "generated; etcd's API documents its fields")]
#![expect(unused_qualifications, reason = "generated")]
#![cfg_attr(feature = "server", expect(clippy::allow_attributes, reason = "generated"))]

/// Users, roles and permissions.
pub mod authpb {
    include!("../generated/authpb.rs");
}

/// etcd's client API, and the contents of log entries.
pub mod etcdserverpb {
    include!("../generated/etcdserverpb.rs");

    pub use crate::nesting::TxnRequest;
}

/// gRPC's health protocol, package `grpc.health.v1`.
pub mod health {
    include!("../generated/grpc.health.v1.rs");
}

/// The modules are nested like the package names, because generated code uses relative paths.
pub(crate) mod etcdd {
    pub(crate) mod autopilot {
        /// etcdd's service for the autopilot, which joins machines, issues certificates and
        /// schedules backups. Package `etcdd.autopilot.v1`.
        pub mod v1 {
            include!("../generated/etcdd.autopilot.v1.rs");
        }
    }

    pub(crate) mod history {
        /// etcdd's service for revision timestamps, package `etcdd.history.v1`.
        pub mod v1 {
            include!("../generated/etcdd.history.v1.rs");
        }
    }

    pub(crate) mod inspect {
        /// etcdd's service for prefix sizes and traffic statistics, package `etcdd.inspect.v1`.
        pub mod v1 {
            include!("../generated/etcdd.inspect.v1.rs");
        }
    }

    pub(crate) mod limits {
        /// etcdd's service for prefix quotas and per-user limits, package `etcdd.limits.v1`.
        pub mod v1 {
            include!("../generated/etcdd.limits.v1.rs");
        }
    }

    pub(crate) mod migrate {
        /// etcdd's service for migrating from and to etcd, package `etcdd.migrate.v1`.
        pub mod v1 {
            include!("../generated/etcdd.migrate.v1.rs");
        }
    }

    pub(crate) mod repair {
        /// etcdd's service for member repair, package `etcdd.repair.v1`.
        pub mod v1 {
            include!("../generated/etcdd.repair.v1.rs");
        }
    }

    pub(crate) mod upgrade {
        /// etcdd's service for upgrades, package `etcdd.upgrade.v1`.
        pub mod v1 {
            include!("../generated/etcdd.upgrade.v1.rs");
        }
    }
}

/// Stored leases, and lease requests between members.
pub mod leasepb {
    include!("../generated/leasepb.rs");
}

/// Cluster membership, as it is stored and as it appears in log entries.
pub mod membershippb {
    include!("../generated/membershippb.rs");
}

/// Key-value pairs and watch events.
pub mod mvccpb {
    include!("../generated/mvccpb.rs");
}

/// Raft log entries, peer messages and configuration changes.
pub mod raftpb {
    include!("../generated/raftpb.rs");
}

/// The Raft snapshot file format.
pub mod snappb {
    include!("../generated/snappb.rs");
}

/// The election service.
pub mod v3electionpb {
    include!("../generated/v3electionpb.rs");
}

/// The lock service.
pub mod v3lockpb {
    include!("../generated/v3lockpb.rs");
}

/// Records of the write-ahead log.
pub mod walpb {
    include!("../generated/walpb.rs");
}
