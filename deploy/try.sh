#!/usr/bin/env bash
# The whole of README.md once, on this machine's loopback, with real processes and certificates: three nodes, a sidecar, rules,
# traffic, a restart, a drain, a kill, a replacement, a fourth node, one that leaves, a snapshot and its restore. Shows each command
# that an operator would type, ends with a summary, and cleans up after itself; exit code 1 when anything went wrong.
#
#   deploy/try.sh              needs curl and openssl, and takes a minute or two
#   LEASEHOLD=path deploy/try.sh    another program than target/release/leasehold
#   TRY_PORT=17600 deploy/try.sh    the hundred ports from there on; else the first hundred that are free
#   TRY_KEEP=1 deploy/try.sh        leaves its folder, with configurations, logs and data
set -uo pipefail
cd "$(dirname "$0")/.."

for tool in curl openssl; do
  command -v "$tool" >/dev/null && continue
  case ",${LEASEHOLD_REQUIRE:-}," in
    *",$tool,"*) echo "$tool isn't there, and LEASEHOLD_REQUIRE says that it must be" >&2; exit 1 ;;
    *) echo "skipped: needs $tool"; exit 0 ;;
  esac
done
program=${LEASEHOLD:-}
for built in target/release/leasehold target/debug/leasehold; do
  [ -z "$program" ] && [ -x "$built" ] && program=$built
done
if [ -z "$program" ]; then
  echo "building leasehold; this takes some minutes"
  cargo build --release --bin leasehold || exit 1
  program=target/release/leasehold
fi
program=$(realpath "$program")
folder=$(mktemp -d)

declare -A process=()
summary=()
failed=0
began=$SECONDS

# Processes that this script started, by their ids, and nothing else.
clean_up() {
  local name
  for name in "${!process[@]}"; do
    kill "${process[$name]}" 2>/dev/null
  done
  for name in "${!process[@]}"; do
    wait "${process[$name]}" 2>/dev/null
  done
  if [ -n "${TRY_KEEP:-}" ]; then echo "kept: $folder"; else rm -rf "$folder"; fi
}
trap clean_up EXIT
trap 'exit 130' INT TERM

leasehold() { "$program" "$@"; }

# What an operator would type, and what is said to it. Paths are told from the folder of this run.
typed() {
  printf '$ leasehold %s\n' "${*//$folder\//}"
  leasehold "$@" | sed "s|$folder/||g"
}

# on N COMMAND...: the same, asking node N. The default is to wait 5 s for an answer, which a busy machine may take.
on() {
  local node
  node=$(at "$(admin "$1")")
  shift
  printf '$ leasehold %s --admin %s\n' "${*//$folder\//}" "$node"
  leasehold "$@" --admin "$node" --timeout 60s 2>&1 | sed "s|$folder/||g"
}

is_used() { (exec 3<>"/dev/tcp/127.0.0.1/$1") 2>/dev/null; }

# The first port of a hundred of which nobody listens at any that is needed.
free_ports() {
  local base number
  for base in $(seq 17600 100 27600); do
    for number in 10 11 12 20 21 22 30 31 32 40 41 42 90 92; do
      is_used $((base + number)) && continue 2
    done
    echo "$base" && return
  done
}
port=${TRY_PORT:-$(free_ports)}

# step WHAT COMMAND...: does it, and notes how it went and how long it took.
step() {
  local what=$1 from result=ok
  shift
  printf '\n== %s\n' "$what"
  from=$(date +%s%N)
  "$@" || { result=FAILED; failed=1; }
  summary+=("$(printf '%-62s %-7s %5d ms' "$what" "$result" $((($(date +%s%N) - from) / 1000000)))")
  # What comes next rests on it.
  if [ "$result" = FAILED ] && [ "${must:-no}" = yes ]; then finish; fi
}

# within SECONDS COMMAND...: tries until it succeeds.
within() {
  local until=$((SECONDS + $1))
  shift
  until "$@" >/dev/null 2>&1; do
    all_run || return 1
    [ "$SECONDS" -lt "$until" ] || { echo "not in time: $*" >&2; return 1; }
    sleep 0.1
  done
}

# Whether everything runs that was started.
all_run() {
  local name
  for name in "${!process[@]}"; do
    kill -0 "${process[$name]}" 2>/dev/null && continue
    echo "$name has ended:" >&2
    tail -n 5 "$folder/$name.log" >&2
    return 1
  done
}

