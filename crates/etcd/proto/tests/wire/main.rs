//! Wire compatibility tests, which check that the protobuf descriptors match etcd's.

mod descriptors;
