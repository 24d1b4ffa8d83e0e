"""Roundcube from Debian's packages, under PHP-FPM and behind nginx."""

import re
from contextlib import closing
from http.client import HTTPConnection

from commands import CommandError, until
from machine import ROUNDCUBE, Machine

SERVICE = "php8.4-fpm"
DATABASE = "/var/lib/dbconfig-common/sqlite3/roundcube/roundcube"
FLAGS = f"--service {SERVICE} --mount {DATABASE} --singleton=false"
TIMERS = "--unit roundcube-cleandb.timer --unit roundcube-gc.timer"
SHELL = f"sqlrep shell --database {SERVICE}:roundcube -c"

# The unit's ExecStartPost= creates this socket's link.
SITE = """
server {
    listen 80;
    root /var/lib/roundcube/public_html;
    location ~ \\.php$ { include snippets/fastcgi-php.conf; fastcgi_pass unix:/run/php/php-fpm.sock; }
}
"""


def install(machine: Machine) -> None:
    choice = "roundcube-core roundcube/database-type select sqlite3"
    machine.run("debconf-set-selections", stdin=choice)
    machine.install(ROUNDCUBE)
    machine.write("/etc/nginx/sites-available/default", SITE)
    machine.run(f"systemctl reload nginx; systemctl stop {SERVICE}")


def _visit(machine: Machine) -> str:
    try:
        with closing(HTTPConnection(machine.address, timeout=20)) as connection:
            connection.request("GET", "/index.php")
            response = connection.getresponse()
    except OSError as error:
        raise CommandError(f"{machine.name}: {error}") from error
    cookie = re.search(r"roundcube_sessid=(\w+)", response.getheader("Set-Cookie", ""))
    if response.status != 200 or not cookie:
        raise CommandError(f"{machine.name}: {response.status}")
    return cookie[1]


def _has_session(machine: Machine, session: str) -> bool:
    return session in machine.run(f"{SHELL} 'SELECT sess_id FROM session'")


def visit(machine: Machine) -> str:
    """Requests the login page, and returns the session that it has stored in the cluster."""
    session = until(f"the login page of {machine.name}", lambda: _visit(machine))
    until("the session", lambda: _has_session(machine, session))
    return session


def check_timers(machine: Machine) -> None:
    """Both services report success even if their queries fail, so only their effects count."""
    session = visit(machine)
    contact = (
        "INSERT OR IGNORE INTO users (user_id, username, mail_host) VALUES (1, 'a', 'b');"
        "INSERT INTO contacts (user_id, del, changed) VALUES (1, 1, '2000-01-01');"
    )
    expire = f"UPDATE session SET changed = '2000-01-01' WHERE sess_id = '{session}'"
    machine.run(f'{SHELL} "{contact} {expire}"')
    machine.run("systemctl start roundcube-gc roundcube-cleandb")
    assert not _has_session(machine, session)
    assert "2000" not in machine.run(f"{SHELL} 'SELECT changed FROM contacts'")
