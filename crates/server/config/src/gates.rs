//! Feature gates, in etcd's format: `--feature-gates=Name=true,Other=false`.
//!
//! An alpha gate turns on a behaviour that is off by default; a beta gate turns off one that is on.

use std::collections::BTreeMap;

/// A feature gate of etcd 3.7.
struct GateDefinition {
    name: &'static str,
    stage: GateStage,
    support: GateSupport,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GateStage {
    /// Off unless it is asked for.
    Alpha,
    /// On unless it is turned off.
    Beta,
}

/// Which values of a gate this server supports.
enum GateSupport {
    /// Both values.
    Full,
    /// Both values, but they do not change anything, for this reason.
    WithoutEffect(&'static str),
}

/// All gates, except those that stand for a whole stage.
static GATES: [GateDefinition; 9] = [
    gate("CompactHashCheck", GateStage::Alpha, GateSupport::Full),
    gate("FastLeaseKeepAlive", GateStage::Beta, GateSupport::Full),
    gate("InitialCorruptCheck", GateStage::Alpha, GateSupport::Full),
    gate("LeaseCheckpoint", GateStage::Alpha, GateSupport::Full),
    gate("LeaseCheckpointPersist", GateStage::Alpha, GateSupport::Full),
    gate("PriorityRequest", GateStage::Alpha, GateSupport::Full),
    gate("SetMemberLocalAddr", GateStage::Alpha, GateSupport::Full),
    gate(
        "StopGRPCServiceOnDefrag",
        GateStage::Alpha,
        GateSupport::WithoutEffect("a member answers requests while it defragments"),
    ),
    gate(
        "TxnModeWriteWithSharedBuffer",
        GateStage::Beta,
        GateSupport::WithoutEffect(
            "the gate chooses a buffer of bbolt, and there is no bbolt database",
        ),
    ),
];

/// Gates that set all gates of a stage, except those that are set by their own names.
const STAGE_GATES: [(&str, GateStage); 2] =
    [("AllAlpha", GateStage::Alpha), ("AllBeta", GateStage::Beta)];

const fn gate(name: &'static str, stage: GateStage, support: GateSupport) -> GateDefinition {
    GateDefinition { name, stage, support }
}

/// The gates that were set, in the order in which they were given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FeatureGates(Vec<(&'static str, bool)>);

/// Why `--feature-gates` cannot be parsed. The messages are etcd's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum GateError {
    #[error("missing bool value for {item}")]
    MissingValue { item: String },
    #[error("invalid value of {name}={value}, err: {error}")]
    InvalidValue { name: String, value: String, error: go::NumberError },
    #[error("unrecognized feature gate: {name}")]
    Unknown { name: String },
}

impl FeatureGates {
    /// Reads a list of gates. The error has etcd's words.
    pub(crate) fn parse(text: &str) -> Result<Self, GateError> {
        let mut values = BTreeMap::new();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let Some((name, value)) = item.split_once('=') else {
                return Err(GateError::MissingValue { item: item.trim().to_string() });
            };
            let (name, value) = (name.trim(), value.trim());
            let on = go::parse_bool(value).map_err(|error| GateError::InvalidValue {
                name: name.to_string(),
                value: value.to_string(),
                error,
            })?;
            values.insert(name, on);
        }
        // As in etcd, a value that cannot be read is reported before an unknown name.
        let stages = STAGE_GATES.iter().map(|(name, _)| *name);
        let known: Vec<&str> = GATES.iter().map(|gate| gate.name).chain(stages).collect();
        let find = |(name, on): (&str, bool)| {
            let known = known.iter().find(|known| **known == name);
            known.map(|name| (*name, on)).ok_or(GateError::Unknown { name: name.to_string() })
        };
        Ok(Self(values.into_iter().map(find).collect::<Result<_, _>>()?))
    }

    /// Adds the gates of a later flag, because the flag may be given more than once.
    pub(crate) fn merge(mut self, later: Self) -> Self {
        self.0.extend(later.0);
        self
    }

    /// Whether a gate is on. The last value that was set for the gate counts. Otherwise the first
    /// value for its whole stage counts, and otherwise the default.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        let gate = GATES.iter().find(|gate| gate.name == name);
        self.is_enabled(gate.unwrap_or_else(|| panic!("there is no gate {name}")))
    }

    fn is_enabled(&self, gate: &GateDefinition) -> bool {
        let by_name = self.0.iter().rev().find(|(name, _)| *name == gate.name);
        let stage = || self.0.iter().find(|(name, _)| STAGE_GATES.contains(&(name, gate.stage)));
        by_name.or_else(stage).map_or(gate.is_on_by_default(), |(_, on)| *on)
    }

    /// The gates that were changed although they have no effect, as a user would write them, each
    /// with the reason.
    pub(crate) fn without_effect(&self) -> impl Iterator<Item = (String, &'static str)> {
        self.changed().filter_map(move |gate| match gate.support {
            GateSupport::WithoutEffect(reason) => {
                Some((format!("{}={}", gate.name, self.is_enabled(gate)), reason))
            }
            GateSupport::Full => None,
        })
    }

    /// The gates whose value is not the default.
    fn changed(&self) -> impl Iterator<Item = &'static GateDefinition> {
        GATES.iter().filter(move |gate| self.is_enabled(gate) != gate.is_on_by_default())
    }
}

/// A gate's name, its stage in capitals, and whether it is on.
pub(crate) type GateState = (&'static str, &'static str, bool);

/// All gates. `setting` says whether one is on; a gate without effect has its default.
pub(crate) fn states(setting: impl Fn(&str) -> Option<bool>) -> Vec<GateState> {
    let to_state = |gate: &GateDefinition| {
        (gate.name, gate.stage.label(), setting(gate.name).unwrap_or(gate.is_on_by_default()))
    };
    let stages = STAGE_GATES.iter().map(|(name, stage)| (*name, stage.label(), false));
    GATES.iter().map(to_state).chain(stages).collect()
}

impl GateStage {
    /// The stage's name in metrics.
    fn label(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

impl GateDefinition {
    fn is_on_by_default(&self) -> bool {
        self.stage == GateStage::Beta
    }
}

#[cfg(test)]
mod tests;
