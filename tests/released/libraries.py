"""Runs the previous release's Python and TypeScript programs against the current client libraries.

The programs come from Git: the examples in the READMEs and the manual, the libraries' tests, and the conformance suite. Tests that
use private names are left out.

`tests/run client-packages` installs the libraries and the tools into `venv` and `node_modules` in one directory, and runs this
script there, with the Python of that `venv`. BALSA_NODE and BALSA_CLI name the binaries.
"""

import argparse
import ast
import contextlib
import itertools
import json
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

RELEASED = Path(__file__).resolve().parent
ROOT = RELEASED.parents[1]
CLIENT_TESTS = "tests/acceptance/clients"
SOURCES = ["README.md", "docs", "client/python", "client/typescript", CLIENT_TESTS]
COMMAND_TIMEOUT_SECONDS = 600
# The previous release's TypeScript tests of behaviour that was removed on purpose. Empty this list after a release.
TYPESCRIPT_BREAKS = [
    # The libraries no longer support nodes before 0.7.0.
    "an older node creates no counter without its TTL",
    "an older node deletes a prefix in one request",
    # Every unknown option is an error.
    "connect rejects what looks like the choice of a cluster, and warns about the rest",
    "connect accepts an application's own settings",
    "a write accepts options that guard nothing",
]


class Failure(Exception):
    """A released program does not work."""


class Block(NamedTuple):
    """A fenced code block. Its tag is `run`, `file=NAME`, or empty."""

    language: str
    tag: str
    text: str


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--quick", action="store_true", help="run only the type checks, the examples and the unit tests")
    options = parser.parse_args()

    checks = [python_types, typescript_types, readmes, manual, unit_tests]
    if not options.quick:
        checks += [fixtures, python_cases, typescript_cases, conformance]

    version = (RELEASED / "previous").read_text().strip()
    commit = (RELEASED / version / "commit").read_text().strip()
    if subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, capture_output=True, check=False).returncode != 0:
        print(f"skipped: the library programs of {version}, because the Git history lacks {commit}")
        return

    isolate_environment()
    failed = []
    with extracted(commit) as tree:
        for check in checks:
            name, started = f"{version} {check.__name__.replace('_', ' ')}", time.monotonic()
            try:
                check(tree)
                print(f"{name}: ok ({time.monotonic() - started:.0f} s)", flush=True)
            except Failure as failure:
                print(f"{name}: {failure}", flush=True)
                failed.append(name)

    if failed:
        sys.exit(f"released programs have failed: {', '.join(failed)}")


def isolate_environment():
    """Puts the binaries and the tools on the PATH, and hides the caller's clusters from the programs."""
    node, cli = Path(os.environ["BALSA_NODE"]), Path(os.environ["BALSA_CLI"])
    for name in [name for name in os.environ if name.startswith("BALSA_")]:
        del os.environ[name]

    directories = [node.parent, cli.parent, Path(sys.executable).parent, Path.cwd() / "node_modules/.bin", os.environ["PATH"]]
    os.environ.update(PATH=os.pathsep.join(map(str, directories)), XDG_CONFIG_HOME=os.getcwd(), BALSA_NODE=str(node))


@contextlib.contextmanager
def extracted(commit):
    """Extracts a release below the working directory, so that its programs import the installed libraries."""
    with tempfile.TemporaryDirectory(dir=Path.cwd()) as directory:
        tree = Path(directory)
        run(ROOT, "git", "archive", "--output", tree / "sources.tar", commit, *SOURCES)
        run(tree, "tar", "--extract", "--file", "sources.tar")

        # With its own manifest, the released package would resolve `balsa-client` to itself.
        (tree / "client/typescript/package.json").write_text('{"type": "module"}')
        (tree / "package.json").write_text("{}")
        (tree / "venv").symlink_to(sys.prefix)
        yield tree


# Type checks. Many programs have no annotations, so an error counts only if the release's own library does not cause it too.


def python_types(tree):
    tests = [*tree.glob(f"{CLIENT_TESTS}/*.py"), *tree.glob("client/python/tests/*.py")]
    programs = {test.stem: public_python(test) for test in tests if "import balsa" in test.read_text()}
    files = write_for_type_check(tree, programs | examples(tree, "python"), ".py")

    def errors(**variables):
        command = ["mypy", "--strict", "--cache-dir", Path.cwd() / ".mypy_cache", *files]
        return run(tree, *command, exit_codes=(0, 1), **variables)

    compare_errors(r"^(typed/\S+) error: .*(\[[\w-]+\])$", errors(MYPYPATH="client/python/src"), errors())


