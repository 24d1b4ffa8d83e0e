"""Runs `alembic upgrade head`. The arguments are the variant, and a URL or a path."""

import sys
from pathlib import Path

from alembic import command
from alembic.config import Config

variant, target = sys.argv[1:]
address = target.partition("://")[2]
url = f"sqlite+libsql://{address}?secure=false" if address else f"sqlite:///{target}"
config = Config(attributes={"variant": variant, "url": url})
config.set_main_option("script_location", str(Path(__file__).with_name("alembic_project")))
command.upgrade(config, "head")
