//! What matching one descriptor costs in a small domain and in the largest one.
//!
//! `cargo bench -p leasehold-limit --bench matching`. The rules are exact paths, prefixes and routes, and each request
//! matches one rule and one override. `hot` repeats 10 requests, which shows the cost of the lookup. `spread` cycles
//! through 100,000, one for each override of the large domain, which adds its cache misses.

use std::hint::black_box;
use std::time::Duration;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use leasehold_limit::KeySecret;
use leasehold_limit::check::Attribute;
use leasehold_limit::rules::{RuleBook, parse};
use leasehold_model::RulesVersion;

fn book(rules: usize, overrides: usize) -> RuleBook {
    let rule = |n: usize| {
        let rest = ["7/posts", "*", "{id}/posts"][n % 3];
        format!("- {{ name: r{n}, when: {{ path: '/api/s{n:04}/{rest}' }}, per: [user], limit: 1/s }}\n")
    };
    let users = (0..overrides / rules).map(|n| format!("u{n}")).collect::<Vec<_>>().join(",");
    let special = |n| format!("- {{ limit: r{n}, values: [{users}], set: {{ limit: 2/s }} }}\n");
    let (limits, overrides): (String, String) = (0..rules).map(|n| (rule(n), special(n))).unzip();
    let text = format!("domain: api\nlimits:\n{limits}overrides:\n{overrides}");
    let domain = parse("bench", &text, &KeySecret::new([1; 16])).expect("valid rules");
    RuleBook::new(RulesVersion(1), vec![(String::new(), domain)]).expect("one domain")
}

fn matching(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("matching");
    for (rules, overrides) in [(10, 10), (10_000, 100_000)] {
        let book = book(rules, overrides);
        for (name, requests) in [("hot", 10), ("spread", 100_000)] {
            let request = |n: usize| {
                let target = n * 7_919 % overrides;
                format!("u{}/api/s{:04}/7/posts", target / rules, target % rules)
            };
            // One buffer, read in order: the requests themselves should not be cache misses.
            let sent: String = (0..requests).map(request).collect();
            let mut sent = sent.as_bytes().chunks(sent.len() / requests).cycle();
            group.bench_function(BenchmarkId::new(name, rules), |bencher| {
                bencher.iter(|| {
                    let (user, path) = sent.next().expect("a cycle").split_at(2);
                    let attributes =
                        [Attribute { name: "path", value: path }, Attribute { name: "user", value: user }];
                    let matched = book.matching("api", black_box(&attributes));
                    assert!(matches!(matched.as_deref(), Some([one]) if one.limit.n() == 2));
                });
            });
        }
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().warm_up_time(Duration::from_millis(300)).measurement_time(Duration::from_secs(1));
    targets = matching
}
criterion_main!(benches);
