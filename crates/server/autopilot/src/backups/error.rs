//! The error type for scheduled backups, and for a restore at startup.
//!
//! In the restore errors, the *flag prefix* is `--` on the command line of an interactive restore,
//! and otherwise `--autopilot-restore-`.

use std::io;

/// An error from a scheduled backup, a check of the backup target, or a restore at startup.
#[derive(Debug, thiserror::Error)]
pub enum BackupTaskError {
    /// The target cannot be read or written.
    #[error(transparent)]
    Backup(#[from] backup::Error),
    /// A local directory cannot be created.
    #[error(transparent)]
    Pki(#[from] pki::Error),
    /// The cluster-wide settings from `etcdctl config set` are invalid.
    #[error(transparent)]
    Settings(#[from] config::SharedSettingError),
    /// The member's storage engine cannot be read.
    #[error(transparent)]
    Engine(#[from] state::Fault),
    /// The restored data cannot be written.
    #[error(transparent)]
    DataDir(#[from] datadir::Error),
    /// A thread cannot be started, or the free space of a disk cannot be determined.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The given target has encrypted backups, but new backups would not be encrypted.
    #[error("{0} has encrypted backups; set backup-encrypt-to too, or choose another target")]
    EncryptedBackups(String),
    /// The target did not respond in time.
    #[error("the backup target does not respond")]
    TargetTimeout,
    /// The `backup-target` setting is an empty string.
    #[error("the backup-target setting is empty")]
    EmptyTarget,
    /// No target is configured.
    #[error("no target")]
    NoTarget,
    /// The target's disk is listed in `fstab`, but is not mounted. The fields are the mount point
    /// and the path of the `fstab` file.
    #[error("{0} is in {1}, but is not mounted")]
    NotMounted(String, String),
    /// The disk that held the target's backups is not mounted. The fields are the target, the mount
    /// point, and the command that overrides this check.
    #[error(
        "{0} lacks the backups of this cluster, because {1} is not mounted; to use the directory \
         without that disk, run `{2}`"
    )]
    DiskMissing(String, String, String),
    /// The backup to restore is malformed. The fields are the flag prefix and the reason.
    #[error("{0}number {1}")]
    InvalidName(&'static str, &'static str),
    /// The revision to restore is not positive. The field is the flag prefix.
    #[error("{0}rev must be positive")]
    RevisionNotPositive(&'static str),
    /// The time to restore to is invalid. The fields are the flag prefix, the value and the reason.
    #[error("{0}time {1:?} {2}")]
    InvalidTime(&'static str, String, &'static str),
    /// Both a time and a revision are given. The field is the flag prefix.
    #[error("{0}time cannot be combined with {0}rev")]
    TimeWithRevision(&'static str),
    /// No backup matches the restore flags.
    #[error("check --autopilot-restore-*: {0}")]
    NoSuchPoint(backup::Error),
    /// The restore flags may be left over from an earlier restore, so repeating it could discard
    /// newer writes. The field is the number of the target's newest backup.
    #[error(
        "--backup-target has backups up to number {0}, which may be of a cluster that was \
         restored before with these flags; to keep their writes, remove the --autopilot-restore-* \
         flags; to discard them, restore with --autopilot-restore-from and an empty \
         --backup-target"
    )]
    MayRepeatRestore(u64),
    /// The restored data cannot be moved out of the given temporary directory.
    #[error("cannot move the data out of {0}: {1}")]
    Move(String, io::Error),
    /// The given temporary directory cannot be removed.
    #[error("cannot remove {0}: {1}")]
    Remove(String, io::Error),
    /// There is too little disk space to stage a backup. The fields are the temporary directory,
    /// its free bytes, and the bytes that a backup needs.
    #[error(
        "{0} has {1} free bytes, and a backup needs {2}; see --backup-spill-dir; the Raft log \
         also grows while a member is down"
    )]
    NoSpace(String, u64, u64),
    /// The data directory lacks the space, and this spill directory may not hold plaintext.
    #[error(
        "the data directory lacks the space for a backup, and unencrypted data may not go to the \
         public directory {0}; enlarge the disk, or set --backup-spill-dir to a private directory"
    )]
    PublicSpillDir(String),
    /// The caller stopped waiting.
    #[error("cancelled")]
    Canceled,
    /// The backup thread panicked.
    #[error("the thread for backups has failed")]
    ThreadFailed,
}
