#!/usr/bin/env bash
# Starts three nodes, the follower and the shop. Ctrl-C ends them all. `make shop` installs what this needs, and runs it.
set -eu
shop=$(dirname "$0") base=${BASE_PORT:-7700} address=127.0.0.1:${SHOP_PORT:-8000} copies=$(mktemp -d)
export RONDO_ENDPOINT=127.0.0.1:$base,127.0.0.1:$((base + 10)),127.0.0.1:$((base + 20))
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -r "$copies"' EXIT

# `rondo dev` prints its hints once the nodes are ready, and ends if they cannot start.
rondo dev --base-port "$base" > >(tee "$copies/dev.log") &
until grep -qs "Try these" "$copies/dev.log"; do kill -0 $! && sleep 0.2 || exit 1; done
rondo apply "$shop/buckets.yaml"
python "$shop/follower.py" "$copies/orders" &
gunicorn --chdir "$shop" --no-control-socket --preload --workers 2 --threads 4 --bind "$address" shop:app &
echo "The shop is at http://$address, and the follower writes to $copies/orders"
wait $!
