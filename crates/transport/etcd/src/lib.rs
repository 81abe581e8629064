//! etcd's protocol between members, for clusters in which some members run etcd.
