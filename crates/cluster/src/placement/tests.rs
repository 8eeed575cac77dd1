use proptest::prelude::*;

use super::*;

const GROUPS: u16 = 6;

/// Layouts of two to nine nodes in at most so many zones.
fn layouts(zones: u8) -> impl Strategy<Value = Layout> {
    let zone = (0..zones).prop_map(|zone| (zone > 0).then(|| zone.to_string()));
    let nodes = prop::collection::btree_map(0u64..12, zone, 2..10);
    (nodes, prop::sample::select(vec![3usize, 5])).prop_map(|(zones, replicas)| Layout {
        zones,
        groups: (1..=GROUPS).collect(),
        replicas: Some(replicas),
        everywhere: BTreeSet::new(),
    })
}

/// The placement for the last layout, after all the others.
fn after(layouts: Vec<Layout>) -> Placement {
    layouts
        .into_iter()
        .fold(Placement::default(), |placement, layout| placement.adapt(layout, &Usage::default()))
}

/// A layout without one of its nodes, and that node.
fn without(layout: &Layout, which: prop::sample::Index) -> (Layout, u64) {
    let node = *layout.zones.keys().nth(which.index(layout.zones.len())).unwrap();
    let mut smaller = layout.clone();
    smaller.zones.remove(&node);
    (smaller, node)
}

fn load(placement: &Placement, node: u64) -> usize {
    placement.groups.values().filter(|nodes| nodes.contains(&node)).count()
}

/// Counts the replicas that are only in `one`, except those on this node.
fn only_in(one: &Placement, other: &Placement, except: u64) -> usize {
    let count = |(group, nodes): (&u16, &Vec<u64>)| {
        nodes.iter().filter(|node| **node != except && !other.groups[group].contains(node)).count()
    };
    one.groups.iter().map(count).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn replicas_are_spread_over_zones(history in prop::collection::vec(layouts(4), 1..4)) {
        let Placement { layout, groups, .. } = after(history);
        for nodes in groups.values() {
            let distinct: BTreeSet<_> = nodes.iter().collect();
            prop_assert_eq!(distinct.len(), layout.zones.len().min(layout.replicas.unwrap()));
            let in_zone = |zone| nodes.iter().filter(|node| layout.zones[*node] == zone).count();
            let most = nodes.iter().map(|node| in_zone(layout.zones[node].clone())).max().unwrap();
            for (_, zone) in layout.zones.iter().filter(|(node, _)| !nodes.contains(node)) {
                prop_assert!(in_zone(zone.clone()) + 1 >= most, "zone {:?} has a free node", zone);
            }
        }
    }

    #[test]
    fn nodes_of_a_zone_have_equally_many_replicas(history in prop::collection::vec(layouts(4), 1..4)) {
        let placement = after(history);
        for (one, zone) in &placement.layout.zones {
            for (other, _) in placement.layout.zones.iter().filter(|(_, other)| *other == zone) {
                prop_assert!(load(&placement, *one) <= load(&placement, *other) + 1);
            }
        }
    }

    #[test]
    fn no_node_leads_more_than_its_share(history in prop::collection::vec(layouts(1), 1..4)) {
        let Placement { layout, groups, .. } = after(history);
        for node in layout.zones.keys() {
            let led = groups.values().filter(|nodes| nodes[0] == *node).count();
            prop_assert!(led <= groups.len().div_ceil(layout.zones.len()));
        }
    }

    #[test]
    fn same_layout_moves_nothing(history in prop::collection::vec(layouts(4), 1..4)) {
        let placement = after(history);
        prop_assert_eq!(placement.adapt(placement.layout.clone(), &Usage::default()), placement);
    }

    #[test]
    fn without_zones_replicas_move_only_to_a_joining_node(layout in layouts(1), which: prop::sample::Index) {
        let (smaller, joining) = without(&layout, which);
        let before = after(vec![smaller]);
        prop_assert_eq!(only_in(&before.adapt(layout, &Usage::default()), &before, joining), 0);
    }

    #[test]
    fn few_replicas_move_between_other_nodes(layout in layouts(4), which: prop::sample::Index) {
        const FEW: usize = 4;
        let (smaller, node) = without(&layout, which);
        let (small, large) = (after(vec![smaller.clone()]), after(vec![layout.clone()]));
        prop_assert!(only_in(&small.adapt(layout, &Usage::default()), &small, node) <= FEW, "when a node joins");
        prop_assert!(only_in(&large, &large.adapt(smaller, &Usage::default()), node) <= FEW, "when a node is removed");
    }

    #[test]
    fn groups_without_a_limit_are_on_all_nodes(layout in layouts(4)) {
        let pinned = after(vec![layout.clone(), Layout { everywhere: [2].into(), ..layout.clone() }]);
        prop_assert!(pinned.is_for(&pinned.nodes_of(2).unwrap()));
        let all = pinned.adapt(Layout { replicas: None, ..layout }, &Usage::default());
        prop_assert!((1..=GROUPS).all(|group| all.is_for(&all.nodes_of(group).unwrap())));
    }
}
