//! The location of a cluster's journal, from which connections are opened.

use std::path::Path;
use std::sync::Arc;
use std::{env, fmt};

use crate::calls::PostgresJournal;
use crate::connect::PostgresHosts;
use crate::settings::{PostgresSettings, PostgresSettingsError};
use crate::url::PostgresUrl;

/// A PostgreSQL database, and the name of a cluster in it. `Display` prints the URL without the
/// password.
#[derive(Clone)]
pub struct Database(Arc<PostgresHosts>);

impl Database {
    /// Validates the settings and the files that they name, but does not connect. libpq's
    /// environment variables, such as `PGPASSWORD`, and its default files supply anything that the
    /// URL and the password file do not.
    ///
    /// # Errors
    ///
    /// Returns an error if the URL or the cluster name is invalid, if a file cannot be used, or if
    /// the URL contains a password and `password_file` is also set.
    pub fn new(
        url: &str,
        cluster: &str,
        password_file: Option<&Path>,
    ) -> Result<Self, PostgresSettingsError> {
        let current_env = |name: &str| env::var(name).ok();
        let legacy =
            |name: &str| current_env(name).filter(|_| !PostgresUrl::affects_location(name));
        let settings = PostgresSettings::new(url, cluster, password_file, &current_env)?;
        // Releases up to 0.1.2 ignore some environment variables, so a cluster that they created
        // may be in other tables. Also build the settings as those releases would. If those
        // settings are invalid, no such cluster can exist.
        let legacy = PostgresSettings::new(url, cluster, password_file, &legacy).ok();
        Ok(Self(Arc::new(PostgresHosts::new(settings, legacy))))
    }

    /// Returns a journal that connects on its first call.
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
