"""Tests published packages on a cluster. Arguments: binary, package directory, parts."""

import os
import shutil
import signal
import sys
import tempfile
import time
import traceback
from contextlib import ExitStack
from pathlib import Path

import bank
import bindings
import databases
import fossil
import gitea
import mediawiki
from cluster import Cluster
from install import Installer

WITH_DATABASES = {
    "mediawiki-login": databases.test_mediawiki,
    "active-record": databases.test_active_record,
    "tenants": databases.test_tenants,
}
PARTS = WITH_DATABASES | {
    "bindings": bindings.test,
    "gitea": gitea.test,
    "bank": bank.test,
    "differential": bank.test_differential,
    "fossil": fossil.test,
    "mediawiki": mediawiki.test,
}


def run(part: str, program: Path, installer: Installer) -> bool:
    """Runs a part on a new cluster, and returns whether it passed."""
    directory, start = Path(tempfile.mkdtemp(prefix=f"{part}-")), time.monotonic()
    # Apache's workers must reach the mount, and the library that `sqlrep run` extracts.
    directory.chmod(0o755)
    os.environ["XDG_CACHE_HOME"] = str(directory / "cache")
    try:
        with ExitStack() as stack:
            PARTS[part](Cluster(program, directory, stack, part in WITH_DATABASES), installer)
    except Exception:  # noqa: BLE001 (the other parts still run)
        traceback.print_exc()
        for log in sorted(directory.glob("*.log")):
            print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-10:], sep="\n")
        print(f"  {part}: FAILED; its files are in {directory}")
        return False
    shutil.rmtree(directory)
    print(f"  {part}: ok ({time.monotonic() - start:.0f} s)")
    return True


def main(program: str, packages: str, *parts: str) -> None:
    if unknown := [part for part in parts if part not in PARTS]:
        sys.exit(f"unknown part {unknown[0]}: expected one of {', '.join(PARTS)}")
    # The servers have their own sessions, so they stop only if this program unwinds.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    installer = Installer(Path(packages))
    if failed := [part for part in parts or PARTS if not run(part, Path(program), installer)]:
        sys.exit(f"failed parts: {', '.join(failed)}")


if __name__ == "__main__":
    main(*sys.argv[1:])
