#!/bin/sh
# Reloads nginx, and succeeds only once nginx serves the new configuration. `nginx -s reload` alone
# succeeds even if nginx keeps the old one, as it does when it cannot bind a port.
#
# The `http` block of nginx.conf must have this line: include /etc/nginx/conf.d/*.conf;
set -eu
probe=127.0.0.1:8099

token=$$-$(date +%s)
echo "server { listen $probe; access_log off; return 200 $token; }" > /etc/nginx/conf.d/reload-probe.conf
nginx -s reload
for _ in $(seq 50); do
    [ "$(curl --silent --noproxy '*' --max-time 1 "http://$probe/")" != "$token" ] || exit 0
    sleep 0.1
done
echo "nginx has not loaded the new configuration; see its error log" >&2
exit 1
