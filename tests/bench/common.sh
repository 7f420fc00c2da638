# For the benchmarks beside it, which source it: what nodes are configured with in `$work`, waiting until a server is there,
# for so long and no longer, and ending it.

# programs: builds them, and sets `leasehold`, `load` and `floor`. `PROGRAMS` may name a folder that has them already.
programs() {
  if [ -z "${PROGRAMS:-}" ]; then
    cargo build --quiet --profile dist --bin leasehold
    cargo build --quiet --profile dist -p leasehold-tests --features bench --example load --example floor
  fi
  local folder=${PROGRAMS:-target/dist}
  leasehold=$folder/leasehold load=$folder/examples/load floor=$folder/examples/floor
}

# write_rules LIMIT [MORE]: one counter a key.
write_rules() {
  cat >"$work/rules.yaml" <<YAML
domain: bench
limits:
  - { name: per-key, per: [key], limit: $1${2:+, $2} }
YAML
}

# write_config NAME BASE [SEEDS]: a node whose ports begin at BASE, of a cluster if there are seeds.
write_config() {
  cat >"$work/$1.yaml" <<YAML
clients: { listen: '127.0.0.1:$2' }
admin: { listen: '127.0.0.1:$(($2 + 2))' }
rules: '$work/rules.yaml'
log: { level: warn }
YAML
  [ -z "${3:-}" ] || cat >>"$work/$1.yaml" <<YAML
cluster:
  name: bench
  node: $1
  data: '$work/data-$1'
  seeds: [$3]
  peers: { listen: '127.0.0.1:$(($2 + 1))' }
  gossip: { listen: '127.0.0.1:$(($2 + 3))' }
YAML
}

# seeds BASE...: where nodes whose ports begin there are found.
seeds() {
  local base list=
  for base in "$@"; do list+="${list:+, }'127.0.0.1:$((base + 1))'"; done
  echo "$list"
}

# end PID...: ends them, and waits for that.
end() {
  local pid
  for pid in "$@"; do kill "$pid" 2>/dev/null || true; done
  for pid in "$@"; do wait "$pid" 2>/dev/null || true; done
}

# answers URL: something there answers with success.
answers() {
  local attempt
  for attempt in $(seq 300); do
    curl -fsS -o /dev/null "$1" 2>/dev/null && return 0
    sleep 0.1
  done
  echo "$1 doesn't answer" >&2
  return 1
}

# listens PORT: something on this machine takes connections there.
listens() {
  local attempt
  for attempt in $(seq 100); do
    (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null && return 0
    sleep 0.1
  done
  echo "no server on port $1" >&2
  return 1
}