def typescript_types(tree):
    tests = [*tree.glob(f"{CLIENT_TESTS}/*.mjs"), *tree.glob(f"{CLIENT_TESTS}/*.ts"), *tree.glob("client/typescript/test/*.mjs")]
    programs = {test.stem: public_javascript(test) for test in tests if "'balsa-client'" in test.read_text()}
    files = write_for_type_check(tree, programs | examples(tree, "js"), ".mts")

    def errors(paths):
        options = {"module": "nodenext", "target": "esnext", "types": ["node"], "skipLibCheck": True, "paths": paths}
        (tree / "typed.json").write_text(json.dumps({"compilerOptions": options, "files": files}))
        output = run(tree, "tsc", "--strict", "--noEmit", "--project", "typed.json", exit_codes=(0, 2))
        # After an error in the configuration or the syntax, tsc checks no types.
        if re.search(r"^error|^typed\.json|error TS1[01]\d\d:", output, re.MULTILINE):
            raise Failure(output)
        return output

    compare_errors(r"^(typed/\S+) error (TS\d+).*", errors({"balsa-client": ["./client/typescript/src/index.ts"]}), errors({}))


def examples(tree, language):
    """Returns the code blocks of all pages, by a name that tells where each is from."""
    found = {}
    for page in [tree / "README.md", *tree.glob("client/*/README.md"), *tree.glob("docs/**/*.md")]:
        name = re.sub(r"\W", "_", str(page.relative_to(tree)))
        found |= {f"{name}_{number}": block.text for number, block in enumerate(blocks(page)) if block.language == language}
    return found


def write_for_type_check(tree, programs, suffix):
    (tree / "typed").mkdir(exist_ok=True)
    files = {f"typed/{name}{suffix}": text for name, text in programs.items()}
    for file, text in files.items():
        (tree / file).write_text(text)
    return list(files)


def compare_errors(pattern, released, current):
    """Fails for errors that only the current library causes. The pattern captures an error's position and code."""
    known = set(re.findall(pattern, released, re.MULTILINE))
    new = [error[0] for error in re.finditer(pattern, current, re.MULTILINE) if error.groups() not in known]
    if new:
        raise Failure("\n".join(["new type errors", *new]))


# Examples


def readmes(tree):
    with running_node(tree) as variables:
        for library, language, command in [("python", "python", ["python", "-W", "error"]), ("typescript", "js", ["node"])]:
            file = tree / ("readme.py" if language == "python" else "readme.mjs")
            page = blocks(tree / "client" / library / "README.md")
            file.write_text("".join(block.text for block in page if block.language == language))

            output = run(tree, *command, file, **variables)
            if "'blue'" not in output:
                raise Failure(f"{file.name} has not printed the value that it stored:\n{output}")


def manual(tree):
    # The README's program reads a key that its earlier commands have written.
    run_page(tree, "README.md", setup="""echo '{"limit": 40}' | balsa import shop/ - >/dev/null""")

    # Each guide has its own programs, and some of them continue from the guide's earlier commands.
    run_page(tree, "docs/using/configuration.md", setup="balsa put shop/color blue >/dev/null; balsa put shop/closed false >/dev/null")
    run_page(tree, "docs/using/counters.md", setup="balsa increment stats/orders 10 >/dev/null")
    run_page(tree, "docs/using/discovery.md")
    run_page(tree, "docs/using/locks.md")


def run_page(tree, page, setup=""):
    """Runs the commands that start a page's programs, and compares their output with what the page shows."""
    programs = write_programs(tree, page)
    script, expected = [setup], ""
    for block, following in itertools.pairwise(blocks(tree / page)):
        if block.tag == "run" and any(name in block.text for name in programs):
            script += [line for line in block.text.splitlines() if "pip install" not in line]
            expected += following.text if following.language == "output" else ""

    with running_node(tree) as variables:
        output = run(tree, "bash", "-ec", "\n".join(script), **variables)
    if not expected or output != expected:
        raise Failure(f"{page} has printed {output!r} instead of {expected!r}")


def fixtures(tree):
    """Runs the manual's test fixtures, which start their own nodes."""
    page = "docs/using/hosts.md"
    for name in write_programs(tree, page):
        runner = ["pytest"] if name.endswith(".py") else ["node", "--test"]
        run(tree, *runner, name)


def write_programs(tree, page):
    """Writes the programs that a page gives a file name, and returns those names."""
    names = []
    for block in blocks(tree / page):
        if block.language in ("python", "js") and block.tag.startswith("file="):
            names.append(block.tag.removeprefix("file="))
            (tree / names[-1]).write_text(block.text)
    return names


def blocks(page):
    return [Block(*parts) for parts in re.findall(r"^```(\w*) ?(.*?)\n(.*?)^```$", page.read_text(), re.MULTILINE | re.DOTALL)]


# Tests


def unit_tests(tree):
    # The stub nodes of 0.7.0 lack /v1/history, so a mirror that reconnects before its test ends would log an error.
    for stub in [tree / "client/python/tests/test_lost_access.py", tree / "client/typescript/test/lost-access.test.mjs"]:
        stub.write_text(re.sub(r'"?items"?: \[\]', r'\g<0>, "revisions": []', stub.read_text()))

    for test in tree.glob("client/python/tests/test_*.py"):
        test.write_text(public_python(test))
        # The exit code 5 means that no test is left, because all of them use private names.
        run(test.parent, "python", "-m", "unittest", test.name, exit_codes=(0, 5))

    for test in tree.glob("client/typescript/test/*.test.mjs"):
        test.write_text(public_javascript(test))
        run(tree, "node", "--test", *[f"--test-skip-pattern={name}" for name in TYPESCRIPT_BREAKS], test)


