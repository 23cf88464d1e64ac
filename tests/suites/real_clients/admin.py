"""The operator's requests. etcd has separate keys and users for v2, so changes go to both APIs."""

import json
import time
from base64 import b64encode
from contextlib import closing
from urllib.parse import urlencode

from cluster import request
from processes import WAIT, wait_until

PASSWORD = "secret"


def encode(text):
    return b64encode(text.encode()).decode()


def key_range(prefix):
    return {"key": encode(prefix), "range_end": encode(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def v2_permissions(prefix):
    return {"kv": {"read": [f"{prefix}*"], "write": [f"{prefix}*"]}}


class Admin:
    def __init__(self, cluster):
        self.cluster = cluster
        self.token_header = {}
        self.connections = {}

    def connection(self, certificate, member=None):
        """Returns a connection to `member`, or else to the last member that is available."""
        member = member or self.cluster.available_members()[-1]
        key = (member.process.pid, certificate)
        if key not in self.connections:
            connection = closing(self.cluster.connect(member, certificate))
            self.connections[key] = self.cluster.cleanup.enter_context(connection)
        return self.connections[key]

    def retry(self, path, send):
        """Repeats a request until it succeeds, and returns the body of the response."""
        deadline = time.monotonic() + WAIT
        may_be_applied = False
        while True:
            status, body = send()
            is_repeated = any(it in str(body) for it in ["already", "not found", "not granted"])
            if status < 300 or body.get("errorCode") == 100 or (may_be_applied and is_repeated):
                return body
            if time.monotonic() > deadline:
                raise TimeoutError(f"{path}: {status} {body}")
            may_be_applied |= status >= 500
            time.sleep(0.5)

    def send_v3(self, path, body, member=None):
        def post(path, body, headers):
            connection = self.connection("password", member)
            return request(connection, "POST", f"/v3/{path}", json.dumps(body), headers)

        status, response = post(path, body, self.token_header)
        if not 400 <= status < 500 and "auth" not in response.get("message", ""):
            return status, response
        _, login = post("auth/authenticate", {"name": "root", "password": PASSWORD}, {})
        self.token_header = {"Authorization": login["token"]} if "token" in login else {}
        return post(path, body, self.token_header)

    def v3(self, path, member=None, **body):
        return self.retry(path, lambda: self.send_v3(path, body, member))

    def v2(self, method, path, body=None, content_type="application/x-www-form-urlencoded"):
        arguments = (method, f"/v2/{path}", body, {"Content-Type": content_type})
        return self.retry(path, lambda: request(self.connection("root"), *arguments))

    def etcd_v2_auth(self, method, path, **body):
        if self.cluster.server.is_etcd:
            self.v2(method, f"auth/{path}", json.dumps(body), "application/json")

    def put(self, api, key, value):
        if api == "v2":
            self.v2("PUT", f"keys{key}", urlencode({"value": value}))
        else:
            self.v3("kv/put", key=encode(key), value=encode(value))

    def put_all(self, api, values):
        """Writes the keys in one revision, except for etcd's v2 store, which cannot."""
        if len(values) == 1 or (api == "v2" and self.cluster.server.is_etcd):
            for key, value in values.items():
                self.put(api, key, value)
        else:
            puts = [{"key": encode(key), "value": encode(value)} for key, value in values.items()]
            self.v3("kv/txn", success=[{"request_put": put} for put in puts])

    def delete(self, api, key):
        if api == "v2":
            self.v2("DELETE", f"keys{key}")
        else:
            self.v3("kv/deleterange", key=encode(key))

    def revisions(self, api, key):
        """Returns the revision of the last change to the key, or to each key under it."""
        if api != "v2":
            response = self.v3("kv/range", **key_range(key))
            return [kv["mod_revision"] for kv in response.get("kvs", [])]
        node = self.v2("GET", f"keys{key}?quorum=true").get("node", {})
        return [it["modifiedIndex"] for it in node.get("nodes", [node]) if "value" in it]

    def compact(self):
        revision = self.v3("kv/range", key=encode("/"))["header"]["revision"]
        self.v3("kv/compaction", revision=revision, physical=True)

    def make_leader(self, member):
        def is_leader():
            statuses = [self.v3("maintenance/status", it) for it in self.cluster.members]
            ids = [status["header"]["member_id"] for status in statuses]
            target, leader = ids[self.cluster.members.index(member)], statuses[0].get("leader")
            if leader != target and leader in ids:
                source = self.cluster.members[ids.index(leader)]
                self.send_v3("maintenance/transfer-leadership", {"targetID": target}, source)
            return leader == target

        wait_until(f"{member.name} is the leader", is_leader)

    def add_user(self, user):
        self.v3("auth/user/add", name=user, password=PASSWORD)
        self.etcd_v2_auth("PUT", f"users/{user}", user=user, password=PASSWORD)

    def delete_user(self, user):
        self.v3("auth/user/delete", name=user)
        self.etcd_v2_auth("DELETE", f"users/{user}")

    def set_password(self, user, password):
        self.v3("auth/user/changepw", name=user, password=password)
        self.etcd_v2_auth("PUT", f"users/{user}", user=user, password=password)

    def add_role(self, role, prefix):
        self.v3("auth/role/add", name=role)
        self.etcd_v2_auth("PUT", f"roles/{role}", role=role)
        self.grant_permission(role, prefix)

    def delete_role(self, role):
        self.v3("auth/role/delete", role=role)
        self.etcd_v2_auth("DELETE", f"roles/{role}")

    def grant_role(self, user, role):
        self.v3("auth/user/grant", user=user, role=role)
        self.etcd_v2_auth("PUT", f"users/{user}", user=user, grant=[role])

    def revoke_role(self, user, role):
        self.v3("auth/user/revoke", name=user, role=role)
        self.etcd_v2_auth("PUT", f"users/{user}", user=user, revoke=[role])

    def grant_permission(self, role, prefix):
        self.v3("auth/role/grant", name=role, perm={"permType": "READWRITE", **key_range(prefix)})
        self.etcd_v2_auth("PUT", f"roles/{role}", role=role, grant=v2_permissions(prefix))

    def revoke_permission(self, role, prefix):
        self.v3("auth/role/revoke", role=role, **key_range(prefix))
        self.etcd_v2_auth("PUT", f"roles/{role}", role=role, revoke=v2_permissions(prefix))

    def enable_auth(self):
        self.v3("auth/enable")
        self.etcd_v2_auth("PUT", "enable")

    def disable_auth(self):
        self.v3("auth/disable")
        self.etcd_v2_auth("DELETE", "enable")

    def add_initial_users(self):
        self.add_user("root")
        self.v3("auth/role/add", name="root")
        self.v3("auth/user/grant", user="root", role="root")
        # Otherwise, etcd creates this role with access to all keys.
        self.etcd_v2_auth("PUT", "roles/guest", role="guest")
        self.add_user("app")
        self.add_role("app", "/app/")
        self.grant_role("app", "app")
