"""Downloads Debian's source package of SQLite, and builds its test programs."""

import hashlib
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from nodes import Failure

# The names and results of tests change between versions, so the lists are valid only for this one.
SQLITE_VERSION = "3.40.1"
DISTRIBUTION = "Debian 12"
PAGE_SIZE = 4096

MAKEFILE = Path(__file__).with_name("programs.mk")
CONFIGURE_FLAGS = [
    "--disable-shared",
    "--enable-fts3",
    "--enable-fts4",
    "--enable-fts5",
    "--enable-rtree",
    "--enable-session",
    (
        "CFLAGS=-O0 -DSQLITE_ENABLE_COLUMN_METADATA -DSQLITE_ENABLE_DBSTAT_VTAB"
        " -DSQLITE_ENABLE_SNAPSHOT -DSQLITE_ENABLE_UNLOCK_NOTIFY"
    ),
]


@dataclass(frozen=True)
class Sqlite:
    """The paths of SQLite's source tree and test programs."""

    source: Path
    testfixture: Path
    mptester: Path


def build_sqlite(cache: Path) -> Sqlite:
    """Builds the programs in `cache`, unless an earlier run has built them in the same way."""
    source = cache / f"sqlite3-{SQLITE_VERSION}"
    if not source.exists():
        download(cache / "download", source)

    recipe = f"{CONFIGURE_FLAGS} {PAGE_SIZE} {MAKEFILE.read_text()}"
    directory = cache / f"build-{SQLITE_VERSION}-{hashlib.sha256(recipe.encode()).hexdigest()[:8]}"
    if not (directory / "Makefile").exists():
        print(f"building SQLite {SQLITE_VERSION} in {directory}", flush=True)
        directory.mkdir(exist_ok=True)
        run([f"{source}/configure", f"--with-tcl={find_tcl()}", *CONFIGURE_FLAGS], directory)
    run(["make", "-fMakefile", f"-f{MAKEFILE}", f"PAGE_SIZE={PAGE_SIZE}", "suite"], directory)
    return Sqlite(source, directory / "fixture/testfixture", directory / "fixture/mptester")


def download(scratch: Path, destination: Path) -> None:
    """Unpacks the source package at `destination`, which appears only once it is complete."""
    if scratch.exists():
        shutil.rmtree(scratch)
    (scratch / "lists/partial").mkdir(parents=True)
    # Most systems have no deb-src line. A private list and state leave the system's unchanged.
    (scratch / "sources.list").write_text(f"deb-src {find_archive(scratch)} main\n")
    apt = [
        "apt-get",
        f"-oDir::Etc::SourceList={scratch}/sources.list",
        "-oDir::Etc::SourceParts=-",
        f"-oDir::State::Lists={scratch}/lists",
        f"-oDir::Cache={scratch}",
    ]
    run([*apt, "update", "--error-on=any"], scratch)
    run([*apt, "source", "sqlite3"], scratch)
    (scratch / destination.name).rename(destination)
    shutil.rmtree(scratch)


def find_archive(directory: Path) -> str:
    """Returns the address and suite of the archive from which apt gets the expected SQLite."""
    listing = run(["apt-cache", "madison", "libsqlite3-0"], directory)
    offers = re.findall(r"\| +([\d.]+)-\S+ \| (\S+ \S+)/main ", listing)
    if not offers:
        raise Failure("apt doesn't know the package libsqlite3-0; run apt-get update")
    for version, archive in offers:
        if version == SQLITE_VERSION:
            return str(archive)
    raise Failure(
        f"this system has SQLite {offers[0][0]}, but the lists in tests/sqlite belong to SQLite"
        f" {SQLITE_VERSION}; run the suite on {DISTRIBUTION}, or update SQLITE_VERSION in"
        " tests/sqlite/build.py and review the lists"
    )


def find_tcl() -> Path:
    """Returns the directory of Tcl's build configuration."""
    configuration = max(Path("/usr/lib").glob("tcl8*/tclConfig.sh"), default=None)
    if configuration is None:
        raise Failure("Tcl's development files were not found; run .ci/install sqlite")
    return configuration.parent


def run(command: list[str], directory: Path) -> str:
    """Runs a command, and returns its output."""
    done = subprocess.run(
        command,
        cwd=directory,
        check=False,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    if done.returncode:
        raise Failure(f"{' '.join(command)} exited with {done.returncode}:\n{done.stdout[-2000:]}")
    return done.stdout
