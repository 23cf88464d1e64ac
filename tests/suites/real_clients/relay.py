"""Relays peer connections, and can delay the bytes that one member receives, or isolate it."""

import socket
import time
from contextlib import contextmanager, suppress
from threading import Event, Thread

import psutil


def local_addresses(member):
    return {it.laddr for it in psutil.Process(member.process.pid).net_connections("tcp4")}


class Relay:
    def __init__(self, cleanup, members):
        self.delayed = set()  # the addresses of receivers
        self.isolated, self.healed = None, Event()
        for member in members:
            listener = socket.create_server(("127.0.0.1", member.advertised_peer_port))
            cleanup.enter_context(listener)
            cleanup.callback(listener.shutdown, socket.SHUT_RDWR)
            Thread(target=self.accept, args=(listener, member), daemon=True).start()

    @contextmanager
    def delaying(self, member):
        # A member of etcd receives entries over the connections that it has opened itself.
        self.delayed = local_addresses(member)
        yield
        self.delayed = set()

    @contextmanager
    def isolating(self, member):
        """Holds back all bytes between the member and its peers. Clients can still reach it."""
        self.healed.clear()
        self.isolated = member
        try:
            yield
        finally:
            self.isolated = None
            self.healed.set()

    def accept(self, listener, member):
        with suppress(OSError):
            while True:
                Thread(target=self.serve, args=(listener.accept()[0], member), daemon=True).start()

    def serve(self, incoming, member):
        with incoming, suppress(OSError):
            with socket.create_connection(("127.0.0.1", member.peer_port)) as outgoing:
                responses = Thread(target=self.copy, args=(outgoing, incoming), daemon=True)
                responses.start()
                self.copy(incoming, outgoing)
                responses.join()

    def copy(self, source, destination):
        with suppress(OSError):
            destination.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
            ends, checked = {source.getpeername(), destination.getpeername()}, None
            while source.recv(1, socket.MSG_PEEK):
                # Listing the sockets is slow, so it happens once for each partition.
                if self.isolated is not checked:
                    checked = self.isolated
                    if checked and ends & local_addresses(checked):
                        self.healed.wait()
                if destination.getpeername() in self.delayed:
                    time.sleep(1)
                destination.sendall(source.recv(1 << 16))
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
