"""The settings and loops that the Python drivers share."""

import logging
import os
import sys
import threading
import time

PREFIX = os.environ["PREFIX"]
PORTS = [int(url.rsplit(":", 1)[1]) for url in os.environ["ENDPOINTS"].split(",")]
CA, CERTIFICATE, PASSWORD = (os.environ[name] for name in ["CA", "CERTIFICATE", "PASSWORD"])
TTL, INTERVAL = int(os.environ["TTL"]), int(os.environ["INTERVAL"])


class SlowLog(logging.StreamHandler):
    """Pauses after each error, because some libraries retry a denied request in a busy loop."""

    def handle(self, record):
        super().handle(record)
        time.sleep(0.3)


logging.basicConfig(level=logging.ERROR, format="%(asctime)s %(message)s", handlers=[SlowLog()])


def report(line):
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def retry(step):
    """Returns the result of the first call that does not fail."""
    while True:
        try:
            return step()
        except Exception as error:
            logging.error("%r", error)
        time.sleep(INTERVAL)


def repeat(step):
    while True:
        retry(step)
        time.sleep(INTERVAL)


def run(*activities):
    threads = [threading.Thread(target=activity) for activity in activities]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
