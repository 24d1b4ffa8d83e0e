"""Follows docs/applications/three-machines.md. `cargo xtask machines` runs this script.

It must have its own network, mount and PID namespaces, so that no machine outlives it, and no
request leaves it.
"""

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import converted
import dynamic
import everywhere
import ntfy
import packaged
import singleton
from deployment import GUIDE, Deployment
from load import Load
from machine import create_base, create_network

CASES = ["django", "pocketbase", "packages", "dynamic", "conversion"]
GUIDE_WORDS_MAX = 900


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--base", type=Path, required=True, help="the directory with Debian")
    parser.add_argument("--prepare", action="store_true", help="only install Debian there")
    parser.add_argument("--package", type=Path, help="sqlrep's Debian package")
    parser.add_argument("--pocketbase", type=Path, help="PocketBase's binary")
    parser.add_argument("--released", type=Path, help="the binary of sqlrep's last release")
    parser.add_argument("cases", nargs="*", default=CASES, help=f"default: {' '.join(CASES)}")
    options = parser.parse_args()
    if unknown := set(options.cases) - set(CASES):
        parser.error(f"unknown case {min(unknown)}; see --help")
    if not options.prepare and os.getpid() != 1:
        parser.error("the script must be the first process of its own namespaces")
    if not __debug__:
        parser.error("unset PYTHONOPTIMIZE, because the suite checks its results with `assert`")
    return options


def run_case(site: Deployment, test: Callable[[Deployment], None]) -> None:
    print(f"== {site.service}")
    began = time.monotonic()
    try:
        test(site)
    except Exception:
        site.print_logs()
        raise
    finally:
        site.destroy()
    print(f"  passed in {time.monotonic() - began:.0f} s")


def main() -> None:
    options = parse_options()
    if options.prepare:
        create_base(options.base)
        return
    assert len(GUIDE.read_text().split()) <= GUIDE_WORDS_MAX, "the guide is too long"
    create_network()
    with tempfile.TemporaryDirectory(dir=options.base.parent) as work:
        create = partial(Deployment, Path(work), options.base, options.package)
        if "django" in options.cases:
            run_case(create(everywhere.FLAGS, everywhere.install), everywhere.test)
        pocketbase = partial(singleton.install, options.pocketbase)
        if "pocketbase" in options.cases:
            run_case(create(singleton.FLAGS, pocketbase), singleton.test)
        if "packages" in options.cases:
            run_case(create(ntfy.FLAGS, packaged.install), packaged.test)
        if "dynamic" in options.cases:
            for flags in [dynamic.FLAGS, f"{dynamic.FLAGS} --fuse"]:
                run_case(create(flags, dynamic.install), dynamic.test)
        if "conversion" in options.cases:
            convert = partial(converted.test, options.released)
            site = create(f"{ntfy.FLAGS} --mount {ntfy.ACCOUNTS}", ntfy.install)
            run_case(site, partial(convert, ntfy.new_load()))
            site = create(singleton.FLAGS, pocketbase)
            site.share(singleton.DIRECTORY)
            run_case(site, partial(convert, Load(singleton.write, singleton.read)))


if __name__ == "__main__":
    main()
