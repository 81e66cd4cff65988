#!/bin/sh
# request.sh METHOD BUCKET/KEY [OPTION OF CURL]...: asks one node after the other until one decides on the request.
# Fails with 5 if there is no value, with 6 on a conflict, and with 7 if no node decides.
set -eu
method=$1 path=$2
shift 2
answer=$(mktemp) auth=$(mktemp)
trap 'rm -f "$answer" "$auth"' EXIT
[ -z "${RONDO_CA_FILE:-}" ] || set -- --cacert "$RONDO_CA_FILE" "$@"
# The token goes through a file, because other users can see the arguments of curl.
token=${RONDO_TOKEN:-}
[ -z "${RONDO_TOKEN_FILE:-}" ] || token=$(tr -d '[:space:]' <"$RONDO_TOKEN_FILE")
[ -z "$token" ] || echo "Authorization: Bearer $token" >"$auth"
began=$(date +%s) status=
IFS=,
while :; do
    for node in $RONDO_ENDPOINT; do
        [ "$(date +%s)" -lt $((began + 20)) ] || { echo "$path: no node decides; a write may have happened" >&2; exit 7; }
        # Each attempt has the same random key. If an earlier one was applied, the node returns its result.
        # A retry also has its age, rounded up. curl leaves out a header that is empty.
        age=${status:+$((($(date +%s) - began + 1) * 1000))}
        status=$(curl -sg --path-as-is -m 3 -X "$method" -H "Idempotency-Key: ${answer##*.}" -H "Idempotency-Age:$age" "$@" \
            -H "@$auth" -o "$answer" -w '%{http_code}' "$node/v1/kv/$path") || status=curl-$?
        case $status in
            2*) cat "$answer"; exit ;;
            404) grep -q urn:rondo: "$answer" && exit 5 ;; # Any other 404 comes from a proxy.
            409 | 412) exit 6 ;;
            curl-60 | curl-77) echo "$node: its certificate is not trusted; check RONDO_CA_FILE" >&2 ;;
            curl-* | 408 | 429 | 5*) ;;
            *) cat "$answer" >&2; exit 1 ;;
        esac
    done
    sleep 1
done
