//! The configurations planned for a development cluster.

use super::*;

fn args(http: &str, nodes: u16) -> Args {
    let (http, admin) = (http.parse().unwrap(), "127.0.0.1:0".parse().unwrap());
    let nodes = Some(nodes);
    Args {
        rules: None,
        nodes,
        regions: Vec::new(),
        rtt: Vec::new(),
        load: None,
        data: None,
        http,
        admin,
        verbose: 0,
    }
}

fn planned(args: &Args, regions: Option<&Regions>, data: &Path) -> Vec<NodeToStart> {
    let specs = node_specs(args, regions).unwrap_or_else(|failure| panic!("{failure:?}"));
    plan_nodes(args, &specs, regions, data).unwrap_or_else(|failure| panic!("{failure:?}"))
}

#[test]
fn seed_ports_stay_bound_until_the_nodes_take_them_over() {
    let folder = tempfile::tempdir().unwrap();
    let planned = planned(&args("127.0.0.1:0", 3), None, folder.path());
    let seeds = &planned[0].config.cluster.as_ref().unwrap().seeds;
    assert_eq!(seeds.len(), 3);
    for seed in seeds {
        assert!(TcpListener::bind(seed).is_err(), "{seed} is free");
    }
}

#[test]
fn fixed_ports_are_offset_from_those_of_the_first_node() {
    let folder = tempfile::tempdir().unwrap();
    let planned = planned(&args("127.0.0.1:7600", 2), None, folder.path());
    let cluster = planned[1].config.cluster.as_ref().unwrap();
    let ports = [cluster.peers.listen.port(), cluster.gossip.listen.port()];
    assert_eq!((cluster.seeds[1].as_str(), ports), ("127.0.0.1:7611", [7611, 7613]));
}

#[test]
fn each_region_has_its_nodes_and_knows_how_far_the_others_are() {
    let folder = tempfile::tempdir().unwrap();
    let (names, rtt) = (["eu".to_owned(), "us".to_owned()], ["eu-us=80ms".to_owned()]);
    let regions = Regions::read(&names, &rtt).unwrap_or_else(|failure| panic!("{failure:?}"));
    let args = Args { nodes: None, ..args("127.0.0.1:7600", 1) };
    let planned = planned(&args, regions.as_ref(), folder.path());
    let actual: Vec<_> = planned
        .iter()
        .map(|node| {
            let cluster = node.config.cluster.as_ref().unwrap();
            (cluster.node.as_deref().unwrap(), cluster.region.as_str(), cluster.peers.listen.port())
        })
        .collect();
    let expected = [
        ("eu-1", "eu", 7601),
        ("eu-2", "eu", 7611),
        ("eu-3", "eu", 7621),
        ("us-1", "us", 7631),
        ("us-2", "us", 7641),
        ("us-3", "us", 7651),
    ];
    assert_eq!(actual, expected);
    let one_way_delays = &planned[0].config.cluster.as_ref().unwrap().delays;
    assert_eq!(*one_way_delays, [("us".to_owned(), Duration::from_millis(40))].into());
}

#[test]
fn more_nodes_than_a_process_should_run_are_refused() {
    let names = ["a", "b", "c"].map(str::to_owned);
    let regions = Regions::read(&names, &[]).unwrap_or_else(|failure| panic!("{failure:?}"));
    let failure = node_specs(&args("127.0.0.1:0", 6), regions.as_ref()).expect_err("18 nodes");
    assert_eq!(failure.error.to_string(), "--nodes: 6 in each region are 18 nodes");
}

#[test]
fn the_replicas_of_a_shard_fit_in_one_region() {
    let folder = tempfile::tempdir().unwrap();
    let names = ["a", "b", "c"].map(str::to_owned);
    let regions = Regions::read(&names, &[]).unwrap_or_else(|failure| panic!("{failure:?}"));
    for (nodes, replicas) in [(1, 1), (2, 2), (3, 3), (5, 3)] {
        for node in planned(&args("127.0.0.1:7600", nodes), regions.as_ref(), folder.path()) {
            assert_eq!(node.config.cluster.as_ref().unwrap().replicas, replicas);
        }
    }
}
