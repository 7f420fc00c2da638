//! An exact token bucket that shares no code with the product, and judges the requests of one key.
//!
//! A decision happens at an unknown instant between a request and its result. The oracle counts only errors that hold
//! for every choice of those instants, so it never accuses a correct limiter on a slow machine.

/// A bucket of `burst` tokens that gains one every `interval_ns`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bucket {
    pub(super) burst: u64,
    pub(super) interval_ns: u64,
}

/// One request, decided at some instant in `from_ns..=to_ns`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observed {
    pub(super) from_ns: u64,
    pub(super) to_ns: u64,
    pub(super) admitted: bool,
}

impl Bucket {
    /// Whether an exact limiter admits each request at these ascending times.
    pub(super) fn decide(self, times_ns: &[u64]) -> Vec<bool> {
        let mut full_at_ns = 0;
        let admit = |&now_ns: &u64| {
            let next_ns = now_ns.max(full_at_ns) + self.interval_ns;
            let fits = next_ns - now_ns <= self.burst * self.interval_ns;
            if fits {
                full_at_ns = next_ns;
            }
            fits
        };
        times_ns.iter().map(admit).collect()
    }

    /// How many admitted requests must be removed for the rest to fit the limit in every interval.
    pub(super) fn overshoot(self, requests: &[Observed]) -> usize {
        let mut admitted: Vec<_> = requests.iter().filter(|request| request.admitted).collect();
        admitted.sort_by_key(|request| request.to_ns);
        let mut starts_ns = Vec::new();
        for request in &admitted {
            starts_ns.push(request.from_ns);
            if self.exceeded(starts_ns.clone(), request.to_ns) {
                starts_ns.pop();
            }
        }
        admitted.len() - starts_ns.len()
    }

    /// How many requests were refused although the admitted ones left a token.
    pub(super) fn false_denials(self, requests: &[Observed]) -> usize {
        let is_false = |refused: &&Observed| {
            let earlier = requests.iter().filter(|other| other.admitted && other.from_ns <= refused.to_ns);
            let latest_ns = earlier.map(|other| other.to_ns).chain([refused.from_ns]);
            !self.exceeded(latest_ns.collect(), refused.from_ns)
        };
        requests.iter().filter(|request| !request.admitted).filter(is_false).count()
    }

    /// Whether some interval that ends at `end_ns` holds more charges than the burst plus its refill.
    fn exceeded(self, mut charges_ns: Vec<u64>, end_ns: u64) -> bool {
        charges_ns.sort_unstable();
        let allowance = |start_ns: u64| self.burst + end_ns.saturating_sub(start_ns) / self.interval_ns;
        charges_ns.into_iter().rev().zip(1..).any(|(start_ns, count)| allowance(start_ns) < count)
    }
}

mod tests;
