# Drives etcdctl with the v2 API, which has no locks.

ctl() {
    ETCDCTL_API=2 "$ETCDCTL" --endpoints "$ENDPOINTS" --timeout 30s --total-timeout 30s \
        --ca-file "$CA" --cert-file "$CERTIFICATE" --key-file "$CERTIFICATE" \
        --username "app:$PASSWORD" "$@"
}

ctl watch --forever --recursive "$PREFIX/members" &
until ctl set --ttl "$TTL" "$PREFIX/held/leader" held; do sleep 1; done
while :; do
    ctl set "$PREFIX/history" "$SECONDS"
    ctl update --ttl "$TTL" "$PREFIX/held/leader" held
    sleep "$INTERVAL"
done > /dev/null
