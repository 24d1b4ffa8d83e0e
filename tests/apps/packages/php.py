"""Runs the PHP client for one request in PHP-FPM or in Apache, as a user other than root."""

import shutil
from functools import cache
from pathlib import Path
from urllib.parse import urlencode

from cluster import request
from install import CLIENTS
from processes import Command, host_port, is_listening, new_address, output_of, serve

MODULES = "/usr/lib/apache2/modules"


@cache
def _version() -> str:
    return output_of(["php", "-r", "echo PHP_MAJOR_VERSION, '.', PHP_MINOR_VERSION;"])


def package(name: str) -> str:
    """Returns the name of a Debian package of the installed PHP."""
    return f"php{_version()}-{name}"


def _query_string(arguments: list[str]) -> str:
    return urlencode({"arguments[]": arguments}, doseq=True)


def run_in_fpm(directory: Path, prefix: Command, arguments: list[str]) -> str:
    address, settings = new_address(), directory / "fpm.conf"
    settings.write_text(f"""[global]
error_log = {directory}/fpm.log
[pool]
listen = {host_port(address)}
user = nobody
group = nogroup
pm = static
pm.max_children = 1
catch_workers_output = yes
""")
    command = [*prefix, f"/usr/sbin/php-fpm{_version()}", "--nodaemonize", "-y", settings]
    with serve(command, directory / "fpm.log") as server:
        server.wait_until("PHP-FPM", lambda: is_listening(address))
        variables = [
            "REQUEST_METHOD=GET",
            f"SCRIPT_FILENAME={shutil.copy(CLIENTS / 'insert.php', directory)}",
            f"QUERY_STRING={_query_string(arguments)}",
        ]
        client = ["env", "-i", *variables, "cgi-fcgi", "-bind", "-connect", host_port(address)]
        return output_of(client).partition("\n\n")[2]


def run_in_apache(directory: Path, prefix: Command, arguments: list[str]) -> str:
    address, settings = new_address(), directory / "apache.conf"
    shutil.copy(CLIENTS / "insert.php", directory)
    settings.write_text(f"""
LoadModule mpm_prefork_module {MODULES}/mod_mpm_prefork.so
LoadModule authz_core_module {MODULES}/mod_authz_core.so
LoadModule php_module {MODULES}/libphp{_version()}.so
ServerName localhost
Listen {host_port(address)}
User nobody
Group nogroup
PidFile apache.pid
ErrorLog apache.log
DocumentRoot {directory}
SetHandler application/x-httpd-php
""")
    command = [*prefix, "/usr/sbin/apache2", "-d", directory, "-f", settings, "-DFOREGROUND"]
    with serve(command, directory / "apache.log") as server:
        server.wait_until("Apache", lambda: is_listening(address))
        status, body = request(address, f"/insert.php?{_query_string(arguments)}")
        assert status == 200, (status, body)
        return body
