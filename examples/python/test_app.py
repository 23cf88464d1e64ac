"""Starts a throwaway member for each test. Needs `callboard` in PATH."""

import socket
import subprocess
import tempfile
import time
import unittest

import kv


class AppTest(unittest.TestCase):
    def setUp(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as a, socket.create_server(("127.0.0.1", 0)) as b:
            url, peer = (f"http://127.0.0.1:{it.getsockname()[1]}" for it in (a, b))
        directory = self.enterContext(tempfile.TemporaryDirectory())
        command = ["callboard", "serve", "--data-dir", directory, "--log-level", "error"]
        command += ["--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer]
        member = self.enterContext(subprocess.Popen(command))
        self.addCleanup(member.kill)
        kv.urls = [url]
        while kv.send("GET", "/ready")[0] != 404:
            self.assertIsNone(member.poll())
            time.sleep(0.05)

    def test_port_is_stored_as_text(self) -> None:
        kv.send("PATCH", "/app/", '{"port": 80}', prefix=1)
        self.assertEqual(kv.send("GET", "/app/port")[2], b"80")
