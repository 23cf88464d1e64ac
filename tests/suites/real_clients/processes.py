"""Child processes that end with their scenario, and waiting for conditions."""

import os
import subprocess
import time
from contextlib import suppress

import psutil

# The timeout in seconds for anything that must happen. The machine may be busy.
WAIT = 90


def poll(check, timeout, interval=1):
    """Returns the first true result of `check`, or the last result after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not (result := check()) and time.monotonic() < deadline:
        time.sleep(interval)
    return result


def wait_until(description, check):
    if result := poll(check, WAIT, interval=0.3):
        return result
    raise TimeoutError(f"timed out waiting until {description}")


def spawn(cleanup, directory, name, command, **variables):
    """Starts a process that `cleanup` kills. Its output is appended to NAME.out and NAME.log."""
    # Other variables could configure a proxy or a member.
    inherited = ["PATH", "PYTHONPATH", "NODE_PATH", "ETCDCTL"]
    variables |= {name: os.environ[name] for name in inherited} | {"PYTHONDONTWRITEBYTECODE": "1"}
    with open(directory / f"{name}.out", "a") as out, open(directory / f"{name}.log", "a") as log:
        process = subprocess.Popen(
            command, cwd=directory, env=variables, stdin=subprocess.DEVNULL, stdout=out, stderr=log
        )

    @cleanup.callback
    def kill():
        if process.poll() is None:
            kill_tree(psutil.Process(process.pid))
            process.wait()

    return process


def kill_tree(process):
    with suppress(psutil.NoSuchProcess):
        process.suspend()  # so that it starts no more children
        for child in process.children():
            kill_tree(child)
        process.kill()
