//! State that only a cluster node has. In a build without cluster support it is statically absent, so the linker drops
//! the code that uses it.

/// A value that a node gets when it joins its cluster.
#[cfg(feature = "cluster")]
pub(crate) type OfCluster<T> = std::sync::OnceLock<T>;

#[cfg(not(feature = "cluster"))]
pub(crate) use absent::OfCluster;

#[cfg(not(feature = "cluster"))]
mod absent {
    use std::marker::PhantomData;

    /// Like a `OnceLock` that is never set.
    #[derive(Debug)]
    pub(crate) struct OfCluster<T>(PhantomData<fn() -> T>);

    impl<T> OfCluster<T> {
        pub(crate) const fn new() -> Self {
            Self(PhantomData)
        }

        pub(crate) fn get(&self) -> Option<&T> {
            None
        }

        pub(crate) fn set(&self, value: T) -> Result<(), T> {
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
