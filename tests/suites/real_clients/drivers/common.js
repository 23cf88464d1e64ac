// The settings and the loop that the Node.js drivers share.

const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

exports.endpoints = process.env.ENDPOINTS.split(",");
exports.ca = readFileSync(process.env.CA);
exports.certificate = readFileSync(process.env.CERTIFICATE);
exports.ttl = Number(process.env.TTL);
exports.key = (name) => `${process.env.PREFIX}/${name}`;
exports.logError = (error) => console.error(String(error));

exports.repeat = async (step) => {
  while (true) {
    await step().catch(exports.logError);
    await sleep(1000 * process.env.INTERVAL);
  }
};

// An activity that fails must not end the others.
process.on("uncaughtException", exports.logError);
