"""The state that all parts of the year share: the calendar, the timeline, the processes and the first failure."""

import contextlib
import json
import math
import os
import signal
import subprocess
import sysconfig
import threading
import time
import traceback

DAYS = 365
FAKETIME = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}/faketime/libfaketimeMT.so.1"
# Status may take this long to notice that a fault has passed.
DETECTION_SECONDS = 30
# How long a client may be without an answer, or its registration or its file may be out of date.
PATIENCE_SECONDS = 30
ENDPOINTS = ",".join(f"https://127.0.0.1:{3000 + slot}" for slot in range(3))


class Failure(Exception):
    pass


class World:
    def __init__(self, root, binaries, seconds):
        self.root, self.binaries, self.seconds = root, binaries, seconds
        self.began = time.monotonic()
        self.failure = None
        self.is_over = False
        self.counts = []
        self.causes = []
        self.processes = []
        self.mounts = []

        os.chdir(root)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        self.set_day(0)
        (root / "bin").mkdir()
        self.write("bin/balsa", f'#!/bin/sh\nexec {binaries}/balsa --timeout {PATIENCE_SECONDS}s "$@"\n')
        (root / "bin/balsa").chmod(0o755)
        self.environment = {
            "PATH": f"{root}/bin:{binaries}:{os.environ['PATH']}",
            "HOME": str(root),
            "LD_PRELOAD": FAKETIME,
            "FAKETIME_TIMESTAMP_FILE": str(root / "clock"),
            "FAKETIME_CACHE_DURATION": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
            "FAKETIME_DISABLE_SHM": "1",
            "NO_FAKE_STAT": "1",
            "BALSA_ENDPOINTS": ENDPOINTS,
            "BALSA_CA": str(root / "ca.crt"),
            "BALSA_TOKEN_FILE": str(root / "operator.token"),
        }

    def elapsed(self):
        return time.monotonic() - self.began

    def set_day(self, day):
        self.day = day
        self.write("clock", f"+{day}d\n")

    def write(self, name, text):
        """Replaces a file atomically."""
        new = self.root / f"{name}.new"
        new.touch(0o600)
        new.write_text(text)
        new.replace(self.root / name)

    def note(self, text):
        print(f"{self.elapsed():6.0f} s  day {self.day:3}  {text}\n", end="", flush=True)

    def count(self, kind):
        self.counts.append(kind)

    @contextlib.contextmanager
    def causing(self, *codes):
        """Marks the time in which findings with these codes have a cause."""
        cause = {"codes": codes, "until": math.inf}
        self.causes.append(cause)
        yield
        cause["until"] = time.monotonic() + DETECTION_SECONDS

    def has_cause(self, code):
        return any(code in cause["codes"] and time.monotonic() < cause["until"] for cause in self.causes)

    def attempt(self, command, **environment):
        """Runs a shell command at the year's date."""
        self.check()
        shell = ["bash", "-eo", "pipefail", "-c", command]
        try:
            return subprocess.run(shell, env=self.environment | environment, capture_output=True, text=True, timeout=180, check=False)
        except subprocess.TimeoutExpired:
            raise Failure(f"`{command}` hangs") from None

    def run(self, command, **environment):
        result = self.attempt(command, **environment)
        if result.returncode != 0:
            raise Failure(f"`{command}` failed: {result.stderr.strip()[-600:]} {result.stdout.strip()[-600:]}")
        return result.stdout.strip()

    def ask(self, arguments, **environment):
        return json.loads(self.run(f"balsa -o json {arguments}", **environment))

    def start(self, command, log, **environment):
        with open(self.root / log, "a") as output:
            shell = ["bash", "-c", f"exec {command}"]
            streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
            process = subprocess.Popen(shell, env=self.environment | environment, start_new_session=True, **streams)
        self.processes.append(process)
        return process

    def thread(self, work, *arguments):
        """Runs `work` beside the events. Its failure ends the year."""

        def guarded():
            try:
                work(*arguments)
            except Failure as failure:
                self.failure = self.failure or str(failure)
            except Exception:
                self.failure = self.failure or traceback.format_exc()

        thread = threading.Thread(target=guarded, daemon=True)
        thread.start()
        return thread

    def check(self):
        if self.failure or self.is_over:
            raise Failure(self.failure or "the year is over")

    def pause(self, seconds):
        until = time.monotonic() + seconds
        self.wait("a pause", lambda: time.monotonic() >= until, math.inf)

    def wait(self, what, condition, seconds=90):
        """Waits for a condition. `what` may be a function, which is called if the time is over."""
        deadline = time.monotonic() + seconds
        while not (result := condition()):
            self.check()
            if time.monotonic() > deadline:
                raise Failure(f"timed out waiting for {what() if callable(what) else what}")
            time.sleep(0.1)
        return result

    def end(self):
        self.is_over = True
        for process in self.processes:
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()
        for mount in self.mounts:
            subprocess.run(["umount", "--lazy", mount], check=False)
