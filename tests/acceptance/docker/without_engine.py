"""Runs the Dockerfile's first stage in a temporary directory: without_engine.py BINARIES.

The skeleton must be a valid workspace that compiles, and the build context must have every source of the binaries and
of their licence notices.
"""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from docker.utils.build import tar


def copy_context(context):
    patterns = [line for line in Path(".dockerignore").read_text().splitlines() if line and not line.startswith("#")]
    with tarfile.open(fileobj=tar(".", exclude=patterns)) as archive:
        archive.extractall(context)


def check_sources(context, binaries):
    for binary in ("balsa", "balsa-node", "balsa-deploy"):
        # Cargo lists the files that the compiler has read.
        sources = [os.path.relpath(it) for it in shlex.split((binaries / f"{binary}.d").read_text())[1:]]
        assert sources, binary
        # The workspace's tests enable features that embed fixtures and helper crates.
        missing = [it for it in sources if not (context / it).exists() and not re.search("^tests/|/fixtures/", it)]
        assert not missing, f".dockerignore excludes sources of {binary}: {missing}"


def check_notices(context, image):
    [step] = re.findall(r"(?m)^RUN (deploy/notices .*)", Path("deploy/Dockerfile").read_text())
    subprocess.run(step.replace("/out", str(image)), shell=True, cwd=context, check=True)
    subprocess.run(["tests/acceptance/notices", image / "licenses"], check=True)


def check_skeleton(context, skeleton):
    first_stage = Path("deploy/Dockerfile").read_text().replace("\\\n", "").split("\nFROM ")[1]
    for step in re.findall(r"(?m)^RUN (.*)", first_stage):
        subprocess.run(step.replace("/skeleton", str(skeleton)), shell=True, cwd=context, check=True)

    # The first command checks the lock file, and the second every manifest's targets, which only a build resolves.
    for command in "cargo tree --locked --workspace --depth=0", "cargo check --quiet --locked --package balsa-sys --target-dir target":
        subprocess.run(command.split(), cwd=skeleton, stdout=subprocess.DEVNULL, check=True)
    for name, kind in (("lib.rs", "lib"), ("main.rs", "bin")):
        texts = {file.read_bytes() for file in skeleton.rglob(name)}
        assert texts, f"the skeleton has no {name}"
        for text in texts:
            subprocess.run(["rustc", "--crate-type", kind, "--emit=metadata", "-"], input=text, cwd=skeleton, check=True)


with tempfile.TemporaryDirectory() as work:
    copy_context(Path(work, "src"))
    check_sources(Path(work, "src"), Path(sys.argv[1]))
    check_skeleton(Path(work, "src"), Path(work, "skeleton"))
    # The build stage copies the context over the skeleton, which supplies the sources of the test crates.
    shutil.copytree(Path(work, "src"), Path(work, "skeleton"), dirs_exist_ok=True)
    check_notices(Path(work, "skeleton"), Path(work, "image"))
