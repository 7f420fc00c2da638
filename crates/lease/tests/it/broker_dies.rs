//! A broker's crash wastes, once, the tokens that it and its child held and those in flight to it.
//!
//! Runs the real wallets and ledger in virtual time with a distant owner, and crashes the broker at many moments. The
//! limit does not refill, so its remainder shows the loss.

use std::collections::{BTreeSet, VecDeque};

use leasehold_lease::{
    Answer, CheckOutcome, EdgeId, Event, LeaseReply, Ledger, Outgoing, Settings, SubLeaseOutcome, Ticket,
    Wallet,
};
use leasehold_limit::{Algorithm, Limit, State, TokenRequest, Window};
use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};

const KEY: Key = Key { high: 1, low: 2 };
const UNITS: u64 = 3_000;
/// From the broker to the owner or back; the child is beside the broker.
const ONE_WAY_MS: u64 = 80;
/// After its last ask each lease is over by then, at the owner as well.
const OVER_MS: u64 = 5_100;
const ROOM: usize = 100;
/// The child has requests for so long, each millisecond one, and none until the next time.
const BUSY_MS: u64 = 500;
const EVERY_MS: u64 = 1_000;

fn boot(at_ms: u64) -> BootTime {
    BootTime(1_000_000_000 + at_ms * 1_000_000)
}

struct Owner {
    limit: Limit,
    state: State,
    ledger: Ledger,
}

impl Owner {
    fn stamp(at_ms: u64) -> Stamp {
        Stamp(1_000_000_000_000 + at_ms * 1_000_000)
    }

    fn grant_lease(&mut self, asked: &Outgoing<()>, at_ms: u64) -> LeaseReply {
        let Self { limit, state, ledger } = self;
        ledger.ask(limit, state, Self::stamp(at_ms), &asked.ask, ROOM).leased
    }

    /// Units charged, spent or not.
    fn charged(&mut self, at_ms: u64) -> u64 {
        let Self { limit, state, ledger } = self;
        ledger.settle(KEY, limit, state, Self::stamp(at_ms));
        let out = ledger.outstanding(KEY, Self::stamp(at_ms));
        UNITS - limit.decide_with_leases(state, Self::stamp(at_ms), TokenRequest::PEEK, out).remaining
    }
}

struct World {
    owner: Owner,
    /// `None`: it is dead.
    broker: Option<Wallet<()>>,
    child: Wallet<()>,
    asks: VecDeque<(u64, Outgoing<()>)>,
    answers: VecDeque<(u64, RequestId, LeaseReply)>,
    waiting: BTreeSet<Ticket>,
    /// Requests of the child's that passed.
    admitted: u64,
}

impl World {
    fn new() -> Self {
        let year = Nanos::from_secs(31_536_000);
        let limit = Limit::new(Algorithm::FixedWindow(Window::Epoch), UNITS, year).expect("valid");
        Self {
            owner: Owner { state: limit.fresh(), limit, ledger: Ledger::default() },
            broker: Some(Wallet::new(EdgeId(7), 1 << 70, Settings::default())),
            child: Wallet::new(EdgeId(8), 1 << 71, Settings::default()),
            asks: VecDeque::new(),
            answers: VecDeque::new(),
            waiting: BTreeSet::new(),
            admitted: 0,
        }
    }

    /// One request of the child's.
    fn request(&mut self, at_ms: u64) {
        match self.child.handle_check(KEY, &(), 1, boot(at_ms + 1_000), boot(at_ms)) {
            CheckOutcome::Answered(answer) => self.answered(answer),
            CheckOutcome::Waiting(ticket) => assert!(self.waiting.insert(ticket)),
            CheckOutcome::NoRoom => panic!("there is room"),
        }
    }

    fn answered(&mut self, answer: Answer) {
        self.admitted += u64::from(matches!(answer, Answer::Taken { .. }));
    }

    /// Everything that happens in this millisecond.
    fn tick(&mut self, at_ms: u64) {
        let now = boot(at_ms);
        while let Some((_, asked)) = self.asks.pop_front_if(|(due, _)| *due <= at_ms) {
            let leased = self.owner.grant_lease(&asked, at_ms);
            self.answers.push_back((at_ms + ONE_WAY_MS, asked.id, leased));
        }
        while let Some((_, id, leased)) = self.answers.pop_front_if(|(due, ..)| *due <= at_ms) {
            if let Some(broker) = &mut self.broker {
                broker.handle_leased(id, &leased, now);
            }
        }
        self.child.handle_timeout(now);
        while let Some(asked) = self.child.poll_request(now) {
            let Some(broker) = &mut self.broker else { continue };
            let lent = broker.handle_child_request(asked.id, &asked.ask, &(), boot(at_ms + 2_000), now);
            if let SubLeaseOutcome::Answered(leased) = lent {
                self.child.handle_leased(asked.id, &leased, now);
            }
        }
        if let Some(broker) = &mut self.broker {
            broker.handle_timeout(now);
            while let Some(event) = broker.poll_event() {
                if let Event::Lent { id, leased: Some(leased) } = event {
                    self.child.handle_leased(id, &leased, now);
                }
            }
            while let Some(asked) = broker.poll_request(now) {
                self.asks.push_back((at_ms + ONE_WAY_MS, asked));
            }
        }
        while let Some(event) = self.child.poll_event() {
            if let Event::Answered { ticket, answer } = event {
                assert!(self.waiting.remove(&ticket));
                self.answered(answer);
            }
        }
    }
}

/// Crashes the broker at `dead_ms`. Returns the tokens charged at that time, and after its last messages arrived.
fn dies_at(dead_ms: u64) -> (u64, u64) {
    let mut world = World::new();
    for at_ms in 0..dead_ms {
        if at_ms % EVERY_MS < BUSY_MS {
            world.request(at_ms);
        }
        world.tick(at_ms);
    }
    world.broker = None;
    let (admitted, of_child) = (world.admitted, world.child.held(KEY, boot(dead_ms)));
    let (charged, asked) =
        (world.owner.charged(dead_ms), world.asks.iter().map(|(_, asked)| asked.ask.want).sum::<u64>());
    let mut arrived = 0;
    for after_ms in (0..=ONE_WAY_MS + OVER_MS).step_by(10) {
        world.request(dead_ms + after_ms);
        world.tick(dead_ms + after_ms);
        let now = world.owner.charged(dead_ms + after_ms);
        if after_ms <= ONE_WAY_MS {
            arrived = now;
        }
        assert_eq!(now, arrived, "charged {after_ms} ms after the broker died, at {dead_ms} ms");
    }
    assert!(world.admitted <= admitted + of_child, "the child held {of_child} and spent more");
    assert!(arrived <= charged + asked, "{arrived} charged, after {charged} and a last ask for {asked}");
    let totals = world.owner.ledger.totals();
    assert_eq!((totals.live, totals.granted), (0, totals.spent + totals.returned + totals.lapsed));
    (charged, arrived)
}

#[test]
fn a_dead_brokers_held_and_in_flight_tokens_are_charged_exactly_once() {
    let deaths: Vec<_> = (1..25).map(|death| dies_at(death * 97)).collect();
    println!("charged when it died, and when its last words had arrived: {deaths:?}");
    assert!(deaths.iter().any(|(charged, arrived)| arrived > charged), "no renewal was on its way");
    assert!(deaths.iter().any(|(charged, arrived)| arrived < charged), "no return was on its way");
}
