# Keeps a key alive with heartbeats on /kv, and ends at the first one that fails.

while curl --silent --show-error --fail --cacert ca.crt --cert certificate.pem -X PUT -d up \
    "https://127.0.0.1:$PORT/kv/app/held/curl?ttl=$TTL"; do
    sleep $((TTL / 5))
done