finish() {
  printf '\n%s\n' "---- summary, after $((SECONDS - began)) s"
  printf '%s\n' "${summary[@]}"
  if [ "$failed" = 0 ]; then echo "all went as the guide says"; else echo "something failed"; fi
  exit "$failed"
}

# Ports of node N: clients, peers, operators, gossip.
clients() { echo $((port + $1 * 10)); }
peers() { echo $((port + $1 * 10 + 1)); }
admin() { echo $((port + $1 * 10 + 2)); }
gossip() { echo $((port + $1 * 10 + 3)); }
edge_port=$((port + 90))
edge_admin=$((port + 92))

at() { echo "https://127.0.0.1:$1"; }

# A CA, and a certificate for everybody. From here on commands show the admin's.
make_certificates() {
  local number
  typed certs init --cluster try --dir "$folder/certs" || return 1
  for number in 1 2 3 4; do
    leasehold certs issue node "node-$number" --dir "$folder/certs" --address 127.0.0.1 > /dev/null || return 1
  done
  leasehold certs issue edge shop --domain shop --dir "$folder/certs" --address 127.0.0.1 > /dev/null \
    && leasehold certs issue admin alice --dir "$folder/certs" > /dev/null \
    && leasehold certs issue observer olga --dir "$folder/certs" > /dev/null || return 1
  show alice
}

show() {
  local role=admin
  [ "$1" = olga ] && role=observer
  export LEASEHOLD_CA=$folder/certs/ca.pem LEASEHOLD_CERT=$folder/certs/$role-$1.pem LEASEHOLD_KEY=$folder/certs/$role-$1.key
}

tls() { echo "tls: { ca: '$folder/certs/ca.pem', certificate: '$folder/certs/$1.pem', key: '$folder/certs/$1.key' }"; }

# Strangers and observers change nothing.
keeps_out() {
  if curl -fsS --cacert "$folder/certs/ca.pem" -o /dev/null "$(at "$(admin 1)")/v1/status" 2>/dev/null; then
    echo "an unauthenticated caller was accepted" >&2
    return 1
  fi
  show olga
  on 1 members || { show alice; return 1; }
  if on 1 rules apply "$folder/rules.yaml"; then
    show alice
    echo "an observer changed rules" >&2
    return 1
  fi
  show alice
}

write_configs() {
  openssl rand -hex 32 > "$folder/gossip.key"
  cat > "$folder/rules.yaml" <<YAML
domain: shop
limits:
  - { name: login, when: { path: /login }, per: [user], limit: 5/day, algorithm: sliding_log, lease: never, on_unavailable: deny }
  - { name: fair-use, per: [user], limit: 100000/min, on_unavailable: deny }
YAML
  local number
  for number in 1 2 3 4; do
    cat > "$folder/node-$number.yaml" <<YAML
clients: { listen: '127.0.0.1:$(clients "$number")' }
admin: { listen: '127.0.0.1:$(admin "$number")' }
$(tls "node-node-$number")
cluster:
  name: try
  node: node-$number
  data: '$folder/node-$number'
  seeds: ['127.0.0.1:$(peers 1)', '127.0.0.1:$(peers 2)', '127.0.0.1:$(peers 3)']
  peers: { listen: '127.0.0.1:$(peers "$number")' }
  gossip: { listen: '127.0.0.1:$(gossip "$number")', key_file: '$folder/gossip.key' }
  replace_after_seconds: 10
YAML
    leasehold node --check-config --config "$folder/node-$number.yaml" > /dev/null || return 1
  done
  typed node --check-config --config "$folder/node-1.yaml" || return 1
  cat > "$folder/edge.yaml" <<YAML
upstreams: ['$(at "$(clients 1)")', '$(at "$(clients 2)")', '$(at "$(clients 3)")']
name: shop
rules: { cache: '$folder/edge-rules.cache' }
clients: { listen: '127.0.0.1:$edge_port', plaintext: true }
admin: { listen: '127.0.0.1:$edge_admin' }
$(tls edge-shop)
# The service beside it asks over loopback.
access: { anonymous: true }
# Five processes share this machine with whatever else it does: a check may wait longer than the default of one second.
wallet: { patience_ms: 20000 }
YAML
  typed edge --check-config --config "$folder/edge.yaml"
}

