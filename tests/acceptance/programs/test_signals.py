"""Real programs and their clients see the same under `exec` and `register` as without them."""

import http.client
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from signal import SIGHUP, SIGQUIT, SIGTERM, SIGTTIN, SIGUSR1, SIGUSR2, Signals

from support import TIMEOUT_SECONDS, ProgramTest, eventually, free_port

HERE = Path(__file__).resolve().parent
NGINX_CONF = """daemon off; pid nginx.pid; error_log stderr notice; events {}
http { access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  server { listen 127.0.0.1:PORT; root .; location = / { return 200; } location /slow { limit_rate 10k; } } }"""


@dataclass
class Program:
    command: str
    # The text that the program logs for each signal that it survives.
    other_signals: dict[Signals, str]
    graceful_stop: Signals = SIGTERM


PROGRAMS = {
    "gunicorn": Program("gunicorn --bind 127.0.0.1:PORT web:app", {SIGTTIN: "signal: ttin", SIGUSR1: "signal: usr1"}),
    "celery": Program("celery -A tasks worker -c 1 -l info --without-mingle --without-gossip", {SIGUSR1: "LOCAL VARIABLES"}),
    "node": Program(f"node {HERE}/cluster.mjs", {SIGHUP: "got SIGHUP", SIGUSR2: "got SIGUSR2"}),
    "jvm": Program(f"java {HERE}/Server.java", {SIGQUIT: "Full thread dump"}),
    "nginx": Program("nginx -p . -e stderr -c nginx.conf", {SIGUSR1: "reopening logs", SIGHUP: "reconfiguring"}, SIGQUIT),
}

RESTART = "balsa exec app/ --restart --splay 0s --"
REGISTER = "balsa register services/1 here --drain 100ms --"
WRAPPERS = ["balsa exec app/ --", RESTART, REGISTER, f"{REGISTER} {RESTART}"]


class Run:
    """One run of a program in a directory of its own."""

    def __init__(self, test, name, wrapper):
        self.test = test
        self.name = name
        self.port = free_port()
        self.directory = Path(tempfile.mkdtemp(dir=test.work))
        self.directory.chmod(0o755)
        (self.directory / "nginx.conf").write_text(NGINX_CONF.replace("PORT", str(self.port)))
        (self.directory / "slow").write_bytes(bytes(40_000))

        test.environment["PORT"] = str(self.port)
        command = f"{wrapper} {PROGRAMS[name].command}".replace("PORT", str(self.port))
        self.process = test.start(command.split(), self.directory)
        self.wait_until_ready(starts=1)

    def log(self):
        return (self.directory / "log").read_text()

    def wait_until_ready(self, starts):
        if self.name == "celery":
            eventually("Celery", lambda: self.log().count(" ready.") == starts)
        else:
            eventually(self.name, lambda: self.request("/") == 200)

    def request(self, path):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)
        try:
            connection.request("GET", path, headers={"Connection": "close"})
            response = connection.getresponse()
            if path == "/slow":
                (self.directory / "begun").touch()
            response.read()
            return response.status
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def finishes_job_despite(self, interruption):
        """Interrupts the program during a slow job. `interruption` returns once the program has stopped."""
        with ThreadPoolExecutor() as pool:
            if self.name == "celery":
                self.test.run_command(sys.executable, "-c", "import tasks; tasks.slow.delay()")
            else:
                status = pool.submit(self.request, "/slow")

            eventually("the job", (self.directory / "begun").exists)
            interruption()
            return (self.directory / "finished").exists() if self.name == "celery" else status.result() == 200

    def stop(self, signal):
        self.process.send_signal(signal)
        self.process.wait(TIMEOUT_SECONDS)

    def restart(self):
        self.test.balsa("increment", "app/version")
        eventually("the restart", lambda: "restarting the command" in self.log())
        if self.name == "celery":
            self.wait_until_ready(starts=2)


class ThroughSignals(ProgramTest):
    def observe(self, name, wrapper, stop):
        """Sends all other signals and then `stop`. Returns whether the open job was finished, and the exit code."""
        run = Run(self, name, wrapper)
        for signal, text in PROGRAMS[name].other_signals.items():
            run.process.send_signal(signal)
            eventually(f"{name} to log {text}", lambda text=text: text in run.log())
        run.wait_until_ready(starts=1)

        return run.finishes_job_despite(lambda: run.stop(stop)), run.process.returncode

    def test_programs(self):
        self.environment |= {"PYTHONPATH": str(HERE), "PYTHONDONTWRITEBYTECODE": "1", "C_FORCE_ROOT": "1"}
        self.start_redis()
        self.balsa("put", "app/version", "1")

        for name, program in PROGRAMS.items():
            is_finished, exit_code = self.observe(name, "", program.graceful_stop)
            self.assertTrue(is_finished, f"{name} loses its job even without Balsa")

            for wrapper in WRAPPERS:
                with self.subTest(program=name, wrapper=wrapper):
                    self.assertEqual(self.observe(name, wrapper, program.graceful_stop), (True, exit_code))

            # A restart is a SIGTERM, which is not graceful for every program.
            with self.subTest(program=name, wrapper="a restart"):
                expected = program.graceful_stop == SIGTERM or self.observe(name, "", SIGTERM)[0]
                run = Run(self, name, RESTART)
                is_finished = run.finishes_job_despite(run.restart)
                run.wait_until_ready(starts=2)
                run.stop(SIGTERM)
                self.assertEqual(is_finished, expected)
