#!/usr/bin/env bash
# Builds target/leasehold-VERSION-TARGET.tar.gz: the binary, shell completions, systemd units and default configurations.
# With an argument, packs that binary instead of building one.
#
# The dist profile, which the image uses too, adds full LTO and strips symbols; --config profile.dist.strip=false keeps them.
set -euo pipefail
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/.."

if [ -z "$binary" ]; then
  cargo build --locked --profile dist --target-dir target
  binary=target/dist/leasehold
fi
name=leasehold-$("$binary" --version | cut -d' ' -f2)-$(rustc --print host-tuple)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

root=$work/$name
mkdir -p target "$root"/{bin,completions,config,systemd}
cp "$binary" "$root/bin/leasehold"
cp LICENSE README.md CHANGELOG.md "$root"
cp deploy/systemd/*.service "$root/systemd"
"$binary" completions bash >"$root/completions/leasehold.bash"
"$binary" completions fish >"$root/completions/leasehold.fish"
"$binary" completions zsh >"$root/completions/_leasehold"
"$binary" node --print-default-config >"$root/config/node.yaml"
"$binary" edge --print-default-config >"$root/config/edge.yaml"
tar -czf "target/$name.tar.gz" -C "$work" "$name"
echo "target/$name.tar.gz ($(wc -c <"$binary") bytes of binary)"
