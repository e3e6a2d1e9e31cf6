"""Writes a CycloneDX list of what is in the image: cargo metadata --format-version 1 --locked | python3 sbom.py OUT.

It contains our own programs, every crate linked into them, and this machine's glibc and Rust standard library. It omits tests and
build scripts, because these do not ship. The same sources and tools give an identical list.
"""

import json
import platform
import shutil
import subprocess
import sys
from urllib.parse import quote

PROGRAMS = ("balsa-node", "balsa-client", "balsa-deploy")
CONSOLE_LIBRARIES = (("diff", "10.0.1", "BSD-3-Clause"), ("htm", "3.1.1", "Apache-2.0"), ("js-yaml", "5.7.0", "MIT"), ("preact", "10", "MIT"))


def linked(direct, roots):
    """The ids of all packages that `roots` depend on, and of `roots`."""
    seen, left = set(), list(roots)
    while left:
        at = left.pop()
        if at not in seen:
            seen.add(at)
            left.extend(direct[at])
    return seen


def ships(package):
    """Whether the package is linked: procedural macros only run in the compiler."""
    return not any("proc-macro" in target["kind"] for target in package["targets"])


def dependencies(node, packages):
    normal = [dep["pkg"] for dep in node["deps"] if any(kind["kind"] is None for kind in dep["dep_kinds"])]
    return [id for id in normal if ships(packages[id])]


def name_of(package):
    return f"pkg:cargo/{package['name']}@{package['version']}"


def component(package):
    found = {
        "type": "application" if package["name"] in PROGRAMS else "library",
        "bom-ref": name_of(package),
        "name": package["name"],
        "version": package["version"],
        "purl": name_of(package),
    }
    if package["license"]:
        found["licenses"] = [{"expression": " ".join(package["license"].replace("/", " OR ").split())}]
    return found


def of_console(name, version, licence):
    """A library that is vendored in node/http/console."""
    purl = f"pkg:npm/{name}@{version}"
    license = {"licenses": [{"expression": licence}]}
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl, **license}


def toolchain_library(name: str, version: str, purl: str, licence: str) -> dict[str, object]:
    licenses = [{"expression": licence}]
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl, "licenses": licenses}


def glibc(release: str) -> dict[str, object]:
    """Describes glibc by its Debian source package if there is one, because that version identifies the security fixes."""
    version, purl = release, f"pkg:generic/glibc@{release}"
    if shutil.which("dpkg-query"):
        query = ["dpkg-query", "--show", "--showformat=${source:Version}\n", "libc6-dev"]
        if versions := subprocess.run(query, capture_output=True, text=True, check=False).stdout.split():
            system = platform.freedesktop_os_release()
            distro = f"{system['ID']}-{system.get('VERSION_ID', 'unstable')}"
            version = versions[0]
            purl = f"pkg:deb/{system['ID']}/glibc@{quote(version)}?arch=source&distro={distro}"

    return toolchain_library("glibc", version, purl, "LGPL-2.1-or-later") | {"cpe": f"cpe:2.3:a:gnu:glibc:{release}:*:*:*:*:*:*:*"}


def toolchain_libraries() -> list[dict[str, object]]:
    """Lists the statically linked libraries that Cargo does not know."""
    rust = subprocess.check_output(["rustc", "--version"], text=True).split()[1]
    libraries = [toolchain_library("rust-std", rust, f"pkg:generic/rust-std@{rust}", "MIT OR Apache-2.0")]

    libc, release = platform.libc_ver()
    if libc == "glibc":
        libraries.append(glibc(release))
    return libraries


def main(out):
    metadata = json.load(sys.stdin)
    packages = {package["id"]: package for package in metadata["packages"]}
    direct = {node["id"]: dependencies(node, packages) for node in metadata["resolve"]["nodes"]}
    roots = [id for id in metadata["workspace_members"] if packages[id]["name"] in PROGRAMS]
    inside = sorted(linked(direct, roots), key=lambda id: name_of(packages[id]))
    version = packages[roots[0]]["version"]
    bom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": {"type": "container", "name": "balsa", "version": version}},
        "components": [component(packages[id]) for id in inside]
        + [of_console(*library) for library in CONSOLE_LIBRARIES]
        + toolchain_libraries(),
        "dependencies": [
            {"ref": name_of(packages[id]), "dependsOn": sorted({name_of(packages[dep]) for dep in direct[id]})}
            for id in inside
        ],
    }
    with open(out, "w") as file:
        json.dump(bom, file, indent=1)
        file.write("\n")
    print(f"{out}: {len(inside)} crates")


if __name__ == "__main__":
    main(*sys.argv[1:])
