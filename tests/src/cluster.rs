//! A test's cluster: real `leasehold node` processes of this build, started once the machine has cores to spare.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use leasehold_chaos::kit::cluster::Cluster;
pub use leasehold_chaos::kit::cluster::{GroupStatus, Member, Plan, Replica, ShardStatus, StateHash, Status};

use crate::binary::leasehold;
use crate::machine::Permit;

/// A [`Cluster`] that holds a [`Permit`].
#[derive(Debug)]
pub struct TestCluster {
    cluster: Cluster,
    _permit: Arc<Permit>,
}

impl TestCluster {
    /// Starts a cluster and waits until every node is ready.
    ///
    /// # Panics
    /// When a node is not ready in time.
    pub async fn start(plan: Plan) -> Self {
        let nodes = plan.founders;
        let mut cluster = Self::prepare(plan).await;
        (0..nodes).for_each(|node| cluster.restart(node));
        cluster.wait_until_all_ready().await;
        cluster
    }

    /// Writes the files of the first nodes, and starts none.
    pub async fn prepare(plan: Plan) -> Self {
        Self { _permit: Permit::acquire(), cluster: Cluster::prepare(leasehold(), plan).await }
    }
}

impl Deref for TestCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for TestCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}
