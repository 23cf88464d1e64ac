# Drives etcdctl with the v3 API.

ctl() {
    ETCDCTL_API=3 "$ETCDCTL" --endpoints "$ENDPOINTS" --dial-timeout 30s --cacert "$CA" \
        --cert "$CERTIFICATE" --key "$CERTIFICATE" ${PASSWORD:+--user "app:$PASSWORD"} "$@"
}

ctl watch --prefix "$PREFIX/members/" &
ctl lock --ttl "$TTL" "$PREFIX/held/leader" &
ctl lock --ttl "$TTL" "$PREFIX/leader" echo acquired &
while :; do
    ctl put "$PREFIX/history" "$SECONDS" > /dev/null
    sleep "$INTERVAL"
done
