"""The operator, who reads status, and acts only by the advice of its findings."""

import json
import re
import time

from world import DAYS, DETECTION_SECONDS, Failure

NOTICE_DAYS = 14
# The time that followed advice has to end its finding.
HELP_SECONDS = 90
# These findings pass by themselves.
WITHOUT_ACTION = {"BalsaMemberLags", "BalsaNoLeader", "BalsaWriterThrottled"}


def subject_of(finding):
    """Returns a finding without its numbers, which change while it lasts."""
    names = re.findall(r"^Token \w+|`[^`]+`", finding["sentence"])[:1]
    is_shared = finding["code"] in ("BalsaCertificateEnds", "BalsaDiskFilling")
    return (finding["code"], *names, *([] if is_shared else finding["slots"]))


def is_artifact(finding):
    """Returns whether a finding is due to the test: its days pass between two backups, and its disks share one machine."""
    # An upload that seems to be days old is deleted as abandoned.
    is_about_age = finding["code"] == "BalsaBackupOld" and re.search("are overdue|No such file", finding["sentence"])
    return is_about_age or finding["code"] == "BalsaFsyncSlow"


def is_about_history(finding):
    """Returns whether a finding only says that the history has grown to its limit."""
    return finding["sentence"].startswith("The history takes most")


class Operator:
    def __init__(self, world, machines, certificates, applications):
        self.world, self.machines, self.certificates, self.applications = world, machines, certificates, applications
        self.status = None
        self.findings = {}
        self.rounds = 0
        self.tasks = {}
        # When status last said that a scheduled backup holds up space, by the member's slot.
        self.backup_holds = {}
        # While members run a release that announces nothing, no day passes.
        self.is_calendar_held = False
        self.may_enlarge = True
        self.actions = {
            "BalsaCredentialEnds": self.renew_credential,
            "BalsaCertificateEnds": self.renew_certificate,
            "BalsaMemberDown": self.bring_back,
            "BalsaQuorumAtRisk": self.bring_back,
            "BalsaDiskFilling": self.free_space,
            "BalsaQuotaFilling": self.raise_quota,
        }

    def watch(self):
        """Reads status forever. At most two days pass between two readings."""
        world = self.world
        while True:
            began = time.monotonic()
            self.machines.check_processes()
            self.read_status()
            for subject, finding in self.findings.items():
                if subject not in self.tasks or not self.tasks[subject].is_alive():
                    self.tasks[subject] = world.thread(self.handle, subject, finding)
            self.rounds += 1

            is_renewing = any("certificate" in it["sentence"] or it["code"] == "BalsaCertificateEnds" for it in self.findings.values())
            if not is_renewing and not self.is_calendar_held:
                world.set_day(min(world.day + 2, DAYS, max(world.day, int(DAYS * world.elapsed() / world.seconds))))
            world.pause(began + 0.7 - time.monotonic())

    def read_status(self):
        def read():
            printed = self.world.attempt("balsa -o json status").stdout
            return printed and json.loads(printed)

        self.status = self.world.wait("status", read)
        self.findings = {subject_of(it): it for it in self.status["findings"] if not is_artifact(it) and not is_about_history(it)}
        for finding in self.status["findings"]:
            if "in use by a scheduled backup" in finding["sentence"]:
                self.backup_holds[finding["slots"][0]] = time.monotonic()

    def follows_from_a_backup(self, finding):
        """Writes need space only on a quorum, so a burst can fill the disk of the member whose backup holds up space, until it cancels that."""
        slots = {slot for slot, seen in list(self.backup_holds.items()) if time.monotonic() < seen + DETECTION_SECONDS}
        is_full = "has a full disk" in finding["sentence"] and len(finding["slots"]) == 1
        return slots and (is_full or "the backup was cancelled" in finding["sentence"]) and slots.issuperset(finding["slots"])

    def wait_for_round(self):
        """Waits for a reading that began after this call."""
        rounds = self.rounds
        self.world.wait("a reading of status", lambda: self.rounds > rounds + 1)

    def wait_until_healthy(self, size=3):
        def is_healthy():
            voters = [it for it in self.status["members"] if it["membership"] == "voter" and it["health"] == "healthy"]
            problems = [it for it in self.findings.values() if not it["code"].endswith("Ends")]
            return len(voters) == len(self.status["members"]) == size and not problems

        self.wait_for_round()
        self.world.wait(lambda: f"a healthy cluster: {self.status}", is_healthy, 180)

    def handle(self, subject, finding):
        self.world.note(f"status: {finding['sentence']}")
        if not self.follows_from_a_backup(finding):
            self.follow_advice(finding)
        self.wait_for_round()
        self.world.wait(lambda: f"the advice to help: {self.findings.get(subject)}", lambda: subject not in self.findings, HELP_SECONDS)

    def follow_advice(self, finding):
        code = finding["code"]
        if not code.endswith("Ends") and not self.world.has_cause(code):
            raise Failure(f"a finding has no cause: {finding}")
        if code not in self.actions and code not in WITHOUT_ACTION:
            raise Failure(f"the operator cannot follow this finding: {finding}")
        if code in self.actions:
            self.actions[code](finding)

    def wait_for_alert(self, kind):
        """Waits until the metric behind the alert agrees with status."""
        series = f'balsa_credentials_expiring{{kind="{kind}"}}'
        self.world.wait(series, lambda: any(it.metrics().get(series, "0") != "0" for it in self.machines.running()), 30)

    def renew_credential(self, finding):
        token = re.match(r"Token (\w+) of `(\w+)`", finding["sentence"])
        if not token:
            self.renew_certificate(finding)
            return

        # The lifetime of a token that an older release has created is unknown.
        create, revoke = (step["run"] for step in finding["steps"])
        seconds = self.applications.token_seconds
        left = self.applications.token_ends[token[1]] - time.monotonic()
        if left > seconds / 4 + 1 and not create.endswith("90d"):
            raise Failure(f"a token with {left:.0f} s left is announced: {finding}")

        self.wait_for_alert("token")
        self.applications.deploy_token(token[2], create.replace("90d", f"{seconds}s"))
        self.world.run(revoke)
        self.world.count("token rotation")

    def renew_certificate(self, finding):
        name = re.search(r"`(?:CN=)?(\w+)`", finding["sentence"])[1]
        if self.certificates.ends[name] > self.world.day + NOTICE_DAYS + 1:
            raise Failure(f"a certificate that lasts until day {self.certificates.ends[name]} is announced: {finding}")

        kind, renew = {
            "server": ("server_certificate", self.certificates.renew_server),
            "intermediate": ("server_certificate", self.certificates.renew_intermediate),
            "clients": ("client_ca", self.certificates.renew_client_ca),
            "legacy": ("client_certificate", self.certificates.renew_client),
        }[name]
        self.wait_for_alert(kind)
        renew()
        self.world.count("certificate rotation")

        # A client certificate is announced until it has been unused for an hour.
        if name in ("legacy", "clients"):
            writes = self.applications.etcd_writes
            self.world.wait("the client to use its new certificate", lambda: self.applications.etcd_writes > writes + 3)
            self.world.set_day(self.world.day + 1)

    def bring_back(self, finding):
        for machine in filter(None, map(self.machines.all.get, finding["slots"])):
            self.world.wait("the machine to be repaired", lambda machine=machine: machine.is_reachable, 600)
            if machine.process:
                continue

            if machine.has_lost_disk:
                advice = self.world.wait("the advice to replace a member", lambda machine=machine: self.replacement_of(machine))
                machine.has_lost_disk = False
                machine.start(advice.removeprefix("balsa-node ").replace("EMPTY-DIR", str(machine.data)))
            else:
                machine.start()

    def replacement_of(self, machine):
        steps = [step["run"] for finding in self.findings.values() for step in finding["steps"]]
        return next((run for run in steps if run.startswith(f"balsa-node serve --slot {machine.slot} ")), None)

    def free_space(self, finding):
        """Takes the first remedy that the operator has: other files, and then old keys."""
        commands = [step["run"] for step in finding["steps"]]
        if self.may_enlarge and "df -h" in commands:
            for machine in list(self.machines.all.values()):
                machine.remove_other_files()
            self.world.count("volumes enlarged")
            return

        if "balsa delete-prefix OLD-PREFIX/" not in commands:
            raise Failure(f"the advice names no remedy that the operator has: {finding}")
        self.world.run("balsa du")
        revision = self.world.ask("delete-prefix archive/")["revision"]
        self.world.run(f"balsa compact {revision}")
        self.world.count("old keys deleted on advice")

    def raise_quota(self, finding):
        self.world.run(finding["steps"][0]["run"])
        self.world.run("balsa prefix put team/ --max-keys 2000")
