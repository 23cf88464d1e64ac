// Drives npm's etcd3.

const { noop } = require("cockatiel");
const { Etcd3, EtcdLockFailedError } = require("etcd3");
const { ca, certificate, endpoints, key, logError, repeat, ttl } = require("./common");

const password = process.env.PASSWORD;
const client = new Etcd3({
  // Node.js rejects an IP address as the TLS server name, which grpc-js would send.
  hosts: endpoints.map((endpoint) => endpoint.replace("127.0.0.1", "localhost")),
  credentials: { rootCertificate: ca, certChain: certificate, privateKey: certificate },
  auth: password ? { username: "app", password } : undefined,
  // With the default circuit breaker and no deadline, calls can hang after a restart, also on etcd.
  faultHandling: { host: () => noop },
  defaultCallOptions: ({ isStream }) => (isStream ? {} : { deadline: Date.now() + 15_000 }),
});

const watcher = client.watch().prefix(key("members/")).watcher();
watcher.on("put", (kv) => console.log(String(kv.value)));
watcher.on("error", logError).on("disconnected", logError);

repeat(() => client.put(key("history")).value(Date.now()).exec());

client.lock(key("held/leader")).ttl(ttl).acquire();

repeat(async () => {
  try {
    await client.lock(key("leader")).ttl(ttl).acquire();
    console.log("acquired");
  } catch (error) {
    if (!(error instanceof EtcdLockFailedError)) throw error;
  }
});
