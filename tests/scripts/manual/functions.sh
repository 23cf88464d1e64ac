# shellcheck shell=bash
# Functions for the hidden steps of the manual's pages; see README.md. `run` enforces the timeout.

eventually() {
    [ $# -gt 1 ] || set -- eval "$1"
    until "$@"; do sleep 0.1; done
}

ready() {
    eventually curl --silent --fail --max-time 5 "${1:-http://127.0.0.1:2379}/readyz" "${@:2}"
}

watching() {
    eventually "curl --silent http://127.0.0.1:2379/metrics |
        awk '/under_way.class=\"held\"/ { held = \$2 } END { exit held < ${1:-1} }'"
}

printed() {
    eventually grep --quiet --recursive --fixed-strings -- "$1" "$OUTPUTS"
}

stop() {
    local pid
    kill "$@" || return
    for pid; do eventually "! kill -0 $pid 2> /dev/null"; done
}

# await_member PID PORT LOG: waits for readiness, or prints the log of a member that has exited.
await_member() {
    until curl --silent --fail --max-time 5 "http://127.0.0.1:$2/readyz"; do
        kill -0 "$1" || { cat "$3"; return 1; }
        sleep 0.1
    done
}

# Members are disowned so that a page's `wait` does not wait for them.
member() {
    callboard serve "$@" &>> member.log &
    MEMBER=$!
    disown
    await_member "$MEMBER" 2379 member.log
}

# The README's first terminal, with the binary under test in place of `cargo run --`.
readme_member() {
    local flags
    read -ra flags < <(sed -n 's/^cargo run -- serve //p' "$SOURCE/README.md") &&
        cp -r "$SOURCE/config" . && member "${flags[@]}"
}

cluster() {
    local name pid url=http://127.0.0.1
    local -A port=([a]=2379 [b]=22379 [c]=32379)
    for name in a b c; do
        local client=$url:${port[$name]} peer=$url:$((port[$name] + 1))
        callboard serve --name $name --initial-cluster a=$url:2380,b=$url:22380,c=$url:32380 \
            --listen-client-urls "$client" --advertise-client-urls "$client" \
            --listen-peer-urls $peer --initial-advertise-peer-urls $peer "$@" &>> $name.log &
        declare -g "MEMBER_$name=$!"
        disown
    done
    for name in a b c; do
        pid=MEMBER_$name
        await_member "${!pid}" "${port[$name]}" $name.log || return
    done
}

# A cluster made by hand has member nN at 10.0.0.N. The page's commands run on the host of n1.
start_host() {
    local url=http://10.0.0 loopback=
    [ "$1" != 1 ] || loopback=,http://127.0.0.1:2379
    ip address replace 10.0.0.1/24 dev lo
    callboard serve --name "n$1" \
        --initial-cluster n1=$url.1:2380,n2=$url.2:2380,n3=$url.3:2380 \
        --listen-client-urls "$url.$1:2379$loopback" --advertise-client-urls "$url.$1:2379" \
        --{listen,initial-advertise}-peer-urls="$url.$1:2380" "${@:2}" &>> "n$1.log" &
    declare -g "MEMBER_n$1=$!"
    disown
}

three_hosts() {
    local n
    for n in 1 2 3; do start_host $n "$@"; done
    for n in 1 2 3; do ready http://10.0.0.$n:2379; done
    eventually callboard move-leader n1
}

hosts() {
    [ ! -v HOSTS ] || return 0
    export HOSTS=${OUTPUTS%/*}/hosts WORKSTATION=10.2.0.1 PATH=$SOURCE/tests/scripts/manual/hosts/bin:$PATH
    # Addresses without a running host are local, so connections to them fail without a timeout.
    mkdir "$HOSTS" &&
        ip address add $WORKSTATION dev lo &&
        ip route add local 10.0.0.0/15 dev lo &&
        echo 1 > /proc/sys/net/ipv4/ip_forward
}

lose_host() {
    local pid host=${HOSTS:?}/${1:?}
    mkdir -p "$host"
    [ -e "$host/pid" ] || return 0
    pid=$(< "$host/pid")
    rm "$host/pid"
    # The open namespace keeps the link up until the peers have seen their connections close.
    {
        kill -KILL "$pid" && eventually "! kill -0 $pid 2> /dev/null" && ip link delete "host$pid"
    } < "/proc/$pid/ns/net"
}

new_host() {
    lose_host "$1" && rm -rf "${HOSTS:?}/$1" && ssh -n "$1" true
}

# The source tree or the binary may be below /mnt, so its other directories stay visible.
shared_storage() {
    local dir new=${OUTPUTS%/*}/mnt
    for dir in /mnt/*/; do
        [ ! -d "$dir" ] || { mkdir -p "$new${dir#/mnt}" && mount --rbind "$dir" "$new${dir#/mnt}"; }
    done
    mkdir -p "$new/backup" && mount -t tmpfs none "$new/backup" && mount --rbind "$new" /mnt
}

describe() {
    local line
    grep --quiet --line-regexp "\[$1\]" prod/cluster.toml || echo "[$1]" >> prod/cluster.toml
    for line in "${@:2}"; do sed -i "/^\[$1\]/a $line" prod/cluster.toml || return; done
}

setup_single() {
    hosts && callboard setup cluster n1=10.0.0.1 --dir prod && describe options "$@" &&
        eventually callboard setup apply
}

setup_cluster() {
    hosts && callboard setup cluster n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3 --dir prod &&
        describe options "$@" && eventually callboard setup apply && eventually callboard move-leader n1
}

# Follows the guide in SOURCE_TREE, by default this one, up to a cluster with authentication.
kubernetes_cluster() {
    local tree=${1:-$SOURCE} guide=${1:-$SOURCE}/docs/kubernetes.md
    export KUBERNETES=${OUTPUTS%/*}/kubernetes PATH=$SOURCE/tests/scripts/manual/kubernetes:$PATH
    mkdir -p "$KUBERNETES" packaging && cp -r "$tree/packaging/kubernetes" packaging &&
        ip address add 10.3.0.100 dev lo && echo 1 > /proc/sys/net/ipv4/ip_forward || return
    sed -n '/^## Create the certificates/,/^## Operate/p' "$guide" | sed -n '/^```[a-z]/,/^```$/p' |
        sed '/^```/d; /^\.\.\.$/d; s/^\$ //; s/^kubectl exec -it/printf "secret\\nsecret\\n" | &/; s/^kubectl exec/eventually &/' > guide.sh
    bash -ec 'source "$SOURCE/tests/scripts/manual/functions.sh"; source guide.sh'
}

# pod_curl N PATH FLAGS: sends a request as root to a pod, under the full name of the service.
pod_curl() {
    local name=callboard.default.svc${CLUSTER_DOMAIN-.cluster.local}:2379
    curl --silent --show-error --fail --max-time 10 --resolve "$name:10.3.0.$(($1 + 1))" --cacert clients/ca.crt \
        --cert clients/client-root.crt --key clients/client-root.key "https://$name$2" "${@:3}"
}
