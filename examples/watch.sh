#!/usr/bin/env bash
# Prints the keys under a prefix, and then their changes. Usage: watch.sh [URL[,URL...] [PREFIX]]
# Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT, _KEY, _MAX_STALE and _WATCHER.
set -u

# The first server is in use.
mapfile -t servers < <(sed -E 's|,(https?://)|\n\1|g' <<< "${1:-http://127.0.0.1:2379}")
prefix=${2-/app/} tag='"0"' known={} name=${CALLBOARD_WATCHER-} rejected=

# Handles a new state of the folder: update OLD NEW. Both map percent-encoded keys to values.
# To reject the state, it fails, and may set `rejected` to the reason.
update() {
    if [ "$name" ]; then
        rejected=$(jq -r 'first(to_entries[] | select(.key | endswith("/port"))
            | select(.value | test("^\"[0-9]+\"$") | not) | "\(.key) is not a number")' <<< "$2")
        [ -z "$rejected" ] || return 1
    fi
    jq -rn 'input as $old | input | . as $new | ($old | keys[] | select(in($new) | not) | "delete \(.)"),
        (to_entries[] | select(.value != $old[.key]) | "put \(.key) \(.value)")' <<< "$1 $2" |
        while read -r action key value; do
            printf '%s %b%s\n' "$action" "${key//%/\\x}" "${value:+ $value}"
        done
}

# Sends a poll, from a subshell. The login is passed on stdin, to keep it out of curl's arguments and errors.
send() {
    [[ ${servers[0]%/} =~ ^([a-z]+://)?((.*)@)?(.*) ]]
    local url=${BASH_REMATCH[1]}${BASH_REMATCH[4]} login=${BASH_REMATCH[3]//\\/%5C}
    printf -v login %b "${login//%/\\x}"
    login=${login:-${CALLBOARD_USER-}${CALLBOARD_PASSWORD:+:$CALLBOARD_PASSWORD}}
    # At startup, old keys are better than none.
    [ "$tag" = '"0"' ] && set -- -d "max_stale=${CALLBOARD_MAX_STALE:-24h}" "$@"
    exec curl -sS -m 40 -w '\n%{http_code} %header{etag} %header{callboard-stale}' \
        -G "$url/kv?prefix&values=text&wait&timeout=30s" --data-urlencode "key=$prefix" "$@" \
        ${CALLBOARD_CACERT:+--cacert "$CALLBOARD_CACERT"} \
        ${CALLBOARD_CERT:+--cert "$CALLBOARD_CERT"} ${CALLBOARD_KEY:+--key "$CALLBOARD_KEY"} \
        -H @- <<< "Authorization:${login:+ Basic $(printf %s "$login" | base64 | tr -d '\n')}"
}

# Closes the poll, and says that a named watcher exits, so that deployments do not wait for it.
leave() {
    kill "${!-}"
    (send -m 2 --data-urlencode "watcher=$name" -d stopped)
    exit 0
} &> /dev/null
[ "$name" ] && trap leave INT TERM

# A value that is not UTF-8 arrives in value_base64.
to_values='[input.keys[] | .value = if .value then .value | tojson else "base64:" + .value_base64 end]
    | from_entries'
while :; do
    # A named watcher confirms or rejects its tag. Unlike $(...), `read` does not delay a signal.
    read -rN 99999999 response < <(send \
        ${name:+--data-urlencode "watcher=$name" ${rejected:+--data-urlencode "rejected=$rejected"}} \
        --data-urlencode "tag=$tag")
    read -r status new_tag age < <(tail -n 1 <<< "$response")
    if [ "$status" = 200 ] && values=$(jq -cn "$to_values" <<< "$response"); then
        [ "$age" ] && echo "the keys were current $age seconds ago" >&2
        tag=$new_tag rejected=
        if update "$known" "$values"; then
            known=$values rejected=
        else
            printf -v rejected %.200s "${rejected:-update failed}"
            echo "$rejected; keeping the previous keys" >&2
        fi
    elif [ "$status" != 204 ]; then
        reason=$(sed '$d' <<< "$response" | grep -m 2 .)
        [ "$status" = 200 ] && reason=incomplete
        echo "status $status $reason; retrying" >&2
        servers=("${servers[@]:1}" "${servers[0]}")
        sleep 1
    fi
done
