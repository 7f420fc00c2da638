# `just` alone lists the recipes. Without just: each is one or two lines to copy.

_list:
    @just --list

# All tests; suites that need Envoy or nginx say so when they are not installed.
test:
    cargo test --workspace

# What a change has to pass, from tools to tests.
ci:
    .ci/run

# Long sweeps and speed goals. Takes hours.
nightly *seed:
    .ci/nightly {{seed}}

# A tarball with the binary, completions and systemd units.
dist:
    deploy/dist.sh

# Compiles proto/ to crates/wire/generated. A test fails while they differ.
proto:
    LEASEHOLD_GENERATE=1 cargo test -p leasehold-wire --test generated

# Format and lints.
lint:
    .ci/lint

# The crates' documentation.
doc:
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --open

# A million random requests over HTTP, every status code explained; and a flood of a million keys.
million:
    LEASEHOLD_NIGHTLY=1 LEASEHOLD_REQUESTS=1000000 cargo test --release -p leasehold-tests --test it -- random_requests a_flood_of_keys --nocapture

# The speed goals beside Redis, throttlecrab and empty services, each met or missed. `just bench --help` lists the options.
[positional-arguments]
bench *options:
    [ -n "${PROGRAMS:-}" ] || cargo build --release -p leasehold-cli -p leasehold-tests --features leasehold-tests/bench --bin leasehold --example load --example floor
    "${PROGRAMS:-target/release}/examples/load" "$@"

# A trace under any rule file, in three regions and on one node.
bench-regions-rules trace rules:
    LEASEHOLD_RULES={{absolute_path(rules)}} just bench-regions {{trace}}

# Global limits in three regions of three nodes, behind Envoy. The trace is CSV with the header t_ms,client.
bench-regions trace:
    LEASEHOLD_TRACE={{absolute_path(trace)}} cargo test --release -p leasehold-tests --test it -- proxies::regions --nocapture

# In process: nanoseconds per decision, and bytes per key.
bench-core:
    cargo bench -p leasehold-limit
    cargo bench -p leasehold-shard --bench memory

# Leases in larger small worlds than the tests look at, up to 4.7 million a test: all orders of what can happen. Minutes.
lease-model:
    LEASEHOLD_MODEL=large cargo test --release -p leasehold-lease --lib -- model --nocapture

# Spending from a lease under every interleaving of threads.
lease-interleavings:
    cargo test -p leasehold-lease --test interleavings

# Nanoseconds a unit spent from a lease, beside governor.
bench-spend:
    cargo bench -p leasehold-lease --bench spend

# Ten minutes (or as many as named) of killed owners and killed, stopped and cut-off sidecars over real processes.
leases minutes="10":
    LEASEHOLD_LEASES_MINUTES={{minutes}} cargo test --release -p leasehold-tests --test it -- leases:: --nocapture

# What leasing costs beside other ways to share a limit, simulated: 12 edges in 3 regions. Fails when leases overshoot or miss a goal.
bench-leases:
    cargo bench -p leasehold-lease --bench leases

# Runs chaos scenarios and reports to target/chaos.html. All of them take half an hour and need root.
chaos *scenarios="all":
    cargo run -- chaos {{scenarios}} --out target/chaos --report target/chaos.html

# 2,000 seeds of whole clusters in virtual time, 120 simulated seconds each: faults, then health. Names each failing seed.
sim seeds="2000" from="0":
    cargo run --release -p leasehold-sim -- sweep --seeds {{seeds}} --from {{from}}

# Write-behind under every sequence of checks, commits and crashes up to a depth.
sim-model depth="5":
    cargo run --release -p leasehold-sim -- model --depth {{depth}}

# Regional shares under every sequence of checks, transfers and elections up to a depth, and under random faults.
sim-shares depth="6":
    cargo run --release -p leasehold-sim -- shares --depth {{depth}}

# Messages per decision in simulated clusters of up to 5 regions, 50 nodes and 1,000 sidecars.
sim-scale:
    cargo run --release -p leasehold-sim -- scale --seconds 40

# Puts each known bug back: in how many of 200 seeds the simulator catches it.
sim-planted seeds="200":
    cargo run --profile planted --features planted -p leasehold-sim -- planted --seeds {{seeds}}

# The real Raft, log and shards of three nodes on simulated network, disks and time: many seeds, then known bugs put back.
sim-raft seeds="300" from="0":
    cd tests/raft && cargo run -- sweep --seeds {{seeds}} --from {{from}} && cargo run -- planted

# Upgrades a cluster from the build of an earlier commit to this one, under load: no check may fail.
upgrade commit:
    tests/upgrade {{commit}}

# Every decoder under a fuzzer, so many seconds each. Builds all of them with coverage counters first: minutes.
fuzz seconds="60":
    tests/fuzz/run {{seconds}}

# Puts known bugs back, one after the other, and sees that the scenario made for each catches it.
chaos-planted *bugs:
    cargo run --features planted --target-dir target/planted -- chaos --planted {{bugs}} --out target/chaos/planted
