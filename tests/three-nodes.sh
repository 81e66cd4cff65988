# Sourced by scripts that need a cluster. Starts three nodes of a release build, or of BINARY, and waits until they are
# ready. Sets `port` to the first client port. The nodes end with the script. The array NODE_SETTINGS can have variables for them.
target=${CARGO_TARGET_DIR:-target}
rondo=${BINARY:-$target/release/rondo}
[ -n "${BINARY:-}" ] || cargo build --quiet --release
# The nodes would read these variables as settings.
unset "${!RONDO_@}"

# Each of the three nodes takes two ports. The nodes are ten ports apart, above the range of tests/src/ports.rs.
port=$(python3 - <<'PY'
import random, socket
def free(port):
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
bases = random.sample(range(30000, 32700), 1000)
print(next(base for base in bases if all(free(base + 10 * node + peer) for node in range(3) for peer in range(2))))
PY
)
logs=$(mktemp -d)
env ${NODE_SETTINGS[@]+"${NODE_SETTINGS[@]}"} "$rondo" dev --base-port "$port" --data-dir "$logs/data" >"$logs/dev.log" 2>&1 &
dev=$!
trap 'kill "$dev" 2>/dev/null || true; wait "$dev" 2>/dev/null || true; rm -rf "$logs"' EXIT
for node in 0 1 2; do
    ready=http://127.0.0.1:$((port + 10 * node))/readyz
    for _ in $(seq 600); do
        curl --silent --fail --output /dev/null "$ready" && continue 2
        kill -0 "$dev" || { cat "$logs/dev.log"; exit 1; }
        sleep 0.1
    done
    echo "$ready does not answer"
    exit 1
done
