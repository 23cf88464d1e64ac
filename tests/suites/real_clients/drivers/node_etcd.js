// Drives node-etcd, which has no locks.

const { promisify } = require("node:util");
const Etcd = require("node-etcd");
const { ca, certificate, endpoints, key, logError, repeat, ttl } = require("./common");

const client = new Etcd(endpoints, { ca, cert: certificate, key: certificate });
const set = promisify(client.set.bind(client));

const watcher = client.watcher(key("members"), null, { recursive: true });
watcher.on("change", (event) => console.log(event.node.value));
watcher.on("error", logError).on("reconnect", logError).on("resync", logError);

repeat(() => set(key("history"), Date.now(), {}));

set(key("held/leader"), "held", { ttl }).then(() =>
  repeat(() => set(key("held/leader"), "held", { ttl, prevExist: true })),
);
