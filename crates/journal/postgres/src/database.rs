//! Where the journal of a cluster is.

use std::path::Path;
use std::sync::Arc;
use std::{env, fmt};

use crate::calls::PostgresJournal;
use crate::connect::PostgresHosts;
use crate::settings::{PostgresSettings, PostgresSettingsError};
use crate::url::PostgresUrl;

/// A database, and the name of a cluster in it. `Display` shows the URL without the password.
#[derive(Clone)]
pub struct Database(Arc<PostgresHosts>);

impl Database {
    /// Checks the settings and their files, but does not connect. libpq's variables, such as
    /// `PGPASSWORD`, and its files supply what the URL and the password file do not.
    ///
    /// # Errors
    ///
    /// If the URL or the name is invalid, if a file cannot be used, or if both the URL and the file
    /// give a password.
    pub fn new(
        url: &str,
        cluster: &str,
        password_file: Option<&Path>,
    ) -> Result<Self, PostgresSettingsError> {
        let current_env = |name: &str| env::var(name).ok();
        let legacy =
            |name: &str| current_env(name).filter(|_| !PostgresUrl::affects_location(name));
        let settings = PostgresSettings::new(url, cluster, password_file, &current_env)?;
        // Settings that are invalid without the variables have never led to a cluster.
        let legacy = PostgresSettings::new(url, cluster, password_file, &legacy).ok();
        Ok(Self(Arc::new(PostgresHosts::new(settings, legacy))))
    }

    /// A journal that connects in its first call.
    #[must_use]
    pub fn open(&self) -> PostgresJournal {
        PostgresJournal::new(Arc::clone(&self.0))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.url())
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Database").field(&self.to_string()).field(&self.0.settings.cluster).finish()
    }
}
