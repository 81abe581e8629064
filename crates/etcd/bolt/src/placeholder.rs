//! The placeholder text file that an etcdd data directory has at `member/snap/db`, where etcd
//! expects its database.
//!
//! etcd opens its database before it touches its WAL, so it fails on such a directory without
//! modifying it. Scripts that test for the file still see an existing member.

/// The first line, which identifies the placeholder. It is shorter than a meta page.
pub const TITLE: &str = "This is a data directory of etcdd. This file is not a database.";

/// The rest of the file, which tells an operator what to do.
pub const ADVICE: &str = "

The member's data is in the other folders of `member`. This file keeps etcd from starting on them.
Do not remove it, and do not replace it.

To save the data of a stopped member, or of a copy of its directory:
    etcdutl snapshot save --data-dir DIRECTORY FILE

To save the data of a running member:
    etcdctl snapshot save FILE

To return this member to etcd while the others serve, stop it and convert its directory in place.
If `etcdctl migrate status` shows a closed cluster, run `etcdctl migrate reopen` before that.
    etcdutl convert --to etcd --data-dir DIRECTORY

Or stop all members, and start etcd on the directories that this command writes:
    etcdutl convert --to etcd --data-dir DIRECTORY --output-dir NEW

Use the etcdutl that comes with etcdd.
";
