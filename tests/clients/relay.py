"""Relays peer connections, and can delay the bytes that one member receives."""

import socket
import time
from contextlib import contextmanager, suppress
from threading import Thread

import psutil


class Relay:
    def __init__(self, cleanup, members):
        self.delayed = set()  # the addresses of receivers
        for member in members:
            listener = socket.create_server(("127.0.0.1", member.advertised_peer_port))
            cleanup.enter_context(listener)
            cleanup.callback(listener.shutdown, socket.SHUT_RDWR)
            Thread(target=self.accept, args=(listener, member), daemon=True).start()

    @contextmanager
    def delaying(self, member):
        # A member of etcd receives entries over the connections that it has opened itself.
        sockets = psutil.Process(member.process.pid).net_connections("tcp4")
        self.delayed = {it.laddr for it in sockets}
        yield
        self.delayed = set()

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
            while source.recv(1, socket.MSG_PEEK):
                if destination.getpeername() in self.delayed:
                    time.sleep(1)
                destination.sendall(source.recv(1 << 16))
        with suppress(OSError):
            destination.shutdown(socket.SHUT_RDWR)
