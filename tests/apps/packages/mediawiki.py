"""MediaWiki's own backup copies the database file, and must get the data or report an error."""

import sqlite3
from contextlib import closing
from pathlib import Path

from cluster import Cluster
from install import Installer
from load import Outcome, Writer, running
from processes import attempt, output_of

BACKUPS = 5


def _check_backup(path: Path, queries: dict[str, set[str]]) -> None:
    """Checks that a backup is valid, and that each query returns at least the given values."""
    with closing(sqlite3.connect(f"file:{path}?mode=rw", uri=True)) as backup:
        for sql, wanted in (queries | {"PRAGMA integrity_check": {"ok"}}).items():
            found = {value for (value,) in backup.execute(sql)}
            assert found >= wanted, f"{path}: {sql} lacks {wanted - found}"


def test(cluster: Cluster, installer: Installer) -> None:
    # Installing these packages would also install and start a web server and a database server.
    root = installer.unpack_debian("mediawiki", "mediawiki-classes") / "usr/share/mediawiki"
    database = cluster.database(0)
    settings = database.with_name("LocalSettings.php")

    def script(name: str, *arguments: str | Path) -> list[str | Path]:
        php = ["env", f"MW_CONFIG_FILE={settings}", "php", "-d", "error_reporting=E_ERROR"]
        return [*php, root / f"maintenance/{name}.php", *arguments]

    cluster.mount(0)
    output_of(
        script(
            "install",
            *["--dbtype=sqlite", f"--dbpath={database.parent}", f"--dbname={database.stem}"],
            *[f"--confpath={database.parent}", "--pass=password of the test", "Wiki", "Admin"],
        )
    )
    text = cluster.directory / "Article.txt"
    text.write_text("The backup must contain this page.")
    output_of(script("importTextFiles", text))
    pages = "SELECT CAST(page_title AS TEXT) FROM page"
    assert ["Article"] in cluster.query(1, pages)

    def back_up(name: str, rows: set[str]) -> str:
        """Returns MediaWiki's error, which doesn't change its exit code."""
        path = cluster.directory / name
        result = attempt(script("SqliteMaintenance", "--backup-to", path))
        if result.returncode != 0 or result.stderr:
            return str(result)
        _check_backup(path, {pages: {"Article"}, "SELECT id FROM growth": rows})
        return ""

    def grow(unique: str) -> Outcome:
        cluster.query(1, f"INSERT INTO growth VALUES ('{unique}', randomblob(5000))")
        return "acknowledged"

    cluster.query(1, "CREATE TABLE growth (id, padding)")
    error = back_up("idle", set())
    assert not error, error
    writer = Writer("growth", 1, grow)
    with running([writer]) as load:
        errors = []
        for number in range(BACKUPS):
            load.wait_for_writes()
            errors.append(back_up(f"busy-{number}", writer.ids["acknowledged"].copy()))
    print(f"  {errors.count('')} of {BACKUPS} backups succeeded while another node wrote")
