//! The journals to choose from, by the scheme of a URL.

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

/// A kind of journal that the scheme of `--journal` can choose.
pub trait JournalPart: Send + Sync {
    /// Checks the settings, without a connection.
    ///
    /// # Errors
    ///
    /// When the settings are invalid. The text must contain no password.
    fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, String>;
}

/// Where the journal of a cluster is. `Debug` leaves out the URL.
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

/// Opens connections to the journal of one cluster. It is displayed without a password.
#[derive(Clone)]
pub struct JournalConnector {
    display_name: String,
    open: Arc<dyn Fn() -> Box<dyn Journal> + Send + Sync>,
}

/// The available kinds of journals.
#[derive(Clone, Debug)]
pub struct Journals(Choices<dyn JournalPart>);

impl JournalLocation {
    /// The location that these flags name. An empty `password_file` means none.
    #[must_use]
    pub fn new(url: &str, cluster: &str, password_file: &str) -> Self {
        let password_file = (!password_file.is_empty()).then(|| password_file.into());
        Self { url: url.to_owned(), cluster: cluster.to_owned(), password_file }
    }
}

impl JournalConnector {
    /// `display_name` names the journal in the log, so it must contain no password. `open` must not block:
    /// a journal connects at its first call.
    #[must_use]
    pub fn new(
        display_name: String,
        open: impl Fn() -> Box<dyn Journal> + Send + Sync + 'static,
    ) -> Self {
        Self { display_name, open: Arc::new(open) }
    }

    /// Opens a journal. Its calls block, so asynchronous code must neither call nor drop it.
    #[must_use]
    pub fn open(&self) -> Box<dyn Journal> {
        (self.open)()
    }
}

impl Journals {
    /// The journals that this crate's features have compiled in.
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

    /// Adds the part for URLs with this scheme. It replaces another part for the same scheme.
    ///
    /// # Panics
    ///
    /// As [`Choices::offer`].
    pub fn offer(&mut self, scheme: &str, part: Arc<dyn JournalPart>) {
        self.0.offer(scheme, part);
    }

    /// Chooses the part for a location, and lets it check the settings.
    ///
    /// # Errors
    ///
    /// When no part is available for the URL, or when the settings are invalid.
    pub fn connector(&self, location: &JournalLocation) -> Result<JournalConnector, Unavailable> {
        // Errors repeat the scheme. Other text before `://` could be a password.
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
        part.connector(location).map_err(|why| Unavailable(format!("--journal: {why}")))
    }
}

/// A random ID for a cluster, a member or a checkpoint of a journal. It is neither 0 nor the
/// largest number, because both stand for no member.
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
        let none = Journals(Choices::of(KIND, []));
        for (url, cluster, expected) in [
            ("postgres://a:secret@b/c", "d", "build with the feature journal-postgres"),
            ("mysql://a:secret@b/c", "d", "--journal=mysql: there is no such kind of journal"),
            ("postgres://a:secret@b/c", "", "--journal needs --journal-cluster"),
            ("host=b password=secret", "d", "--journal needs a URL"),
            ("a:secret://@b", "d", "--journal needs a URL"),
        ] {
            let location = JournalLocation::new(url, cluster, "");
            let text = none.connector(&location).unwrap_err().0;
            assert!(text.contains(expected), "{text}");
            assert!(!format!("{text} {location:?}").contains("secret"), "{text}");
        }
    }
}
