"""The table of events. A sleep in this file is the duration of a fault, not a wait for a result.

Clients that do not choose a member at random use the first one, which is the leader.
"""

from dataclasses import dataclass
from signal import SIGCONT, SIGSTOP
from time import sleep
from typing import Callable

import certificates
from admin import PASSWORD, Admin
from clients import CLIENTS, ROUTED_EXAMPLES
from processes import wait_until

TOKEN_TTL = 20
EVENTS = []


@dataclass(frozen=True)
class Event:
    name: str
    apply: Callable
    flags: tuple = ()
    revokes: tuple = ()  # the kinds of login that lose access for good
    has_relay: bool = False
    has_replica: bool = False  # whether the clients are given only a replica
    expects_like: str = None  # the event whose recordings apply, if no reference can run this one
    has_routes: bool = False  # whether the clients are the examples on each route
    starts_with_auth: bool = True
    starts_with_previous_release: bool = False

    @property
    def is_recorded(self):
        """Whether any of CLIENTS runs and keeps its access, so that the references matter."""
        has_access = any(client.login not in self.revokes for client in CLIENTS)
        return has_access and not self.has_routes and not self.expects_like

    def clients(self, is_etcd):
        """Returns the clients that can start before this event."""
        return [
            client
            for client in (ROUTED_EXAMPLES if self.has_routes else CLIENTS)
            if not (is_etcd and client.api == "/kv")
            and (self.starts_with_auth or not client.needs_auth_enabled)
        ]


def event(**options):
    def register(apply):
        EVENTS.append(Event(apply.__name__.replace("_", "-"), apply, **options))
        return apply

    return register


@event()
def rolling_restart(scenario):
    for member in scenario.cluster.members:
        scenario.cluster.stop(member)
        scenario.publish()
        scenario.cluster.start(member)
        sleep(5)


@event(starts_with_previous_release=True)
def upgrade(scenario):
    scenario.cluster.server = scenario.server
    rolling_restart(scenario)


@event()
def leader_killed(scenario):
    leader = scenario.cluster.members[0]
    scenario.admin.make_leader(leader)
    leader.process.kill()
    leader.process.wait()
    scenario.publish()
    scenario.cluster.start(leader)


@event(has_replica=True, expects_like="leader-killed")
def replica(scenario):
    leader_killed(scenario)


@event()
def pause(scenario):
    for member in scenario.cluster.members:
        member.process.send_signal(SIGSTOP)
    sleep(6)
    for member in scenario.cluster.members:
        member.process.send_signal(SIGCONT)


@event(has_relay=True)
def lagging_follower(scenario):
    scenario.admin.make_leader(scenario.cluster.members[2])
    with scenario.cluster.relay.delaying(scenario.cluster.members[0]):
        for _ in range(3):
            scenario.publish()
            sleep(4)


@event(has_relay=True, has_routes=True)
def partition(scenario):
    """Cuts off each member in turn, because a proxy may have chosen any of them."""
    for member in scenario.cluster.members:
        with scenario.cluster.relay.isolating(member):
            # The second key needs a poll that begins during the partition.
            for _ in range(2):
                scenario.publish()
                scenario.wait_for_watches()
            assert not scenario.cluster.is_healthy(member), f"{member.name} is not cut off"
        scenario.cluster.wait_until_healthy()
    scenario.publish()
    scenario.wait_for_watches()


@event()
def transaction(scenario):
    scenario.publish(keys=3)


@event(flags=(f"--auth-token-ttl={TOKEN_TTL}",))
def token_expiry(_):
    sleep(TOKEN_TTL * 1.25)


@event(flags=(f"--auth-token=jwt,priv-key=ca.key,sign-method=HS256,ttl={TOKEN_TTL}s",))
def jwt_expiry(_):
    sleep(TOKEN_TTL)


@event()
def routine_changes(scenario):
    """These changes share a cluster, because none of them interrupts any client."""
    for change in [Admin.compact, renew_certificates, change_other_user, grant_then_revoke]:
        change(scenario.admin)
        scenario.publish()


def renew_certificates(admin):
    cluster = admin.cluster
    old = cluster.served_certificate(cluster.members[0])
    certificates.issue_all(cluster.directory)
    for member in cluster.members:
        wait_until("the certificate is new", lambda: cluster.served_certificate(member) != old)


def change_other_user(admin):
    admin.add_user("other")
    admin.add_role("other", "/app/")
    admin.grant_role("other", "other")
    admin.set_password("other", "changed")
    admin.revoke_permission("other", "/app/")
    admin.revoke_role("other", "other")
    admin.delete_role("other")
    admin.delete_user("other")


def grant_then_revoke(admin):
    """Replaces the permission and then the role, without a gap in access."""
    admin.grant_permission("app", "/app")
    admin.revoke_permission("app", "/app/")
    admin.add_role("successor", "/app/")
    admin.grant_role("app", "successor")
    admin.revoke_role("app", "app")
    admin.delete_role("app")


@event()
def revoke_then_grant(scenario):
    scenario.admin.revoke_permission("app", "/app/")
    sleep(1)
    scenario.admin.grant_permission("app", "/app")


@event()
def same_password(scenario):
    scenario.admin.set_password("app", PASSWORD)


@event(revokes=("password",))
def new_password(scenario):
    scenario.admin.set_password("app", "changed")


@event()
def auth_disabled(scenario):
    scenario.admin.disable_auth()


@event(starts_with_auth=False)
def auth_enabled(scenario):
    scenario.admin.enable_auth()


@event()
def auth_off_and_on(scenario):
    scenario.admin.disable_auth()
    scenario.admin.enable_auth()


@event(revokes=("password", "certificate"))
def permission_revoked(scenario):
    scenario.admin.revoke_permission("app", "/app/")


@event(revokes=("password", "certificate"))
def role_revoked(scenario):
    scenario.admin.revoke_role("app", "app")


@event(revokes=("password", "certificate"))
def role_deleted(scenario):
    scenario.admin.delete_role("app")


@event(revokes=("password", "certificate"))
def user_deleted(scenario):
    scenario.admin.delete_user("app")
