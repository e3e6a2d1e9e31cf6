"""A command has time to stop when `lock` is killed, whichever shell `/bin/sh` is."""

import shutil

from support import ProgramTest, eventually

# The cleanup takes a moment, and is lost if SIGKILL follows SIGTERM at once.
COMMAND = "trap 'trap \"\" TERM; sleep 0.3; touch stopped; exit' TERM; touch started; while :; do sleep 0.05 & wait; done"


class UnderKilledLock(ProgramTest):
    def test_shells(self):
        for shell in ("dash", "bash", "busybox"):
            with self.subTest(shell=shell):
                directory = self.work / shell
                directory.mkdir()

                # `/bin/sh` is replaced only in a private mount namespace.
                script = f'mount --bind {shutil.which(shell)} /bin/sh && exec balsa lock {shell} -- bash -c "$0"'
                holder = self.start(["unshare", "--mount", "bash", "-c", script, COMMAND], directory)
                eventually("the command", (directory / "started").exists)

                holder.kill()
                eventually("the cleanup", (directory / "stopped").exists)
