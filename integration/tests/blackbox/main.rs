//! Black-box tests: clusters of real server processes, used by etcd's own clients, with members
//! that are killed, paused, replaced and upgraded.

mod accounts;
mod backup;
mod certificates;
mod chaos;
mod clients;
mod compaction;
mod connections;
mod convert;
mod corruption;
mod debug;
mod discovery;
mod disk_full;
mod downgrade;
mod etcdctl;
mod exchange;
mod figures;
mod flags;
mod floods;
mod frames;
mod gateway;
mod lagging;
mod membership;
mod paths;
mod patroni;
mod prometheus;
mod quorum;
mod quota;
mod recovery;
mod secured;
mod settings;
mod shutdown;
mod startup;
mod traces;
mod turns;
mod upgrade;
