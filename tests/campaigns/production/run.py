"""Follows the guides of docs/how-to/production on machines with systemd, under load. No call may fail."""

from __future__ import annotations

import argparse
import os
import random
from functools import partial
from pathlib import Path

from bench.harness.hosts import enter_sandbox
from tests.campaigns.production.containers import ROOT, Site
from tests.campaigns.production.story import Story

FIRST_THREE = ("db1", "db2", "db3")
CHAPTERS = ("serve", "dev-data", "grow", "replace", "cut-power", "upgrade", "rotate", "restore", "regrow", "no-root")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--victim", choices=FIRST_THREE, default="db1", help="the machine that db4 replaces")
    parser.add_argument("--order", nargs=3, metavar="HOST", help="of booting after the power failure; default: random")
    parser.add_argument(
        "--chapters", nargs="+", choices=CHAPTERS, default=CHAPTERS, help="some need `grow` and `replace`"
    )
    parser.add_argument(
        "--logs", type=Path, default=ROOT / "build/production", help="for journals and commands' output"
    )
    options = parser.parse_args()
    remaining = sorted({*FIRST_THREE, "db4"} - {options.victim})
    options.order = options.order or random.sample(remaining, len(remaining))
    if sorted(options.order) != remaining:
        parser.error(f"--order must list {', '.join(remaining)}")
    return options


def main() -> None:
    options = parse_options()
    folder = enter_sandbox("systemd-nspawn", "sudo")
    os.umask(0o022)  # the machines' users must read their system files
    options.logs.mkdir(parents=True, exist_ok=True)
    print(f"--victim {options.victim} --order {' '.join(options.order)} --logs {options.logs}")
    with Site(folder, options.logs) as site:
        story = Story(site)
        actions = {
            "serve": story.serve,
            "dev-data": story.bring_dev_data,
            "grow": story.grow,
            "replace": partial(story.replace, options.victim),
            "cut-power": partial(story.cut_power, options.order),
            "upgrade": story.upgrade,
            "rotate": partial(story.rotate, options.victim),
            "restore": story.restore,
            "regrow": story.grow,
            "no-root": story.start_over_without_root,
        }
        for chapter in options.chapters:
            print(f"== {chapter}")
            actions[chapter]()
    print(f"{len(story.ledger.payments)} payments and their jobs took effect once, and no call failed")


if __name__ == "__main__":
    main()
