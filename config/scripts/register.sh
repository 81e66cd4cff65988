#!/bin/sh
# register.sh USER ADDRESS: creates a user with an e-mail address. Fails with 6 if the name or the address is taken.
set -eu
address=$(printf %s "$2" | tr '[:upper:]' '[:lower:]')
# An earlier run may have registered this user.
[ "$(rondo get "addresses/$address" 2>/dev/null)" != "$1" ] || exit 0
jq -nc --arg user "$1" --arg mail "$address" '
    {op: "put", bucket: "addresses", key: $mail, text: $user, if_none_match: "*"},
    {op: "put", bucket: "users", key: $user, value: {mail: $mail}, if_none_match: "*"}' | rondo transaction >/dev/null
