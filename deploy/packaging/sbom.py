"""Lists what is linked into the programs. deploy/package runs it in the repository's root.

Usage: sbom.py TARGET DIRECTORY

DIRECTORY has the programs, and gets sbom.cdx.json (CycloneDX 1.5) and THIRD-PARTY-LICENSES.
Cargo.lock is not the list: it also has the crates of tests, macros, build scripts and other systems.
"""

import hashlib
import json
import os
import re
import subprocess
import sys
import time
import uuid
from pathlib import Path
from urllib.parse import quote

PROGRAMS = {"holdfast": "holdfast-server", "holdfastctl": "holdfast-ctl", "holdfast-operator": "holdfast-operator"}
LICENSE_FILE = re.compile(r"licen[cs]e|copying|notice|unlicense", re.IGNORECASE)


def output(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


def crate_url(name, version):
    return f"pkg:cargo/{name}@{quote(version)}"


def linked_crates(target):
    """Maps each linked crate to the crates that it uses."""
    packages = [f"--package={package}" for package in PROGRAMS.values()]
    tree = output("cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=depth",
                  "--color=never", f"--target={target}", *packages)
    uses, parents = {}, []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        url = crate_url(name, version)
        uses.setdefault(url, set())
        del parents[int(depth):]
        if parents:
            uses[parents[-1]].add(url)
        parents.append(url)
    return uses


def component(name, version, url, licence, kind="library"):
    return {"type": kind, "bom-ref": url, "name": name, "version": version, "purl": url,
            "licenses": [{"expression": licence}]}


def crate_component(package, checksums):
    name, version = package["name"], package["version"]
    # Old manifests write MIT/Apache-2.0 for MIT OR Apache-2.0.
    licence = re.sub(r" */ *", " OR ", package["license"])
    found = component(name, version, crate_url(name, version), licence)
    if package["source"]:
        found["hashes"] = [{"alg": "SHA-256", "content": checksums[name, version]}]
    return found


def debian_component(file, licence, kind="library"):
    """Describes the source package of a file of this machine. Advisories name source packages."""
    package = output("dpkg-query", "--search", str(file)).split(": ")[0]
    fields = "${source:Package} ${source:Version}"
    name, version = output("dpkg-query", "--show", f"--showformat={fields}", package).split()
    vendor = re.search(r"^ID=(\w+)", Path("/etc/os-release").read_text(), re.MULTILINE)[1]
    url = f"pkg:deb/{vendor}/{name}@{quote(version)}?arch=source"
    return component(name, version, url, licence, kind)


def bundled_library(package):
    """Describes the C library whose sources a crate carries, and returns its licence files."""
    folder = Path(package["manifest_path"]).parent
    if package["name"] == "aws-lc-sys":
        header = (folder / "aws-lc/include/openssl/base.h").read_text()
        version = re.search(r'define AWSLC_VERSION_NUMBER_STRING "(.*)"', header)[1]
        url = f"pkg:github/aws/aws-lc@v{version}"
        return component("aws-lc", version, url, package["license"]), licence_files(folder / "aws-lc")
    if package["name"] == "tikv-jemalloc-sys":
        version = package["version"].split("+")[1].split("-")[0]
        url = f"pkg:github/jemalloc/jemalloc@{version}"
        return component("jemalloc", version, url, "BSD-2-Clause"), licence_files(folder / "jemalloc")
    return None


def runtime_libraries():
    """Describes what the compilers add to each program, with the licence files."""
    libc = Path(output("cc", "-print-file-name=libc.a").strip()).resolve()
    rust = output("rustc", "--version").split()[1]
    # The compiler need not be one of the distribution's packages.
    gcc = output("cc", "-dumpfullversion").strip()
    glibc = [Path("/usr/share/doc/libc6/copyright"), Path("/usr/share/common-licenses/LGPL-2.1")]
    return [
        (component("rust-std", rust, f"pkg:github/rust-lang/rust@{rust}", "MIT OR Apache-2.0"), []),
        (debian_component(libc, "LGPL-2.1-or-later"), glibc),
        (component("libgcc", gcc, f"pkg:generic/gcc@{gcc}", "GPL-3.0-or-later WITH GCC-exception-3.1"), []),
    ]


def licence_files(folder):
    return sorted(file for file in folder.iterdir() if file.is_file() and LICENSE_FILE.match(file.name))


def licence_texts(parts):
    """Lists the parts of others, and then each distinct text once, with the parts that have it."""
    lines, users = ["Holdfast contains these parts of others.", ""], {}
    for part, files in parts:
        if part["name"].startswith("holdfast"):
            continue
        title = f"{part['name']} {part['version']}"
        lines.append(f"{title}: {part['licenses'][0]['expression']}")
        # Minimal installations of Debian have no /usr/share/doc.
        for file in filter(Path.exists, files):
            users.setdefault(file.read_text("utf-8", "replace").strip(), []).append(title)
    for text, titles in users.items():
        lines += ["", "=" * 80, *titles, "=" * 80, "", text]
    return "\n".join(lines) + "\n"


def document(product, components, uses):
    created = time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))
    content = json.dumps(components)
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "serialNumber": uuid.uuid5(uuid.NAMESPACE_URL, content).urn,
        "version": 1,
        "metadata": {"timestamp": time.strftime("%Y-%m-%dT%H:%M:%SZ", created), "component": product},
        "components": components,
        "dependencies": [{"ref": url, "dependsOn": sorted(uses[url])} for url in sorted(uses)],
    }


def main(target, directory):
    uses = linked_crates(target)
    metadata = output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={target}")
    packages = {crate_url(one["name"], one["version"]): one for one in json.loads(metadata)["packages"]}
    locked = re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource.*\nchecksum = "(.*)"',
                        Path("Cargo.lock").read_text())
    checksums = {(name, version): checksum for name, version, checksum in locked}

    parts = []
    for url in sorted(uses):
        package = packages[url]
        parts.append((crate_component(package, checksums), licence_files(Path(package["manifest_path"]).parent)))
        if bundled := bundled_library(package):
            parts.append(bundled)
            uses[url].add(bundled[0]["purl"])

    runtime = runtime_libraries()
    roots = debian_component("/usr/share/ca-certificates/mozilla", "MPL-2.0", "data")
    roots["description"] = "Only in the container image."
    parts += [*runtime, (roots, [Path("/usr/share/common-licenses/MPL-2.0")])]

    version = next(part["version"] for part, _ in parts if part["name"] == PROGRAMS["holdfast"])
    product = component("holdfast", version, f"pkg:generic/holdfast@{version}", "Apache-2.0", "application")
    uses[product["purl"]] = {roots["purl"]}
    components = [part for part, _ in parts]
    for program, crate in PROGRAMS.items():
        digest = hashlib.sha256((directory / program).read_bytes()).hexdigest()
        components.append({"type": "file", "bom-ref": program, "name": program,
                           "hashes": [{"alg": "SHA-256", "content": digest}]})
        if program == "holdfast-operator":
            components[-1]["description"] = roots["description"]
        uses[program] = {crate_url(crate, version), *(part["purl"] for part, _ in runtime)}
        uses[product["purl"]].add(program)

    (directory / "sbom.cdx.json").write_text(json.dumps(document(product, components, uses), indent=2) + "\n")
    (directory / "THIRD-PARTY-LICENSES").write_text(licence_texts(parts), "utf-8")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
