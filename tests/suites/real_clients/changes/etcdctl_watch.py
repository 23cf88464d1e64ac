"""Prints the events of `etcdctl watch`, and a complaint if its Go client gets a partial revision."""

import json
import os
import subprocess
from base64 import b64decode

from report import CA, CERTIFICATE, PORT, PREFIX, report

command = [os.environ["ETCDCTL"], f"--endpoints=https://127.0.0.1:{PORT}", "--dial-timeout=30s"]
command += [f"--cacert={CA}", f"--cert={CERTIFICATE}", f"--key={CERTIFICATE}"]
command += ["watch", "--prefix", PREFIX, "--prev-kv", "--rev=1", "--write-out=json"]
completed = 0
for line in subprocess.Popen(command, stdout=subprocess.PIPE).stdout:
    response = json.loads(line)
    revisions = [event["kv"]["mod_revision"] for event in response["Events"]]
    if revisions[0] <= completed or response["Header"]["revision"] < revisions[-1]:
        print("SPLIT", "-", revisions[0], "-", "-")
    completed = revisions[-1]
    for event in response["Events"]:
        kv, previous = event["kv"], event.get("prev_kv", {})
        key, *values = (b64decode(it) for it in [kv["key"], kv.get("value", ""), previous.get("value", "")])
        report("DELETE" if event.get("type") else "PUT", key, kv["mod_revision"], *values)
