//! The code that `build.rs` generates from `proto/`.

#![expect(missing_docs, reason = "generated; etcd's API documents its fields")]
#![expect(unused_qualifications, reason = "generated")]
#![cfg_attr(feature = "server", expect(clippy::allow_attributes, reason = "generated"))]

/// Users, roles and permissions.
pub mod authpb {
    include!(concat!(env!("OUT_DIR"), "/authpb.rs"));
}

/// etcd's client API, and the contents of log entries.
pub mod etcdserverpb {
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.rs"));

    pub use crate::nesting::TxnRequest;
}

/// gRPC's health protocol, package `grpc.health.v1`.
pub mod health {
    include!(concat!(env!("OUT_DIR"), "/grpc.health.v1.rs"));
}

/// The modules are nested like the package names, because generated code uses relative paths.
pub(crate) mod etcdd {
    pub(crate) mod autopilot {
        /// etcdd's service for the autopilot, which joins machines, issues certificates and
        /// schedules backups. Package `etcdd.autopilot.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.autopilot.v1.rs"));
        }
    }

    pub(crate) mod history {
        /// etcdd's service for revision timestamps, package `etcdd.history.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.history.v1.rs"));
        }
    }

    pub(crate) mod inspect {
        /// etcdd's service for prefix sizes and traffic statistics, package `etcdd.inspect.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.inspect.v1.rs"));
        }
    }

    pub(crate) mod limits {
        /// etcdd's service for prefix quotas and per-user limits, package `etcdd.limits.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.limits.v1.rs"));
        }
    }

    pub(crate) mod migrate {
        /// etcdd's service for migrating from and to etcd, package `etcdd.migrate.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.migrate.v1.rs"));
        }
    }

    pub(crate) mod repair {
        /// etcdd's service for member repair, package `etcdd.repair.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.repair.v1.rs"));
        }
    }

    pub(crate) mod upgrade {
        /// etcdd's service for upgrades, package `etcdd.upgrade.v1`.
        pub mod v1 {
            include!(concat!(env!("OUT_DIR"), "/etcdd.upgrade.v1.rs"));
        }
    }
}

/// Stored leases, and lease requests between members.
pub mod leasepb {
    include!(concat!(env!("OUT_DIR"), "/leasepb.rs"));
}

/// Cluster membership, as it is stored and as it appears in log entries.
pub mod membershippb {
    include!(concat!(env!("OUT_DIR"), "/membershippb.rs"));
}

/// Key-value pairs and watch events.
pub mod mvccpb {
    include!(concat!(env!("OUT_DIR"), "/mvccpb.rs"));
}

/// Raft log entries, peer messages and configuration changes.
pub mod raftpb {
    include!(concat!(env!("OUT_DIR"), "/raftpb.rs"));
}

/// The Raft snapshot file format.
pub mod snappb {
    include!(concat!(env!("OUT_DIR"), "/snappb.rs"));
}

/// The election service.
pub mod v3electionpb {
    include!(concat!(env!("OUT_DIR"), "/v3electionpb.rs"));
}

/// The lock service.
pub mod v3lockpb {
    include!(concat!(env!("OUT_DIR"), "/v3lockpb.rs"));
}

/// Records of the write-ahead log.
pub mod walpb {
    include!(concat!(env!("OUT_DIR"), "/walpb.rs"));
}
