//! Which node should have the SQLite file of a database.

use posthouse_database::schema::Dialect;

use crate::database::Database;
use crate::replication::nodes::{NodeNumber, Nodes};

impl Database {
    /// The node that should have its SQLite file; `None` for PostgreSQL, and if the settings name no member.
    pub fn file_node(&self, nodes: &Nodes) -> Option<NodeNumber> {
        match &self.node {
            _ if self.login.address.dialect() != Dialect::Sqlite => None,
            Some(name) => nodes.names.iter().find(|(_, known)| **known == **name).map(|(node, _)| *node),
            None => oldest(nodes),
        }
    }
}

/// The node that has joined first. A replacement is as old as the node that it has replaced.
pub fn oldest(nodes: &Nodes) -> Option<NodeNumber> {
    let first_number = |node: &NodeNumber| {
        nodes.former.iter().filter(|(_, heir)| heir == node).map(|(former, _)| *former).fold(*node, Ord::min)
    };
    nodes.names.iter().map(|(node, _)| *node).min_by_key(first_number)
}

#[cfg(test)]
mod tests {
    use posthouse_model::name::Name;

    use super::*;

    #[test]
    fn replacement_keeps_the_place_of_its_predecessor() {
        let names = [2, 3, 4].map(|node| (NodeNumber(node), Name::truncated("n"))).into();
        let mut nodes = Nodes { names, ..Nodes::default() };
        assert_eq!(oldest(&nodes), Some(NodeNumber(2)));
        nodes.former.push((NodeNumber(1), NodeNumber(4)));
        assert_eq!(oldest(&nodes), Some(NodeNumber(4)));
    }
}
