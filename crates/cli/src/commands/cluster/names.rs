//! Display names for node ids.

use std::collections::BTreeMap;

use leasehold_wire::proto::leasehold::v1 as pb;

/// Names by id.
pub(in crate::commands) struct NodeNames(BTreeMap<u64, String>);

impl NodeNames {
    /// A dead node's name can be reused, so it is shown with its id.
    pub(in crate::commands) fn of(cluster: &pb::ClusterResponse) -> Self {
        let name = |member: &pb::Member| match member.standing() {
            pb::Standing::Dead => format!("{} ({})", member.name, member.id),
            pb::Standing::Unspecified
            | pb::Standing::Active
            | pb::Standing::Draining
            | pb::Standing::Leaving => member.name.clone(),
        };
        Self(cluster.members.iter().map(|member| (member.id, name(member))).collect())
    }

    /// The name of a node; its id where it is not known. 0 is no node.
    pub(in crate::commands) fn get(&self, id: u64) -> Option<String> {
        (id != 0).then(|| self.0.get(&id).cloned().unwrap_or_else(|| id.to_string()))
    }

    pub(in crate::commands) fn name_or_dash(&self, id: u64) -> String {
        self.get(id).unwrap_or_else(|| "-".to_owned())
    }
}