start_node() {
  "$program" node --config "$folder/node-$1.yaml" 2>> "$folder/node-$1.log" &
  process[node-$1]=$!
}

stop_node() {
  local id=${process[node-$1]}
  unset "process[node-$1]"
  kill "$id"
  wait "$id"
}

ready() { curl -fsS --cacert "$folder/certs/ca.pem" -o /dev/null "$(at "$1")/readyz"; }

edge_ready() { curl -fsS -o /dev/null "http://127.0.0.1:$edge_port/readyz"; }

all_ready() { within "${1:-60}" ready "$(clients 1)" && within 60 ready "$(clients 2)" && within 60 ready "$(clients 3)"; }

form() {
  local number
  for number in 1 2 3; do start_node "$number"; done
  all_ready && on 1 members
}

# In force on the node that took them at once, on the others a moment later.
apply_rules() {
  typed rules lint "$folder/rules.yaml" && on 2 rules apply "$folder/rules.yaml" && within 60 knows_rules 1 && within 60 knows_rules 3
}

knows_rules() {
  [[ $(leasehold check --server "$(at "$(clients "$1")")" --cost 0 --output json shop path=/login user=nobody) == *'"unknown_domain": false'* ]]
}

# Exit code of a check: 0 allowed, 3 denied. Only what the counter's owner said counts, not what stands in for it while nobody
# leads: the same request may be sent again, and is charged once.
asks_login() {
  local id="try-$RANDOM-$RANDOM" until=$((SECONDS + 60)) answer code
  while [ "$SECONDS" -lt "$until" ]; do
    answer=$(leasehold check --server "$(at "$1")" --request-id "$id" --output json shop path=/login user="$2" 2>&1)
    code=$?
    case "$code $answer" in
      [03]\ *'"degraded": false'*) return "$code" ;;
    esac
    sleep 0.1
  done
  echo "no answer in time: $answer" >&2
  return 1
}

# Five times a day, at whichever nodes: the sixth is refused by all.
limit_holds() {
  local number
  for number in 1 2 3 1 2; do asks_login "$(clients "$number")" ann || return 1; done
  for number in 1 2 3; do
    asks_login "$(clients "$number")" ann
    [ $? = 3 ] || { echo "node $number let a sixth pass" >&2; return 1; }
  done
  echo "five logins were allowed, and the sixth refused at every node"
}

edge_decides() {
  # It shows its own certificate, not that of whoever starts it.
  "$program" edge --config "$folder/edge.yaml" 2>> "$folder/edge.log" &
  process[edge]=$!
  within 30 edge_ready || return 1
  # It asks for the first, and holds units of a counter that is busy.
  within 60 decides_by_itself || return 1
  cat "$folder/answer"
  echo
  on 1 leases ls
}

# Of twenty checks, one right after the other, the last.
decides_by_itself() {
  curl -fsS -m 30 -o "$folder/answer" -H 'content-type: application/json' \
    -d '{"domain":"shop","attributes":{"user":"ben"}}' "http://127.0.0.1:$edge_port/v1/check?[1-20]" \
    && grep -q '"source":"lease"' "$folder/answer"
}

# Checks through the sidecar, one after the other, until it is stopped: a line a check, its status.
traffic() {
  local user=0
  while [ ! -e "$folder/stop-traffic" ]; do
    user=$(((user + 1) % 50))
    local body="{\"domain\":\"shop\",\"attributes\":{\"user\":\"u$user\"}}"
    curl -s -m 30 -o /dev/null -w '%{http_code}\n' -H 'content-type: application/json' -d "$body" \
      "http://127.0.0.1:$edge_port/v1/check" >> "$folder/traffic"
  done
}

begin_traffic() {
  rm -f "$folder/stop-traffic" "$folder/traffic"
  traffic &
  process[traffic]=$!
}

# No check may have failed, of fifty at least.
end_traffic() {
  within 60 has_lines 50 "$folder/traffic"
  touch "$folder/stop-traffic"
  wait "${process[traffic]}"
  unset "process[traffic]"
  local all bad
  all=$(wc -l < "$folder/traffic")
  bad=$(grep -vc '^200$' "$folder/traffic")
  echo "$all checks through the sidecar meanwhile, $bad of them not answered with 200"
  [ "$all" -gt 0 ] && [ "$bad" = 0 ]
}

