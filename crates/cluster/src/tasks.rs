//! Where the tasks of replicas run: on tokio, or in tests on the simulation's scheduler while there is one. Replicas
//! also use tokio's clock and only biased `select!`, so that a seed decides all that they do.

#[cfg(not(test))]
pub(crate) use {
    openraft_rt_tokio::TokioRuntime as RaftRuntime,
    tokio::task::{spawn, spawn_blocking},
};

#[cfg(test)]
pub(crate) use crate::tests::simulation::runtime::{RaftRuntime, spawn, spawn_blocking};
