//! State that only a cluster node has. In a build without cluster support it is statically absent, so the linker drops
//! the code that uses it.

/// A value that a node gets when it joins its cluster.
#[cfg(feature = "cluster")]
pub type OfCluster<T> = std::sync::OnceLock<T>;

#[cfg(not(feature = "cluster"))]
pub use absent::OfCluster;

#[cfg(not(feature = "cluster"))]
mod absent {
    use std::marker::PhantomData;

    /// Like a `OnceLock` that is never set.
    #[derive(Debug)]
    pub struct OfCluster<T>(PhantomData<fn() -> T>);

    impl<T> OfCluster<T> {
        /// Creates it.
        pub const fn new() -> Self {
            Self(PhantomData)
        }

        /// Returns `None`.
        pub fn get(&self) -> Option<&T> {
            None
        }

        /// Gives the value back.
        pub fn set(&self, value: T) -> Result<(), T> {
            Err(value)
        }
    }

    impl<T> Default for OfCluster<T> {
        fn default() -> Self {
            Self::new()
        }
    }

    impl<T> From<T> for OfCluster<T> {
        fn from(_: T) -> Self {
            Self::new()
        }
    }
}
