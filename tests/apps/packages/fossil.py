"""A Fossil repository moves into the cluster, and checkouts on two nodes commit to it in turn."""

from cluster import Cluster
from install import Installer
from processes import output_of

COMMITS = 6


def test(cluster: Cluster, _installer: Installer) -> None:
    def fossil(node: int, *arguments: object) -> str:
        command = ["env", f"FOSSIL_HOME={cluster.directory}", "USER=tester", "fossil"]
        return output_of([*command, *map(str, arguments)], checkouts[node])

    checkouts = [cluster.directory / f"checkout-{node}" for node in (0, 1)]
    for checkout in checkouts:
        checkout.mkdir()
    # `fossil init` rejects an existing file, such as the database of a new cluster.
    fossil(0, "init", cluster.database(0))
    for node in 0, 1:
        cluster.mount(node)
        fossil(node, "open", cluster.database(node))

    lines: list[str] = []
    for number in range(COMMITS):
        node = number % 2
        file = checkouts[node] / "file"
        fossil(node, "update")
        assert not lines or file.read_text().split() == lines, "the other node's commit is missing"
        lines.append(f"commit-{number}")
        file.write_text("\n".join(lines))
        fossil(node, "addremove")
        fossil(node, "commit", "--no-warnings", "--comment", lines[-1])

    fossil(0, "rebuild", "--vacuum")
    report = fossil(1, "test-integrity")
    assert " 0 errors" in report, report
    stored = cluster.query(2, "SELECT comment FROM event WHERE comment GLOB 'commit-*' ORDER BY 1")
    assert stored == [[line] for line in lines], stored
    cluster.check_integrity()
