#!/usr/bin/env bash
# Prints the keys under a prefix, and then each change. Usage: watch.sh [SERVER [PREFIX]]
set -u

server=${1:-http://127.0.0.1:2379}
prefix=$(jq -rn --arg prefix "${2-/app/}" '$prefix | @uri') || exit
url="${server%/}/kv?key=$prefix&prefix&values=text"
declare -A values changes # by percent-encoded key

# Handles a change: update KEY VALUE. The value of a deleted key is empty.
update() {
    local key=$1 value=$2
    if [ -z "$value" ]; then
        unset 'values[$key]'
        printf 'delete %b\n' "${key//%/\\x}"
    elif [ "${values[$key]-}" != "$value" ]; then
        values[$key]=$value
        printf 'put %b %s\n' "${key//%/\\x}" "$value"
    fi
}

# Requests a page of keys or a poll. Adds to `changes`, and sets `status`, `revision` and `next`.
get() {
    local response lines key value
    response=$(curl -fsS -m 40 -w '\n%{http_code} %header{callboard-revision}' "$1")
    read -r status revision < <(tail -n 1 <<< "$response")
    [ "$status" = 204 ] && return
    [ "$status" = 200 ] || return
    # A value that is not UTF-8 arrives in value_base64.
    lines=$(jq -rn 'input | "\(.revision) \(.next // "")", ((.keys // .events)[] | .key + " " +
        if .type == "delete" then ""
        elif .value then .value | tojson
        else "base64:" + .value_base64 end)' <<< "$response") || return
    {
        read -r revision next
        while read -r key value; do changes[$key]=$value; done
    } <<< "$lines"
}

list_keys() {
    # A key that is not listed has been deleted.
    for key in "${!values[@]}"; do changes[$key]=; done
    get "$url" || return
    while [ -n "$next" ]; do get "${server%/}/kv?${next#*\?}" || return; done
}

next_changes() {
    if [ -z "$since" ]; then list_keys; else get "$url&wait&timeout=30s&since=$since"; fi
}

since=
while :; do
    changes=()
    if next_changes; then
        since=$revision
        for key in "${!changes[@]}"; do update "$key" "${changes[$key]}"; done
    else
        [ "$status" = 410 ] && since= # compacted or restored
        echo "status $status; retrying" >&2
        sleep 1
    fi
done
