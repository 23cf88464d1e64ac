#!/bin/sh
# Reloads nginx, and succeeds only once nginx serves the new configuration. `nginx -s reload` alone
# succeeds even if nginx keeps the old one, as it does when it cannot bind a port.
#
# The `http` block of nginx.conf must have this line: include /etc/nginx/conf.d/*.conf;
set -eu
probe=/etc/nginx/conf.d/reload-probe.conf
# Concurrent runs take turns, because they share that file.
exec 9< "${probe%/*}"
flock 9

# A port may be taken, or denied by SELinux. nginx removes the socket at its next reload.
token=$$-$(date +%s)
socket=/run/nginx-reload-$token.sock
trap 'rm -f "$probe"' EXIT
trap 'exit 1' HUP INT TERM
echo "server { listen unix:$socket; access_log off; return 200 $token; }" > "$probe"
nginx -s reload
for _ in $(seq 50); do
    [ "$(curl --silent --noproxy '*' --max-time 1 --unix-socket "$socket" http://localhost/)" != "$token" ] || exit 0
    sleep 0.1
done
echo "nginx has not loaded the new configuration; see its error log" >&2
exit 1
