#!/usr/bin/env bash
# Builds target/pgo/leasehold: the `dist` profile, optimised with a profile of the benchmark's workloads.
# Needs Linux, and the llvm-profdata of rustc's LLVM version: in PATH, or from `rustup component add llvm-tools`.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
PATH=$(rustc --print sysroot)/lib/rustlib/$host/bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
if [[ $(llvm-profdata --version 2>/dev/null) != *"version $llvm."* ]]; then
  echo "llvm-profdata of LLVM $llvm is not first in PATH; run \`rustup component add llvm-tools\`" >&2
  exit 1
fi
out=$PWD/target/pgo

# With --target, build scripts and macros do not get the flags. LTO runs at the level of the binary's package, which `dist`
# optimises for size; here the profile keeps cold code small.
build() {
  cargo build --locked --profile dist --target "$host" --target-dir "$out" \
    --config profile.dist.package.leasehold-cli.opt-level=3 --config "build.rustflags=['$1']"
  cp "$out/$host/dist/leasehold" "$out/leasehold"
}

[ -n "${PROGRAMS:-}" ] || cargo build --locked --release --target-dir "$out" -p leasehold-tests --features bench --example load
build -Cprofile-generate
rm -rf "$out/raw"
LLVM_PROFILE_FILE="$out/raw/%p.profraw" "${PROGRAMS:-$out/release}/examples/load" --programs "$out" --graceful --rounds 1 --seconds 2 \
  {tail,open,hot,http}/{sidecar,nodes} exact/{nodes,batch} flood >"$out/training.md"
llvm-profdata merge --output "$out/leasehold.profdata" "$out/raw"
build "-Cprofile-use=$out/leasehold.profdata"
echo target/pgo/leasehold
