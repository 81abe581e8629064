//! Chooses a journal implementation by the scheme of the `--journal` URL.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use ::journal::Journal;

use super::choices::{Choices, PartKind};
use crate::Unavailable;

const KIND: PartKind = PartKind {
    flag: "journal",
    noun: "kind of journal",
    features: &[("postgres", "journal-postgres"), ("postgresql", "journal-postgres")],
};

/// A journal implementation that the URL scheme of `--journal` can choose.
pub trait JournalPart: Send + Sync {
    /// Validates the settings without connecting, and returns a connector for them.
    ///
    /// # Errors
    ///
    /// Fails if the settings are invalid. The message must not contain a password.
    fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, String>;
}

/// The location of a cluster's journal. The `Debug` output omits the URL.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct JournalLocation {
    /// `--journal`. It can contain a password.
    pub url: String,
    /// `--journal-cluster`
    pub cluster: String,
    /// `--journal-password-file`
    pub password_file: Option<PathBuf>,
}

/// Opens connections to one cluster's journal. Its `Display` output contains no password.
#[derive(Clone)]
pub struct JournalConnector {
    display_name: String,
    open: Arc<dyn Fn() -> Box<dyn Journal> + Send + Sync>,
}

/// The available journal implementations, by URL scheme.
#[derive(Clone, Debug)]
pub struct Journals(Choices<dyn JournalPart>);

impl JournalLocation {
    /// Creates a location from flag values. An empty `password_file` means that there is none.
    #[must_use]
    pub fn new(url: &str, cluster: &str, password_file: &str) -> Self {
        let password_file = (!password_file.is_empty()).then(|| password_file.into());
        Self { url: url.to_owned(), cluster: cluster.to_owned(), password_file }
    }
}

impl JournalConnector {
    /// Creates a connector. `display_name` appears in log messages, so it must not contain a
    /// password. `open` must not block: a journal connects lazily, on its first call.
    #[must_use]
    pub fn new(
        display_name: String,
        open: impl Fn() -> Box<dyn Journal> + Send + Sync + 'static,
    ) -> Self {
        Self { display_name, open: Arc::new(open) }
    }

    /// Opens a journal. Its methods block, so async code must neither call them nor drop it.
    #[must_use]
    pub fn open(&self) -> Box<dyn Journal> {
        (self.open)()
    }
}

impl Journals {
    /// Returns the journals that this crate's Cargo features have compiled in.
    #[must_use]
    pub fn compiled_in() -> Self {
        Self(Choices::of(
            KIND,
            [
                #[cfg(feature = "journal-postgres")]
                ("postgres", postgres::part()),
                #[cfg(feature = "journal-postgres")]
                ("postgresql", postgres::part()),
            ],
        ))
    }

    /// Registers an implementation for a URL scheme, and replaces any other for that scheme.
    ///
    /// # Panics
    ///
    /// Same as [`Choices::offer`].
    pub fn offer(&mut self, scheme: &str, part: Arc<dyn JournalPart>) {
        self.0.offer(scheme, part);
    }

    /// Chooses the implementation for the location's URL scheme, and lets it validate the settings.
    ///
    /// # Errors
    ///
    /// Fails if no implementation is available for the URL, or if the settings are invalid.
    pub fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, Unavailable> {
        // Error messages quote the scheme, so validate it first: arbitrary text before `://` could
        // be a password.
        let is_scheme = |text: &&str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        let scheme = location.url.split_once("://").map(|(scheme, _)| scheme).filter(is_scheme);
        let Some(scheme) = scheme else {
            let text = "--journal needs a URL, such as postgres://USER@HOST/DATABASE";
            return Err(Unavailable(text.to_owned()));
        };
        if location.cluster.is_empty() {
            let text = "--journal needs --journal-cluster, the cluster's name in the journal";
            return Err(Unavailable(text.to_owned()));
        }
        let (_, part) = self.0.choose(Some(scheme))?;
        part.connector(location).map_err(|reason| Unavailable(format!("--journal: {reason}")))
    }
}

/// Returns a random ID for a journal's cluster, member or checkpoint. It is never 0 or `u64::MAX`,
/// because both mean "no member".
#[must_use]
pub fn random_id() -> u64 {
    hosting::entropy().clamp(1, u64::MAX - 1)
}

impl fmt::Debug for JournalLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JournalLocation")
            .field("cluster", &self.cluster)
            .field("password_file", &self.password_file)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for JournalConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.display_name)
    }
}

impl fmt::Debug for JournalConnector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("JournalConnector").field(&self.display_name).finish()
    }
}

#[cfg(feature = "journal-postgres")]
mod postgres {
    use journal_postgres::Database;

    use super::{Arc, JournalConnector, JournalLocation, JournalPart};

    struct PostgresPart;

    pub(super) fn part() -> Arc<dyn JournalPart> {
        Arc::new(PostgresPart)
    }

    impl JournalPart for PostgresPart {
        fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, String> {
            let JournalLocation { url, cluster, password_file } = location;
            let database = Database::new(url, cluster, password_file.as_deref());
            let database = database.map_err(|error| error.to_string())?;
            Ok(JournalConnector::new(database.to_string(), move || Box::new(database.open())))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Choices, JournalLocation, Journals, KIND};

    #[test]
    fn errors_suggest_a_fix_and_never_contain_the_password() {
        let no_journals = Journals(Choices::of(KIND, []));
        for (url, cluster, expected) in [
            ("postgres://a:secret@b/c", "d", "build with the feature journal-postgres"),
            ("mysql://a:secret@b/c", "d", "--journal=mysql: there is no such kind of journal"),
            ("postgres://a:secret@b/c", "", "--journal needs --journal-cluster"),
            ("host=b password=secret", "d", "--journal needs a URL"),
            ("a:secret://@b", "d", "--journal needs a URL"),
        ] {
            let location = JournalLocation::new(url, cluster, "");
            let text = no_journals.connector(&location).unwrap_err().0;
            assert!(text.contains(expected), "{text}");
            assert!(!format!("{text} {location:?}").contains("secret"), "{text}");
        }
    }
}
