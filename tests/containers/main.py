#!/usr/bin/env python3
"""Tests the chart and the Compose files with real applications.

The suite drains and kills machines, so give it a cluster that exists only for this purpose.

`with-kind` creates one. The machines need the host's clock and a default storage class. Some steps
have time limits, so use an idle host.

PocketBase runs through FUSE and Isso with the library, while a client writes five times per second
through the Service. No step may lose an acknowledged write. A successor must start within 3 s after
a drain, and within 20 s after a kill or a partition. A failure prints the pods' logs and events,
and leaves the installation for the next run.
"""

import argparse
import os
import time
from collections.abc import Callable
from pathlib import Path

import compose
import database
import faults
import procedures
import rollouts
from commands import HERE, run
from programs import IMAGES, PROGRAMS
from release import Release

Step = Callable[[Release], None]

# These continue with the installation of an earlier step or run.
APP_STEPS: dict[str, Step] = {
    "install": rollouts.install,
    "admin": procedures.admin,
    "deploy": rollouts.deploy,
    "missing-image": rollouts.missing_image,
    "crash": rollouts.crash,
    "drain": faults.drain,
    "kill": faults.kill,
    "partition": faults.partition,
    "volume": faults.volume,
    "scale": rollouts.scale,
    "restore": faults.restore,
    "recover": faults.recover,
    "move-in": procedures.move_in,
    "every-node": rollouts.every_node,
    "uninstall": Release.uninstall,
}
DATABASE_STEPS: dict[str, Step] = {
    "upgrade": database.upgrade,
    "tls": database.tls,
    "manifest": database.manifest,
}
STEPS = ["images", *APP_STEPS, *DATABASE_STEPS, "compose"]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    required = {
        "--kubeconfig": "the file with the test cluster, which has three machines for pods",
        "--context": "the test cluster's context in that file",
        "--machines": "a program that takes `load IMAGE...`, or `kill|start|cut|heal MACHINE`",
        "--shared-directory": "a directory that all machines share, and any user can write to",
        "--image": "the image of deploy/Dockerfile",
        "--programs-image": "the image of tests/containers/Dockerfile",
    }
    for flag, text in required.items():
        parser.add_argument(flag, required=True, help=text)
    parser.add_argument("--previous-image", help="the previous release's image, for `upgrade`")
    parser.add_argument("--previous-chart", type=Path, help="the directory of its chart")
    parser.add_argument("--program", choices=PROGRAMS, help="default: each in turn")
    parser.add_argument("steps", nargs="*", default=STEPS, help=f"default: {' '.join(STEPS)}")
    options = parser.parse_args()
    # kubectl and helm take an empty value to mean the current one.
    if not (options.kubeconfig and options.context):
        parser.error("--kubeconfig and --context must name the test cluster")
    if unknown := set(options.steps) - set(STEPS):
        parser.error(f"unknown step {min(unknown)}; see --help")
    if "upgrade" in options.steps and not (options.previous_image and options.previous_chart):
        parser.error("the step `upgrade` needs --previous-image and --previous-chart")
    if overrides := [name for name in os.environ if name.startswith("HELM_KUBE")]:
        parser.error(f"unset {overrides[0]}, which could send helm to another cluster")
    if not __debug__:
        parser.error("unset PYTHONOPTIMIZE, because the suite checks its results with `assert`")
    return options


def load_images(options: argparse.Namespace) -> None:
    build = ["docker", "build", f"{HERE}/image", f"--build-arg=PROGRAMS={options.programs_image}"]
    for version, image in enumerate(IMAGES, 1):
        run(*build, f"--build-arg=VERSION={version}", f"--tag={image}")
    images = filter(None, [*IMAGES, options.image, options.previous_image])
    run(options.machines, "load", *images, timeout=1200)


def run_steps(release: Release, steps: dict[str, Step]) -> None:
    for name in filter(steps.__contains__, release.options.steps):
        print(f"{release.name}: {name}", flush=True)
        began = time.monotonic()
        try:
            steps[name](release)
        except Exception:
            release.print_state()
            raise
        print(f"  passed in {time.monotonic() - began:.0f} s", flush=True)


def main() -> None:
    options = parse_options()
    if "images" in options.steps:
        load_images(options)
    for program in [options.program] if options.program else PROGRAMS:
        run_steps(Release(options, program), APP_STEPS)
    run_steps(Release(options, "db"), DATABASE_STEPS)
    if "compose" in options.steps:
        print("compose", flush=True)
        compose.test(options.image)
    print("containers: ok")


if __name__ == "__main__":
    main()
