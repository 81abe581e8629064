//! Feature gates, in etcd's format: `--feature-gates=Name=true,Other=false`.
//!
//! Alpha gates are disabled by default, and beta gates are enabled by default.

use std::collections::BTreeMap;

/// A feature gate of etcd 3.7.
struct GateDefinition {
    name: &'static str,
    stage: GateStage,
    support: GateSupport,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum GateStage {
    /// Disabled by default.
    Alpha,
    /// Enabled by default.
    Beta,
}

/// Whether etcdd implements a feature gate.
enum GateSupport {
    /// The gate works as in etcd.
    Full,
    /// The gate is accepted but has no effect. Contains the reason.
    WithoutEffect(&'static str),
}

/// All feature gates, except `AllAlpha` and `AllBeta`.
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

/// Gates that set every gate of a stage, except those that are set individually.
const STAGE_GATES: [(&str, GateStage); 2] =
    [("AllAlpha", GateStage::Alpha), ("AllBeta", GateStage::Beta)];

const fn gate(name: &'static str, stage: GateStage, support: GateSupport) -> GateDefinition {
    GateDefinition { name, stage, support }
}

/// The explicitly set feature gates, in the order of the flags that set them.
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
    /// Parses a comma-separated list of gates. The error messages match etcd's.
    pub(crate) fn parse(text: &str) -> Result<Self, GateError> {
        let mut values = BTreeMap::new();
        for item in text.split(',').filter(|item| !item.is_empty()) {
            let Some((name, value)) = item.split_once('=') else {
                return Err(GateError::MissingValue { item: item.trim().to_string() });
            };
            let name = name.trim();
            let value = value.trim();
            let on = go::parse_bool(value).map_err(|error| GateError::InvalidValue {
                name: name.to_string(),
                value: value.to_string(),
                error,
            })?;
            values.insert(name, on);
        }
        // As in etcd, an invalid value is reported before an unknown name.
        let stages = STAGE_GATES.iter().map(|(name, _)| *name);
        let known: Vec<&str> = GATES.iter().map(|gate| gate.name).chain(stages).collect();
        let find = |(name, on): (&str, bool)| {
            let known = known.iter().find(|known| **known == name);
            known.map(|name| (*name, on)).ok_or(GateError::Unknown { name: name.to_string() })
        };
        Ok(Self(values.into_iter().map(find).collect::<Result<_, _>>()?))
    }

    /// Appends the gates of a later `--feature-gates` flag, which may be repeated.
    pub(crate) fn merge(mut self, later: Self) -> Self {
        self.0.extend(later.0);
        self
    }

    /// Returns whether a gate is enabled. The last value that was set for the gate wins. If there
    /// is none, the first `AllAlpha` or `AllBeta` value for its stage applies, or else the default.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        let gate = GATES.iter().find(|gate| gate.name == name);
        self.is_enabled(gate.unwrap_or_else(|| panic!("there is no gate {name}")))
    }

    fn is_enabled(&self, gate: &GateDefinition) -> bool {
        let by_name = self.0.iter().rev().find(|(name, _)| *name == gate.name);
        let stage = || self.0.iter().find(|(name, _)| STAGE_GATES.contains(&(name, gate.stage)));
        by_name.or_else(stage).map_or(gate.is_on_by_default(), |(_, on)| *on)
    }

    /// Returns the gates that differ from their default but have no effect, each as `Name=value`
    /// with the reason.
    pub(crate) fn without_effect(&self) -> impl Iterator<Item = (String, &'static str)> {
        self.changed().filter_map(move |gate| match gate.support {
            GateSupport::WithoutEffect(reason) => {
                Some((format!("{}={}", gate.name, self.is_enabled(gate)), reason))
            }
            GateSupport::Full => None,
        })
    }

    /// Returns the gates whose value is not the default.
    fn changed(&self) -> impl Iterator<Item = &'static GateDefinition> {
        GATES.iter().filter(move |gate| self.is_enabled(gate) != gate.is_on_by_default())
    }
}

/// A gate's name, its stage in upper case, and whether it is enabled.
pub(crate) type GateState = (&'static str, &'static str, bool);

/// Returns the state of every gate. `setting` looks up whether a gate is enabled. If it returns
/// `None`, as for a gate without effect, the default is used.
pub(crate) fn gate_states(setting: impl Fn(&str) -> Option<bool>) -> Vec<GateState> {
    let to_state = |gate: &GateDefinition| {
        (gate.name, gate.stage.label(), setting(gate.name).unwrap_or(gate.is_on_by_default()))
    };
    let stages = STAGE_GATES.iter().map(|(name, stage)| (*name, stage.label(), false));
    GATES.iter().map(to_state).chain(stages).collect()
}

impl GateStage {
    /// Returns the stage's label value in metrics.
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
