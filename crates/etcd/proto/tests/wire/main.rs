//! Tests of the encoding: the descriptors are the same as etcd's.

mod descriptors;
