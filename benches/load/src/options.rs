//! Arguments of the form `--name=value`, or `--name` alone.

use std::str::FromStr;

/// Command line arguments whose names are all known.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options<'a>(&'a [String]);

impl<'a> Options<'a> {
    /// Checks the names of all arguments.
    ///
    /// # Errors
    ///
    /// If `known` does not contain a name.
    pub(crate) fn parse(arguments: &'a [String], known: &[&str]) -> Result<Self, String> {
        let name = |argument: &'a String| argument.split('=').next().unwrap_or_default();
        match arguments.iter().find(|argument| !known.contains(&name(argument))) {
            Some(unknown) => Err(format!("unknown argument {unknown}")),
            None => Ok(Self(arguments)),
        }
    }

    /// The value of an argument. If it is given more than once, the last one counts.
    pub(crate) fn text(self, name: &str) -> Option<&'a str> {
        self.0.iter().rev().find_map(|argument| argument.strip_prefix(name)?.strip_prefix('='))
    }

    /// Whether an argument without a value is given.
    pub(crate) fn has(self, name: &str) -> bool {
        self.0.iter().any(|argument| argument == name)
    }

    /// The value of an argument as a number, or `default` if the argument is not given.
    ///
    /// # Errors
    ///
    /// If the value is not a number.
    pub(crate) fn number<T: FromStr>(self, name: &str, default: T) -> Result<T, String> {
        let Some(text) = self.text(name) else { return Ok(default) };
        text.parse().map_err(|_| format!("{name} must be a number, not {text:?}"))
    }

    /// Like [`Options::number`], for a number that must not be 0.
    ///
    /// # Errors
    ///
    /// If the value is not a number, or 0.
    pub(crate) fn positive(self, name: &str, default: usize) -> Result<usize, String> {
        match self.number(name, default)? {
            0 => Err(format!("{name} must be at least 1")),
            number => Ok(number),
        }
    }

    /// The items of `all` whose words an argument lists, in the order of `all`. All of them if the
    /// argument is not given.
    ///
    /// # Errors
    ///
    /// If a word is unknown.
    pub(crate) fn list<T: Copy>(
        self,
        name: &str,
        all: &[T],
        word_of: fn(T) -> &'static str,
    ) -> Result<Vec<T>, String> {
        let Some(text) = self.text(name) else { return Ok(all.to_vec()) };
        let known: Vec<&str> = all.iter().copied().map(word_of).collect();
        let given: Vec<&str> = text.split(',').collect();
        if let Some(unknown) = given.iter().find(|word| !known.contains(word)) {
            return Err(format!("{name} takes {}, not {unknown:?}", known.join(",")));
        }
        Ok(all.iter().copied().filter(|&item| given.contains(&word_of(item))).collect())
    }

    /// Checks that none of these arguments is given without a value.
    ///
    /// # Errors
    ///
    /// If one of them has no value.
    pub(crate) fn require_values(self, names: &[&str]) -> Result<(), String> {
        match names.iter().find(|name| self.has(name)) {
            Some(bare) => Err(format!("{bare} needs a value, as in {bare}=VALUE")),
            None => Ok(()),
        }
    }

    /// The value of an argument as numbers separated by commas, or `default` if the argument is not
    /// given.
    ///
    /// # Errors
    ///
    /// If one of them is not a number.
    pub(crate) fn numbers<T: FromStr>(self, name: &str, default: Vec<T>) -> Result<Vec<T>, String> {
        let Some(text) = self.text(name) else { return Ok(default) };
        let parsed: Result<Vec<T>, _> = text.split(',').map(str::parse).collect();
        parsed.map_err(|_| format!("{name} must be numbers separated by commas, not {text:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::Options;

    fn arguments(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|&text| text.to_owned()).collect()
    }

    #[test]
    fn values_are_found_by_name() {
        let given =
            arguments(&["--quick", "--rounds=3", "--members=1,3", "--bin=a=/b", "--rounds=4"]);
        let known = ["--quick", "--rounds", "--members", "--bin", "--seconds"];
        let options = Options::parse(&given, &known).expect("all names are known");
        assert!(options.has("--quick") && !options.has("--rounds"));
        assert_eq!(options.number("--rounds", 1), Ok(4));
        assert_eq!(options.number("--seconds", 7), Ok(7));
        assert_eq!(options.numbers("--members", vec![5]), Ok(vec![1, 3]));
        assert_eq!(options.text("--bin"), Some("a=/b"));
    }

    #[test]
    fn lists_keep_their_own_order_and_reject_unknown_words() {
        let given = arguments(&["--rows=c,a,c", "--kinds=a,d", "--rounds=0", "--seconds"]);
        let known = ["--rows", "--kinds", "--rounds", "--seconds"];
        let options = Options::parse(&given, &known).expect("all names are known");
        let list = |name: &str| options.list(name, &["a", "b", "c"], |word| word);
        assert_eq!(list("--rows"), Ok(vec!["a", "c"]));
        assert_eq!(list("--other"), Ok(vec!["a", "b", "c"]));
        assert_eq!(list("--kinds"), Err("--kinds takes a,b,c, not \"d\"".to_owned()));
        assert!(options.positive("--rounds", 1).is_err());
        assert!(options.require_values(&known).is_err());
    }

    #[test]
    fn unknown_names_and_malformed_numbers_are_rejected() {
        let given = arguments(&["--quickly"]);
        let refused = Options::parse(&given, &["--quick"]).map(|_| ());
        assert_eq!(refused, Err("unknown argument --quickly".to_owned()));
        let given = arguments(&["--rounds=many", "--members=1,"]);
        let options =
            Options::parse(&given, &["--rounds", "--members"]).expect("all names are known");
        assert!(options.number("--rounds", 1).is_err());
        assert!(options.numbers("--members", vec![1]).is_err());
    }
}
