//! Detecting a data directory from another cluster.

use leasehold_consensus::transport::ClusterId;
use leasehold_model::NodeId;

use super::*;

const ME: Identity = Identity { cluster: ClusterId(1), node: NodeId(1) };

/// One character per reply: `.` none, `m` this node, `f` a member of its cluster, `s` a member of another.
/// `known` are the stored peers that are not seeds. A directory is `misplaced` if it belongs to another cluster
/// than the seeds.
fn check(seeds: &str, known: &str, misplaced: bool) {
    let responder = |who: char| match who {
        'm' => Some(ME),
        'f' => Some(Identity { node: NodeId(2), ..ME }),
        's' => Some(Identity { cluster: ClusterId(2), node: NodeId(3) }),
        _ => None,
    };
    let answer = |seed| {
        move |(index, who): (usize, char)| ProbeResult {
            address: format!("{seed}-{index}"),
            seed,
            responder: responder(who),
        }
    };
    let answers = seeds.chars().enumerate().map(answer(true));
    let answers = answers.chain(known.chars().enumerate().map(answer(false))).collect();
    assert_eq!(foreign_seeds_if_misplaced(ME, answers).is_some(), misplaced, "{seeds:?} {known:?}");
}

#[test]
fn a_directory_among_seeds_of_another_cluster_is_misplaced() {
    check("mss", "", true);
    check("ms.", "", false);
    check("ms", "", true);
    check("ss.", "", true);
    check("mss", "..", true);
}

#[test]
fn unreachable_seeds_do_not_make_a_directory_misplaced() {
    check("m..", "", false);
    check("...", "..", false);
    check("m", "", false);
    check("", "", false);
}

#[test]
fn a_reply_from_the_same_cluster_clears_the_directory() {
    check("mfs", "", false);
    check("mss", ".f", false);
    check("ss", "f", false);
}

#[test]
fn foreign_nodes_that_are_not_seeds_are_ignored() {
    check("m..", "ss", false);
}

#[test]
fn the_error_names_the_directory_the_seeds_and_the_fix() {
    let message = misplaced_message(
        Path::new("/var/lib/leasehold"),
        "main",
        &["a:7601".to_owned(), "b:7601".to_owned()],
    );
    for part in ["/var/lib/leasehold", "a:7601, b:7601", "\"main\"", "an empty one", "`cluster.seeds`"] {
        assert!(message.contains(part), "no {part:?} in {message}");
    }
}
