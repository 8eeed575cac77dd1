//! When a persistent message counts as stored.

/// The guarantee of a queue for its persistent messages: `x-durability`, or the policy key `durability`. In ascending
/// order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Durability {
    /// `memory`: none; they are not persisted, and are lost when the broker ends.
    Memory,
    /// `relaxed`: confirmed when they are written to the operating system. They survive any end of the broker's
    /// process, but a crash or loss of power of the machine loses the last ones confirmed.
    Relaxed,
    /// `sync`: confirmed when they are on disk. They survive that as well.
    #[default]
    Sync,
}

impl Durability {
    /// Returns the name in arguments and policies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Relaxed => "relaxed",
            Self::Sync => "sync",
        }
    }

    /// Reads a name.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::Memory, Self::Relaxed, Self::Sync].into_iter().find(|known| known.name() == name)
    }
}