has_lines() { [ "$(wc -l < "$2")" -ge "$1" ]; }

rolling_restart() {
  begin_traffic
  local number
  for number in 1 2 3; do
    stop_node "$number" || echo "node $number ended with $?" >&2
    start_node "$number"
    within 60 ready "$(clients "$number")" || { end_traffic; return 1; }
  done
  end_traffic
}

# Before work on its machine: it leads nothing and takes no callers, and keeps what it has.
drain_one() {
  begin_traffic
  on 1 drain node-3 && on 1 members && within 60 not_ready 3 && on 1 members activate node-3 && within 60 ready "$(clients 3)"
  local done=$?
  end_traffic && [ "$done" = 0 ]
}

not_ready() { ! ready "$(clients "$1")"; }

kill_one() {
  begin_traffic
  local from id=${process[node-2]}
  unset "process[node-2]"
  kill -9 "$id"
  wait "$id" 2>/dev/null
  from=$(date +%s%N)
  asks_login "$(clients 1)" "dan-$RANDOM" || { end_traffic; return 1; }
  echo "node-2 was killed; a login was decided $((($(date +%s%N) - from) / 1000000)) ms later"
  asks_login "$(clients 3)" ann
  [ $? = 3 ] || { echo "what was used is forgotten" >&2; end_traffic; return 1; }
  end_traffic
}

# The replacement has the old node's name, and is ready once the replicas are rebuilt. The dead entry is forgotten by its id.
replace_it() {
  rm -rf "$folder/node-2"
  start_node 2
  within 180 ready "$(clients 2)" || return 1
  asks_login "$(clients 2)" ann
  [ $? = 3 ] || { echo "the replaced node lets a sixth login pass" >&2; return 1; }
  within 180 holds_replicas 2 || return 1
  on 1 members
  local dead
  dead=$(leasehold members --admin "$(at "$(admin 1)")" --timeout 60s | sed -n 's/^node-2 (\([0-9]*\)) .* dead .*/\1/p')
  on 1 members forget "$dead"
}

# Of 16 shards, each on three nodes.
holds_replicas() {
  leasehold members --admin "$(at "$(admin 1)")" | awk -v node="node-$1" '$1 == node && $2 == "active" { held = $4 } END { exit held != 16 }'
}

# A fourth node, and one that is decommissioned: it ends by itself when it holds nothing.
replace_one() {
  begin_traffic
  start_node 4
  within 60 ready "$(clients 4)" \
    && on 1 decommission node-3 \
    && wait "${process[node-3]}" \
    && unset "process[node-3]" \
    && on 1 members forget node-3
  local done=$?
  end_traffic && [ "$done" = 0 ] && on 1 members
}

edge_returns() {
  kill "${process[edge]}"
  wait "${process[edge]}" || return 1
  unset "process[edge]"
  echo "the sidecar returned its leased tokens and exited"
}

# All in one file; then a new cluster from it, in which what was used is still used.
restore_it() {
  on 1 snapshot save "$folder/cluster.snapshot" || return 1
  local number
  for number in 1 2 4; do stop_node "$number"; done
  rm -rf "$folder"/node-[1234]
  typed snapshot restore "$folder/cluster.snapshot" --config "$folder/node-1.yaml" || return 1
  for number in 1 2 3; do start_node "$number"; done
  all_ready || return 1
  asks_login "$(clients 1)" ann
  [ $? = 3 ] || { echo "the restored cluster lets a sixth login pass" >&2; return 1; }
  within 180 holds_replicas 2 && within 180 holds_replicas 3 && on 1 members
}

echo "files of this run: $folder"
must=yes
step "certificates are made" make_certificates
step "configurations are good" write_configs
step "three nodes form a cluster" form
step "rules are applied on one node and in force on all" apply_rules
must=no
step "unauthenticated callers are rejected, and an observer changes nothing" keeps_out
step "a limit of five holds over three nodes" limit_holds
step "a sidecar decides from leased tokens" edge_decides
step "nodes are restarted one by one under traffic" rolling_restart
step "a node is drained under traffic, and leads again" drain_one
step "a node is killed under traffic" kill_one
step "it is replaced by one with an empty directory" replace_it
step "a fourth joins, the third is decommissioned, under traffic" replace_one
step "the sidecar stops" edge_returns
step "a snapshot is saved, and a new cluster begins with it" restore_it
finish
