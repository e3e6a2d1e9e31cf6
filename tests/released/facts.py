"""Prints what programs may rely on, one fact a line, for the transcripts in this folder.

facts.py flags PROGRAM     commands, flags, their variables, defaults and possible values, from PROGRAM's help texts
facts.py metrics <TEXT     names, types and labels of metrics, from Prometheus' text format
facts.py kinds <JSON       JSON values, one a line, with the kind of each value in its place
"""

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator


def lists_commands(heading: str) -> bool:
    """Whether a section of a help text lists commands. `balsa --help` has one for each task."""
    return re.fullmatch(r"(Commands|Keys|Configuration files|Running services|History|\w+ and \w+|\w+ a cluster|Help):", heading) is not None


def flags(command: list[str]) -> Iterator[str]:
    """The facts in the help of a command and those below it."""
    name = " ".join(command)
    unwrapped = {**os.environ, "COLUMNS": "10000"}
    text = subprocess.run([*command, "--help"], env=unwrapped, input="", capture_output=True, text=True, check=True).stdout
    section = flag = ""
    for line in text.splitlines():
        words = line.split()
        indent = len(line) - len(line.lstrip())
        if line and indent == 0:
            section, flag = line, ""
        elif lists_commands(section) and words and indent == 2 and words[0] != "help":
            yield f"{name} {words[0]}"
            yield from (f"{name} {alias}" for alias in named(line, "alias(?:es)?").split(", ") if alias)
            yield from flags([*command, words[0]])
        elif section.lower().endswith("options:") and words:
            if "--help" in words:
                continue
            if words[0].startswith("-") and indent < 8:
                head = re.split(r"\s{2,}", line.strip())[0]
                names = re.findall(r"(?:^|\s)(-[-\w]+)", head)
                flag, value = names[-1], " VALUE" if "<" in head else ""
                yield from (f"{name} {each}{value}" for each in names)
            if variable := named(line, "env"):
                yield f"{name} {flag}: variable {variable.split('=')[0]}"
            if default := named(line, "default"):
                yield f"{name} {flag}: default {default}"
            if choice := re.match(r"\s{10}- ([-\w]+)(:|$)", line):
                yield f"{name} {flag} {choice[1]}"
            yield from (f"{name} {flag} {each}" for each in named(line, "possible values").split(", ") if each)


def named(line: str, what: str) -> str:
    """What a line of a help text says as `[what: ...]`."""
    found = re.search(rf"\[{what}: ([^\]]*)\]", line)
    return found[1] if found else ""


def metrics(lines: Iterator[str]) -> Iterator[str]:
    """Each metric with its type, and each label that it has."""
    for line in lines:
        if line.startswith("# TYPE "):
            yield line[7:].strip()
        elif found := re.match(r"(\w+)\{(.*)\}", line):
            yield from (f"{found[1]} by {label}" for label in re.findall(r'(\w+)="', found[2]))


def kinds(value: object) -> object:
    """The value with the name of its kind in the place of each text, number, truth and null."""
    if isinstance(value, dict):
        return {name: kinds(inner) for name, inner in value.items()}
    return [kinds(inner) for inner in value] if isinstance(value, list) else type(value).__name__


def main(what: str, *program: str) -> None:
    """Prints the facts."""
    if what == "kinds":
        for line in sys.stdin:
            print(json.dumps(kinds(json.loads(line))))
        return
    facts = flags(list(program)) if what == "flags" else metrics(sys.stdin)
    print("\n".join(sorted(set(facts))))


if __name__ == "__main__":
    main(*sys.argv[1:])
