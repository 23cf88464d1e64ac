// Holds a lease with npm's etcd3, or prints the events of a watch.

const { readFileSync } = require("node:fs");
const { Etcd3 } = require("etcd3");

const { PORT, PREFIX } = process.env;
const ttl = Number(process.env.TTL);
const certificate = readFileSync("certificate.pem");
const client = new Etcd3({
  hosts: `https://localhost:${PORT}`,
  credentials: { rootCertificate: readFileSync("ca.crt"), certChain: certificate, privateKey: certificate },
});

if (ttl) {
  const lease = client.lease(ttl).on("lost", () => process.exit(1));
  lease.put("/app/held/npm-etcd3").value("").exec();
} else {
  const start = (kv) => kv?.value.toString().slice(0, 8) || "-";
  const report = (kind) => (kv, previous) =>
    console.log(kind, String(kv.key), kv.mod_revision, start(kv), start(previous));
  const watcher = client.watch().prefix(PREFIX).withPreviousKV().startRevision(1).watcher();
  watcher.on("put", report("PUT")).on("delete", report("DELETE"));
  watcher.on("error", console.error).on("disconnected", console.error);
}
