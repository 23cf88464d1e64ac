# The tests of operator_commands.rs. Arguments: the function to run, and the binary.
set -eu
ip link set lo up
chmod 755 .
mkdir bin
touch bin/callboard
mount --bind "$2" bin/callboard # other users may be unable to reach the original
mount -t tmpfs -o mode=755 none /etc
echo 127.0.0.1 localhost > /etc/hosts
unset XDG_CONFIG_HOME "${!ETCD@}" "${!CALLBOARD@}"
export PATH=$PWD/bin:$PATH HOME=$PWD

# Runs a command that must exit with the status $1, and keeps its output for `has` and `lacks`.
exits() {
    local status=0
    output=$("${@:2}" 2>&1) || status=$?
    printf '$ %s\n%s\n' "${*:2}" "$output" >&2
    [ $status = "$1" ] || fail "status $status"
}
fail() { echo "FAILED: $1" >&2; exit 1; }
has() { [[ $output =~ $1 ]] || fail "expected $1"; }
lacks() { [[ ! $output =~ $1 ]] || fail "unexpected $1"; }
eventually() {
    local end=$((SECONDS + 60))
    until output=$("$@" 2>&1); do
        [ $SECONDS -lt $end ] || fail "$*: $output"
        sleep 0.2
    done
    printf '$ %s\n%s\n' "$*" "$output" >&2
}
serve() { callboard serve --config-file "prod/$1/callboard.toml" "${@:2}" &> "$1.log" & }
on_host() { HOME=/nonexistent "$@"; }
as_user() { on_host setpriv --reuid=4242 --regid=4242 --clear-groups "$@"; }
crash() { kill -KILL "$1"; wait "$1" || true; }

# Starts three members, the last with these flags.
start_cluster() {
    callboard setup cluster n1=127.0.0.11 n2=127.0.0.12 n3=127.0.0.13 --dir prod
    serve n1
    serve n2
    serve n3 "$@"
    eventually callboard status
}

host_from_setup() {
    start_cluster
    install -d -m 755 /etc/callboard
    cp -a prod/n1 /etc/callboard/setup
    install -m 644 prod/n1/callboard.toml /etc/callboard
    for file in /etc/callboard/setup/*; do
        sed -i "s|\"${file##*/}\"|\"$file\"|" /etc/callboard/callboard.toml
    done
    eventually on_host callboard status; has 'authentication on.*The cluster is healthy'
    eventually on_host callboard doctor; has 'Unavailable: permissions of roles'
    exits 0 on_host callboard top --once; has 'n3 .*cannot watch all keys'
    eventually on_host callboard doctor --user "root:$(cat prod/admin/password)"; lacks Unavailable
    exits 1 on_host callboard get /a --command-timeout 200ms; has '127.0.0.1:2379.*pass --endpoints https://.*workstation'
    exits 1 on_host callboard status --endpoints 127.0.0.1:2379
    exits 1 as_user callboard status; has 'with sudo'
    exits 1 as_user callboard doctor; has 'with sudo'; lacks restart
    exits 1 as_user callboard top; has 'with sudo'

    crash $!
    exits 1 on_host callboard doctor; has n3; lacks server.key

    callboard serve --name other &> other.log &
    eventually as_user callboard status; has other
}

host_by_hand() {
    mkdir /etc/default
    flags='--listen-client-urls=http://0.0.0.0:3379 --advertise-client-urls=http://127.0.0.1:4379'
    printf 'ETCD_NAME=m1\nDAEMON_ARGS="%s"\n' "$flags" > /etc/default/callboard
    callboard serve --name m1 $flags &> m1.log &
    eventually callboard status; has m1
    crash $!
    exits 1 callboard doctor; has ':4379.*systemctl restart'
    echo ETCD_HEARTBEAT_INTERVAL=often >> /etc/default/callboard
    exits 1 callboard doctor; has often; lacks restart
}

mailbox_sizes() {
    start_cluster --mailbox-raft-node=12000
    eventually callboard doctor; has 'raft-node mailbox .*: 4096 on n1 and n2; 12000 on n3'
    exits 0 callboard top --once; has 'raft-node +4096 +n1,n2'; has 'raft-node +12000 +n3'
}

membership() {
    start_cluster
    callboard setup member n4=127.0.0.14
    exits 0 callboard member remove "$(callboard member list | grep unstarted | cut -d, -f1)"
    exits 0 callboard context show; lacks 127.0.0.14

    callboard member replace n3 --yes --peer-urls=https://127.0.0.15:2380 &> replace.log &
    replacing=$!
    eventually grep 'setup member n3=HOST' replace.log
    exits 0 callboard context show; lacks 127.0.0.13
    on_host callboard setup member n3=127.0.0.15 --dir prod # leaves the context alone
    mv n3.etcd removed.etcd
    serve n3
    eventually grep complete replace.log
    wait $replacing
    exits 0 callboard context show; has 127.0.0.15

    eventually sh -c 'callboard member remove n3 > stdout'
    has 'setup revoke n3.*setup member n3=HOST'
    exits 1 grep -v '^Member .* removed from cluster' stdout
    exits 0 callboard context show; lacks 127.0.0.15

    cp -r prod/admin own
    callboard context save own --endpoints 127.0.0.11:2379,127.0.0.12:2379 \
        --cacert own/ca.crt --cert own/client.crt --key own/client.key
    eventually callboard --context own member remove n2
    has 'context save own --endpoints 127.0.0.11:2379`'; lacks setup
    exits 0 callboard context show own; has 127.0.0.12
}

socket_of_root() {
    install -d -m 700 -o 4242 -g 4242 data
    install -d -m 1777 run
    url=unix://$PWD/run/client.sock
    flags=(--data-dir=data --listen-client-urls="$url" --advertise-client-urls="$url")
    callboard serve "${flags[@]}" &> root.log &
    eventually callboard --endpoints "$url" put /a 1
    crash $!
    as_user callboard serve "${flags[@]}" >&2 &
    eventually callboard --endpoints "$url" put /a 2

    # A socket that cannot be tested may have a listener.
    chown 0:0 run/client.sock
    exits 1 as_user callboard serve "${flags[@]}" --data-dir=run/data --listen-peer-urls=http://127.0.0.1:3380
    has 'delete it if no process is listening'
}

"$1"
