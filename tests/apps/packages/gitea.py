"""Two instances of Gitea create issues in one repository while the leader is killed."""

import getpass
from functools import partial
from pathlib import Path

from cluster import Cluster, request
from install import Installer
from load import Outcome, Writer, check_stored, print_outcomes, running
from processes import Command, new_address, output_of

LEADER_KILLS = 3


def _start(cluster: Cluster, program: Path, node: int) -> tuple[Command, tuple[str, int]]:
    """Starts an instance, and returns its command without a subcommand, and its address."""
    home, address = cluster.database(node).parent, new_address()
    settings = home / "app.ini"
    settings.write_text(f"""RUN_USER = {getpass.getuser()}
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = {address[0]}
HTTP_PORT = {address[1]}
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
PATH = {cluster.database(node)}
[repository]
ROOT = {cluster.directory}/repositories
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
""")
    gitea = ["env", f"HOME={home}", program, "--work-path", home, "--config", settings]
    daemon = cluster.mount(node, [*gitea, "web"])
    daemon.wait_until("Gitea", lambda: request(address, "/api/v1/version")[0] == 200)
    return gitea, address


def test(cluster: Cluster, installer: Installer) -> None:
    program = installer.conda("gitea") / "bin/gitea"
    # One instance is on the leader, so that the first kill also takes away its local node.
    leader = cluster.leader()
    follower, witness = (leader + 1) % 3, (leader + 2) % 3
    gitea, first = _start(cluster, program, leader)
    _, second = _start(cluster, program, follower)

    user = ["--username=tester", "--email=tester@example.invalid", "--random-password"]
    options = ["--must-change-password=false", "--access-token"]
    token = output_of([*gitea, "admin", "user", "create", *user, *options]).split("... ")[1].split()
    post = partial(request, Authorization=f"token {token[0]}")
    status, body = post(first, "/api/v1/user/repos", {"name": "project"})
    assert status == 201, (status, body)

    def create_issue(address: tuple[str, int], title: str) -> Outcome:
        status, body = post(address, "/api/v1/repos/tester/project/issues", {"title": title})
        # Gitea's response doesn't say whether an error came before or after the commit.
        assert status in (201, 401, 500), (status, body)
        return "acknowledged" if status == 201 else "unknown"

    writers = [
        Writer(f"gitea-{node}", node, partial(create_issue, address))
        for node, address in [(leader, first), (follower, second)]
    ]
    with running(writers) as load:
        load.wait_for_writes()
        for _ in range(LEADER_KILLS):
            with cluster.killed(leader := cluster.leader()):
                load.wait_for_writes(except_node=leader)
            load.wait_for_writes()
    print_outcomes(writers)
    titles = [title for [title] in cluster.query(witness, "SELECT name FROM issue")]
    check_stored(writers, titles)
    # Gitea updates this counter in the transaction that inserts the issue.
    counter = cluster.query(witness, "SELECT max_index FROM issue_index")
    assert counter == [[len(titles)]], (counter, len(titles))
    cluster.check_integrity()
