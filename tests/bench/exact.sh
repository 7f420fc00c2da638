#!/usr/bin/env bash
# Exact checks, each on the disks of a majority before its answer: three nodes of a cluster beside one Redis that syncs
# every write and has no replica. One generator, one machine, one run; then memory at a million counters, and idle load.
#
#   SECONDS_EACH=5 ROUNDS=3 tests/bench/exact.sh
#   ONLY=memory KEYS=1000000 tests/bench/exact.sh
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/bench/common.sh
rounds=${ROUNDS:-3}
seconds=${SECONDS_EACH:-5}
keys=${KEYS:-1000000}
port=${PORT:-7800}
bases=("$port" $((port + 10)) $((port + 20)))
work=$(mktemp -d "${BENCH_DIR:-target}/exact.XXXXXX")
pids=()

stop() { end "${pids[@]}"; pids=(); }
trap 'stop; rm -rf "$work"' EXIT

programs

# start_cluster LIMIT
start_cluster() {
  write_rules "$1" 'lease: never'
  local base
  for base in "${bases[@]}"; do
    write_config "node$base" "$base" "$(seeds "${bases[@]}")"
    "$leasehold" node --config "$work/node$base.yaml" 2>>"$work/node$base.log" &
    pids+=($!)
  done
  for base in "${bases[@]}"; do answers "http://127.0.0.1:$base/readyz"; done
}

start_redis() {
  redis-server --port "$port" --bind 127.0.0.1 --dir "$work" --appendonly yes --appendfsync always --save '' \
    --daemonize no --loglevel warning >/dev/null &
  pids+=($!)
  local attempt
  for attempt in $(seq 100); do redis-cli -p "$port" ping >/dev/null 2>&1 && return 0; sleep 0.1; done
  echo "redis-server doesn't answer" >&2
  return 1
}

row() { printf '%-34s' "$1"; "$load" "${@:2}" --seconds "$seconds" --pids "$(IFS=,; echo "${pids[*]}")"; }

# Resident KiB of each node.
resident() { for pid in "${pids[@]}"; do awk '/^VmRSS/ {print $2}' "/proc/$pid/status"; done; }

# Counters of all shards; each node has a replica of every shard.
held() {
  curl -fsS "http://127.0.0.1:$((port + 2))/v1/cluster" |
    python3 -c 'import json, sys; print(sum(shard["keys"] or 0 for shard in json.load(sys.stdin)["shards"]))'
}

# What a node's memory grows by when so many counters are made, each once.
memory() {
  local empty full node counters
  # So slow that no counter is full again, and gone, before memory is looked at: a unit comes back in ten hours.
  start_cluster 1000/8760h
  sleep 5
  mapfile -t empty < <(resident)
  "$load" grpc "$cluster" --connections 3 --streams 2 --batch 256 --keys "$keys" --fill 1
  # Until followers have applied what their leaders have.
  sleep 5
  mapfile -t full < <(resident)
  counters=$(held)
  echo "counters held by each node: $counters"
  for node in "${!full[@]}"; do
    awk -v empty="${empty[node]}" -v full="${full[node]}" -v counters="$counters" -v node="$node" 'BEGIN {
      printf "node %d: resident %.0f MiB, %.0f MiB when empty, %.0f bytes a counter\n",
        node, full / 1024, empty / 1024, (full - empty) * 1024 / counters }'
  done
}

cluster="127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20))"
if [ "${ONLY:-}" = memory ]; then
  memory
  exit
fi
for ((round = 1; round <= rounds; round++)); do
  start_redis
  row "redis lua, fsync always, 4 x 64" redis "127.0.0.1:$port"
  row "redis lua, fsync always, 50 x 1" redis "127.0.0.1:$port" --connections 50 --streams 1
  stop
  rm -rf "$work"/data-* "$work"/appendonlydir
  # Never over its limit: what is measured is the way of a grant, not of a refusal.
  start_cluster 1000000/second
  row "leasehold 3 nodes, 4 x 64" grpc "$cluster"
  row "leasehold 3 nodes, 50 x 1" grpc "$cluster" --connections 50 --streams 1
  row "leasehold 3 nodes, batches of 16" grpc "$cluster" --streams 16 --batch 16
  if ((round == rounds)); then
    sleep 5
    idle() { for pid in "${pids[@]}"; do sed 's/.*) //' "/proc/$pid/stat" | cut -d' ' -f12,13; done | awk '{t += $1 + $2} END {print t}'; }
    before=$(idle); sleep 20; after=$(idle)
    awk -v t=$((after - before)) 'BEGIN {printf "idle: %.2f %% of a core a node\n", t / 20 / 3}'
  fi
  stop
  rm -rf "$work"/data-*
done
memory
