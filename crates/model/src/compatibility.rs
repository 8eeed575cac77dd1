//! The choice between releases that give the same request different meanings.

use std::sync::atomic::{AtomicU8, Ordering};

use serde_json::Value;

/// The global parameter that holds the choice. As a definition it reaches all nodes, backups and standbys.
pub const PARAMETER: &str = "posthouse_compatibility";

/// Whose programs the broker expects. `docs/reference/compatibility.md` lists the effects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Compatibility {
    /// Requests mean what they meant in release 0.3.
    V0_3,
    /// Requests mean what they meant in release 0.4. Names and headers that it refused are the application's own.
    V0_4,
    /// Like [`Self::V0_4`], but such names and headers are refused.
    V0_4Strict,
    /// Requests mean what they mean in release 0.5, which follows ActiveMQ more closely.
    V0_5,
    /// Like [`Self::V0_5`], with the refusals of [`Self::V0_4Strict`].
    Strict,
}

/// A value that [`PARAMETER`] cannot have.
#[derive(Debug, thiserror::Error)]
#[error("expected \"0.3\", \"0.4\", \"0.4-strict\", \"0.5\" or \"strict\" as {PARAMETER}, got {0:.100}")]
pub struct UnknownCompatibility(String);

impl Compatibility {
    /// All choices, in the order of their discriminants.
    const ALL: [Self; 5] = [Self::V0_3, Self::V0_4, Self::V0_4Strict, Self::V0_5, Self::Strict];

    /// The value of [`PARAMETER`] for this choice.
    pub const fn name(self) -> &'static str {
        match self {
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
            Self::V0_4Strict => "0.4-strict",
            Self::V0_5 => "0.5",
            Self::Strict => "strict",
        }
    }

    /// Whether requests have the meanings that are new in release 0.5.
    #[inline]
    pub const fn includes_0_5(self) -> bool {
        matches!(self, Self::V0_5 | Self::Strict)
    }

    /// Reads the value of [`PARAMETER`]. A release may be a number, which needs no quotes in a shell.
    ///
    /// # Errors
    /// The value names no choice.
    pub fn read(value: &Value) -> Result<Self, UnknownCompatibility> {
        let name = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Self::ALL.into_iter().find(|choice| choice.name() == name).ok_or(UnknownCompatibility(name))
    }
}

/// The current choice of a broker, which publishers read without a lock.
#[derive(Debug)]
pub struct CurrentCompatibility {
    default: Compatibility,
    current: AtomicU8,
}

impl CurrentCompatibility {
    /// Begins with the choice that applies while [`PARAMETER`] is not set.
    pub fn new(default: Compatibility) -> Self {
        Self { default, current: AtomicU8::new(default as u8) }
    }

    /// Returns the choice.
    #[inline]
    pub fn get(&self) -> Compatibility {
        Compatibility::ALL[usize::from(self.current.load(Ordering::Relaxed))]
    }

    /// Follows a change of any global parameter. An invalid value, which an earlier release may store, counts as none.
    pub fn follow(&self, parameter: &str, value: Option<&Value>) {
        if parameter == PARAMETER {
            let chosen = value.and_then(|value| Compatibility::read(value).ok());
            self.current.store(chosen.unwrap_or(self.default) as u8, Ordering::Relaxed);
        }
    }
}

/// The RabbitMQ version whose behaviour is followed. It is sent as `version`, because clients compare it to decide what
/// a server can do. The broker's own version is sent as `posthouse_version`.
pub const COMPATIBLE_VERSION: &str = "4.4.0";
