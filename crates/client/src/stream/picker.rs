//! Chooses the node to connect to next. The caller supplies the randomness.
//!
//! Invariant: a client with a region uses a node of another only after every other address has failed since its last
//! local connection. A node reports its region in the handshake, and that is remembered per address.

/// Identifies nodes by their index in the address list.
#[derive(Debug)]
pub(super) struct NodePicker {
    /// The client's region. With `None`, no node is preferred.
    region: Option<String>,
    candidates: Vec<Candidate>,
    /// The address tried last, which loses ties.
    last: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Candidate {
    /// The node is in another region.
    remote: bool,
    /// A handshake has shown its region. Until then it counts as local.
    is_known: bool,
    /// The last attempt failed.
    failed: bool,
}

impl NodePicker {
    /// `addresses` must be at least 1.
    pub(super) fn new(region: Option<String>, addresses: usize) -> Self {
        Self { region, candidates: vec![Candidate::default(); addresses], last: None }
    }

    /// Picks at random among the best candidates.
    pub(super) fn next(&mut self, random: u16) -> usize {
        if self.candidates.iter().all(|candidate| candidate.failed) {
            self.candidates.iter_mut().for_each(|candidate| candidate.failed = false);
        }
        let rank = |index: &usize| {
            (self.candidates[*index].failed, self.candidates[*index].remote, self.last == Some(*index))
        };
        let best = (0..self.candidates.len()).map(|index| rank(&index)).min();
        let equals: Vec<_> = (0..self.candidates.len()).filter(|index| Some(rank(index)) == best).collect();
        let next = equals[usize::from(random) % equals.len()];
        self.last = Some(next);
        next
    }

    /// Records a handshake. Returns whether to keep the connection: `false` if it is remote and a local node may still
    /// answer.
    pub(super) fn accept_handshake(&mut self, index: usize, region: &str) -> bool {
        let remote = !self.is_local(index, region);
        if remote && self.candidates.iter().any(|candidate| !candidate.remote && !candidate.failed) {
            return false;
        }
        self.last = Some(index);
        // Local nodes stay marked as failed while a remote one serves. They are probed in the background.
        self.candidates
            .iter_mut()
            .filter(|candidate| candidate.remote || !remote)
            .for_each(|candidate| candidate.failed = false);
        true
    }

    /// Records a node's region. Returns whether it is local, which every node is for a client without a region.
    pub(super) fn is_local(&mut self, index: usize, region: &str) -> bool {
        self.candidates[index].remote = self.region.as_deref().is_some_and(|own| own != region);
        self.candidates[index].is_known = true;
        !self.candidates[index].remote
    }

    /// The addresses whose region matters and is not known.
    pub(super) fn unknown(&self) -> Vec<usize> {
        self.rotated(0, |candidate| self.region.is_some() && !candidate.is_known)
    }

    /// Records that the node did not answer, or asked the client to leave.
    pub(super) fn mark_failed(&mut self, index: usize) {
        self.candidates[index].failed = true;
    }

    /// Whether the current node is in another region.
    pub(super) fn is_remote(&self) -> bool {
        self.last.is_some_and(|index| self.candidates[index].remote)
    }

    /// The addresses that may be local, from a random starting point.
    pub(super) fn local_candidates(&self, random: u16) -> Vec<usize> {
        self.rotated(random, |candidate| !candidate.remote)
    }

    /// The addresses that may be as near as the current one. That one comes last, because it may be a load balancer.
    pub(super) fn alternatives(&self, random: u16) -> Vec<usize> {
        let mut alternatives = self.rotated(random, |candidate| candidate.remote == self.is_remote());
        alternatives.sort_by_key(|&index| self.last == Some(index));
        alternatives
    }

    /// The [alternatives](Self::alternatives) that have not failed.
    pub(super) fn untried_alternatives(&self, random: u16) -> Vec<usize> {
        self.alternatives(random).into_iter().filter(|&index| !self.candidates[index].failed).collect()
    }

    fn rotated(&self, random: u16, is_wanted: impl Fn(Candidate) -> bool) -> Vec<usize> {
        let mut wanted: Vec<_> =
            (0..self.candidates.len()).filter(|&index| is_wanted(self.candidates[index])).collect();
        let begins = usize::from(random) % wanted.len().max(1);
        wanted.rotate_left(begins);
        wanted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail_next_picks(picker: &mut NodePicker, attempts: usize) -> Vec<usize> {
        let mut tried = Vec::new();
        for random in (0..).take(attempts) {
            let next = picker.next(random);
            picker.mark_failed(next);
            tried.push(next);
        }
        tried
    }

    #[test]
    fn without_a_region_any_node_is_first_and_each_has_its_turn() {
        let firsts: Vec<_> = (0..3).map(|random| NodePicker::new(None, 3).next(random)).collect();
        assert_eq!(firsts, [0, 1, 2]);
        let mut picker = NodePicker::new(None, 3);
        let mut tried = fail_next_picks(&mut picker, 3);
        tried.sort_unstable();
        assert_eq!(tried, [0, 1, 2]);
        let next = picker.next(7);
        assert!(picker.accept_handshake(next, "us") && !picker.is_remote());
        assert_ne!(picker.next(7), next, "after a lost connection another is tried first");
    }

    #[test]
    fn a_node_of_another_region_serves_only_when_no_other_answers() {
        let mut picker = NodePicker::new(Some("eu".to_owned()), 3);
        assert_eq!(picker.next(0), 0);
        assert!(!picker.accept_handshake(0, "us"), "1 and 2 may be nearer");
        let mut tried = fail_next_picks(&mut picker, 2);
        tried.sort_unstable();
        assert_eq!(tried, [1, 2]);
        assert_eq!(picker.next(9), 0);
        assert!(picker.accept_handshake(0, "us") && picker.is_remote());
        assert_eq!((picker.local_candidates(0), picker.local_candidates(1)), (vec![1, 2], vec![2, 1]));
        assert!(picker.accept_handshake(2, "eu") && !picker.is_remote());
    }

    #[test]
    fn a_node_that_has_failed_is_not_tried_beside_the_next() {
        let mut picker = NodePicker::new(None, 4);
        picker.mark_failed(3);
        assert_eq!(picker.next(0), 0);
        assert_eq!(picker.untried_alternatives(0), [1, 2, 0]);
    }

    #[test]
    fn a_lost_connection_is_no_reason_to_leave_the_region() {
        let mut picker = NodePicker::new(Some("eu".to_owned()), 2);
        picker.accept_handshake(0, "us");
        assert!(picker.accept_handshake(1, "eu"));
        assert_eq!(picker.next(0), 1, "it is still the only near one");
        picker.mark_failed(1);
        assert_eq!(picker.next(0), 0);
        assert!(picker.accept_handshake(0, "us"));
        picker.mark_failed(0);
        assert_eq!(picker.next(1), 1, "all were tried: it begins anew");
    }
}
