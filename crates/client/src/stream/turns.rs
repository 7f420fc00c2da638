//! Chooses the node to connect to next. The caller supplies the randomness.
//!
//! Invariant: a client with a region uses a node of another only after every other address has failed since its last
//! local connection. A node reports its region in the handshake, and that is remembered per address.

/// Identifies nodes by their index in the address list.
#[derive(Debug)]
pub(super) struct Turns {
    /// The client's region. With `None`, no node is preferred.
    region: Option<String>,
    places: Vec<Place>,
    /// The address tried last, which loses ties.
    last: Option<usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Place {
    /// The node is in another region.
    far: bool,
    /// The last attempt failed.
    in_vain: bool,
}

impl Turns {
    /// `addresses` must be at least 1.
    pub(super) fn new(region: Option<String>, addresses: usize) -> Self {
        Self { region, places: vec![Place::default(); addresses], last: None }
    }

    /// Picks at random among the best candidates.
    pub(super) fn next(&mut self, chance: u16) -> usize {
        if self.places.iter().all(|place| place.in_vain) {
            self.places.iter_mut().for_each(|place| place.in_vain = false);
        }
        let rank = |at: &usize| (self.places[*at].in_vain, self.places[*at].far, self.last == Some(*at));
        let best = (0..self.places.len()).map(|at| rank(&at)).min();
        let equals: Vec<_> = (0..self.places.len()).filter(|at| Some(rank(at)) == best).collect();
        let next = equals[usize::from(chance) % equals.len()];
        self.last = Some(next);
        next
    }

    /// Records a handshake. Returns whether to keep the connection: `false` if it is remote and a local node may still
    /// answer.
    pub(super) fn welcomed(&mut self, at: usize, region: &str) -> bool {
        let far = !self.is_near(at, region);
        if far && self.places.iter().any(|place| !place.far && !place.in_vain) {
            return false;
        }
        self.last = Some(at);
        // Local nodes stay marked as failed while a remote one serves. They are probed in the background.
        self.places.iter_mut().filter(|place| place.far || !far).for_each(|place| place.in_vain = false);
        true
    }

    /// Records a node's region. Returns whether it is local, which every node is for a client without a region.
    pub(super) fn is_near(&mut self, at: usize, region: &str) -> bool {
        self.places[at].far = self.region.as_deref().is_some_and(|own| own != region);
        !self.places[at].far
    }

    /// Records that the node did not answer, or asked the client to leave.
    pub(super) fn in_vain(&mut self, at: usize) {
        self.places[at].in_vain = true;
    }

    /// Whether the current node is in another region.
    pub(super) fn is_far(&self) -> bool {
        self.last.is_some_and(|at| self.places[at].far)
    }

    /// The addresses that may be local, from a random starting point. Empty if the current node is local.
    pub(super) fn nearer(&self, chance: u16) -> Vec<usize> {
        let mut nearer: Vec<_> =
            (0..self.places.len()).filter(|at| self.is_far() && !self.places[*at].far).collect();
        let begins = usize::from(chance) % nearer.len().max(1);
        nearer.rotate_left(begins);
        nearer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_vain(turns: &mut Turns, many: usize) -> Vec<usize> {
        let mut tried = Vec::new();
        for chance in (0..).take(many) {
            let next = turns.next(chance);
            turns.in_vain(next);
            tried.push(next);
        }
        tried
    }

    #[test]
    fn without_a_region_any_node_is_first_and_each_has_its_turn() {
        let firsts: Vec<_> = (0..3).map(|chance| Turns::new(None, 3).next(chance)).collect();
        assert_eq!(firsts, [0, 1, 2]);
        let mut turns = Turns::new(None, 3);
        let mut tried = in_vain(&mut turns, 3);
        tried.sort_unstable();
        assert_eq!(tried, [0, 1, 2]);
        let next = turns.next(7);
        assert!(turns.welcomed(next, "us") && turns.nearer(0).is_empty());
        assert_ne!(turns.next(7), next, "after a lost connection another is tried first");
    }

    #[test]
    fn a_node_of_another_region_serves_only_when_no_other_answers() {
        let mut turns = Turns::new(Some("eu".to_owned()), 3);
        assert_eq!(turns.next(0), 0);
        assert!(!turns.welcomed(0, "us"), "1 and 2 may be nearer");
        let mut tried = in_vain(&mut turns, 2);
        tried.sort_unstable();
        assert_eq!(tried, [1, 2]);
        assert_eq!(turns.next(9), 0);
        assert!(turns.welcomed(0, "us") && turns.is_far());
        assert_eq!((turns.nearer(0), turns.nearer(1)), (vec![1, 2], vec![2, 1]));
        assert!(turns.welcomed(2, "eu") && !turns.is_far());
        assert!(turns.nearer(0).is_empty());
    }

    #[test]
    fn a_lost_connection_is_no_reason_to_leave_the_region() {
        let mut turns = Turns::new(Some("eu".to_owned()), 2);
        turns.welcomed(0, "us");
        assert!(turns.welcomed(1, "eu"));
        assert_eq!(turns.next(0), 1, "it is still the only near one");
        turns.in_vain(1);
        assert_eq!(turns.next(0), 0);
        assert!(turns.welcomed(0, "us"));
        turns.in_vain(0);
        assert_eq!(turns.next(1), 1, "all were tried: it begins anew");
    }
}