def python_cases(tree):
    cases = tree / CLIENT_TESTS / "python_cases.py"
    cases.write_text(public_python(cases))
    with running_node(tree) as variables:
        run(tree, "python", cases, **variables)


def typescript_cases(tree):
    with running_node(tree) as variables:
        run(tree, "node", tree / CLIENT_TESTS / "typescript-cases.mjs", **variables)

        for test in tree.glob(f"{CLIENT_TESTS}/*.test.ts"):
            run(tree, "tsc", "--strict", "--skipLibCheck", "--module", "commonjs", "--target", "es2025", "--types", "node", test)
            run(tree, "jest", test.with_suffix(".js"), **variables)


def conformance(tree):
    directory = tree / CLIENT_TESTS
    command = ["python", directory / "conformance.py", "--quick", "--only=python", "--only=asyncio", "--only=typescript"]
    run(tree, *command, TYPESCRIPT_DRIVER=str(directory / "driver.mjs"), RUST_DRIVER="unused")


def public_python(file):
    """Returns a program without its imports of private modules, and without the test methods that use private names."""
    module = ast.parse(file.read_text())
    imports = [node for node in module.body if isinstance(node, ast.ImportFrom) and node.module.startswith("balsa._")]
    private = {alias.asname or alias.name for node in imports for alias in node.names}
    module.body = [node for node in module.body if node not in imports]

    def is_private(node):
        if isinstance(node, ast.Attribute):
            name = ast.unparse(node)
            return name in private or (re.match("_[a-z]", node.attr) and name != "os._exit")
        return isinstance(node, ast.Name) and node.id in private

    for suite in [node for node in module.body if isinstance(node, ast.ClassDef)]:
        # Removing a helper also removes the tests that call it.
        while methods := [node for node in suite.body if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))]:
            removed = [method for method in methods if any(map(is_private, ast.walk(method)))]
            if not removed:
                break
            private |= {f"self.{method.name}" for method in removed}
            suite.body = [node for node in suite.body if node not in removed] or [ast.Pass()]
    return ast.unparse(module)


def public_javascript(file):
    """Returns a program without its imports of private modules, and without the tests that call what they import."""
    private_import = re.compile(r"^import \{(.*)\} from '\.\./dist/.*\n", re.MULTILINE)
    text = file.read_text()
    private = re.findall(r"\w+", " ".join(private_import.findall(text)))

    def keep_if_public(test):
        return "" if any(f"{name}(" in test[0] for name in private) else test[0]

    return re.sub(r"^test\(.*?^\}\);\n", keep_if_public, private_import.sub("", text), flags=re.MULTILINE | re.DOTALL)


# Processes


@contextlib.contextmanager
def running_node(tree):
    """Starts an empty cluster of one node, and yields the variables that lead to it."""
    client, peer = itertools.islice(free_addresses(), 2)
    command = [os.environ["BALSA_NODE"], "serve", "--data", tempfile.mkdtemp(dir=tree), "--founding-wait-ms", "0"]
    command += ["--listen", client, "--peer-listen", peer, "--initial-peers", f"0={peer}"]
    variables = {"BALSA_ENDPOINTS": f"http://{client}"}

    log = tree / "node.log"
    with log.open("w") as output, subprocess.Popen(command, stdout=output, stderr=output, env={}) as node:
        try:
            run(tree, "balsa", "--timeout", "60s", "range", "--count", **variables)
            yield variables
        except Failure as failure:
            raise Failure(f"{failure}\nThe end of the node's log:\n{log.read_text()[-1_000:]}") from None
        finally:
            node.kill()


def free_addresses():
    """Yields addresses whose ports are below the range of outgoing connections."""
    for port in range(random.randrange(20_000, 30_000), 32_000):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        yield f"127.0.0.1:{port}"


def run(directory, *command, exit_codes=(0,), **variables):
    """Runs a command, ends whatever it has left running, and returns its standard output."""
    with tempfile.TemporaryFile("w+") as stdout, tempfile.TemporaryFile("w+") as stderr:
        streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
        with subprocess.Popen(command, cwd=directory, env=os.environ | variables, start_new_session=True, **streams) as process:
            try:
                outcome = f"has exited with {process.wait(COMMAND_TIMEOUT_SECONDS)}"
            except subprocess.TimeoutExpired:
                outcome = "has timed out"
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

        stdout.seek(0)
        stderr.seek(0)
        if process.returncode not in exit_codes:
            raise Failure(f"`{' '.join(map(str, command))}` {outcome}:\n{stdout.read()}{stderr.read()}")
        return stdout.read()


if __name__ == "__main__":
    # The commands have their own process groups, so they end only if the stack unwinds.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped by SIGTERM"))
    main()
