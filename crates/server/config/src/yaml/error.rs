//! The errors that parsing a YAML configuration file can return.

/// Why a file is not YAML that etcd accepts. The messages are etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum YamlError {
    #[error("yaml: invalid leading UTF-8 octet")]
    InvalidUtf8,
    #[error("yaml: incomplete UTF-16 surrogate pair")]
    InvalidUtf16,
    #[error("yaml: control characters are not allowed")]
    ControlCharacter,
    #[error("yaml: the file cannot be parsed")]
    ParserPanicked,
    #[error("yaml: line {line}: {problem}")]
    Syntax { line: u64, problem: &'static str },
    #[error("yaml: line {line}: {cause}")]
    Structure { line: u64, cause: YamlStructureError },
}

/// Why well-formed YAML does not describe a tree of values.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum YamlStructureError {
    #[error("an anchored value contains itself")]
    RecursiveAnchor,
    #[error("unknown anchor '{name}' referenced")]
    UnknownAnchor { name: String },
    #[error("document contains excessive aliasing")]
    ExcessiveAliasing,
    #[error("exceeded max depth of {0}")]
    TooDeep(usize),
    #[error("unsupported map key")]
    UnsupportedKey,
    #[error("map merge requires map or sequence of maps as the value")]
    InvalidMerge,
}
