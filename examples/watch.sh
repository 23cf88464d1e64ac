#!/usr/bin/env bash
# Prints the keys under a prefix, and then each change. Usage: watch.sh [URL[,URL...] [PREFIX]]
# Reads the variables CALLBOARD_USER, _PASSWORD, _CACERT, _CERT and _KEY.
set -u

# The first server is in use.
mapfile -t servers < <(sed -E 's|,(https?://)|\n\1|g' <<< "${1:-http://127.0.0.1:2379}")
prefix=$(jq -rn --arg prefix "${2-/app/}" '$prefix | @uri') || exit
keys="key=$prefix&prefix&values=text"
declare -A values # by percent-encoded key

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

# Sends a query. The login is passed on stdin, to keep it out of curl's arguments and errors.
send() {
    [[ ${servers[0]%/} =~ ^([a-z]+://)?((.*)@)?(.*) ]]
    local url=${BASH_REMATCH[1]}${BASH_REMATCH[4]} login=${BASH_REMATCH[3]//\\/%5C}
    printf -v login %b "${login//%/\\x}"
    login=${login:-${CALLBOARD_USER-}${CALLBOARD_PASSWORD:+:$CALLBOARD_PASSWORD}}
    curl -sS -m 40 -w '\n%{http_code} %header{callboard-revision}' "$url/kv?$1" \
        ${CALLBOARD_CACERT:+--cacert "$CALLBOARD_CACERT"} \
        ${CALLBOARD_CERT:+--cert "$CALLBOARD_CERT"} ${CALLBOARD_KEY:+--key "$CALLBOARD_KEY"} \
        -H @- <<< "Authorization:${login:+ Basic $(printf %s "$login" | base64 | tr -d '\n')}"
}

# Requests a page of keys or a poll. Adds to `changes`, and sets `status`, `revision` and `next`.
get() {
    local response lines
    response=$(send "$1")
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
        mapfile -t -O "${#changes[@]}" changes # each is "KEY VALUE"
    } <<< "$lines"
}

list_keys() {
    local -A listed
    get "$keys" || return
    while [ -n "$next" ]; do get "${next#*\?}" || return; done
    # A key that is not listed has been deleted.
    for change in "${changes[@]}"; do listed[${change%% *}]=1; done
    for key in "${!values[@]}"; do [ "${listed[$key]-}" ] || changes+=("$key "); done
}

poll() {
    local query="$keys&wait&timeout=30s&since=$since"
    get "limit=1000&$query" && return
    [ "$status" = 400 ] && get "$query" # Callboard 0.5.0
}

next_changes() {
    if [ -z "$since" ]; then list_keys; else poll; fi
}

since=
while :; do
    changes=()
    if next_changes; then
        since=$revision
        for change in "${changes[@]}"; do update "${change%% *}" "${change#* }"; done
    else
        [ "$status" = 410 ] && since= # compacted or restored
        echo "status $status; retrying" >&2
        servers=("${servers[@]:1}" "${servers[0]}")
        sleep 1
    fi
done
