"""TCP proxies between the nodes, which can disconnect one process from all others."""

import select
import socket
import threading
from contextlib import suppress
from pathlib import Path

from processes import new_address

Address = tuple[str, int]


def _is_opened_by(pid: int, peer: Address, proxy: Address) -> bool:
    """Returns whether the process has opened the connection from `peer` to `proxy`."""
    ends = [
        f"{socket.inet_aton(host)[::-1].hex()}:{port:04x}".upper() for host, port in (peer, proxy)
    ]
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    names = {f"socket:[{row[9]}]" for row in rows if row[1:3] == ends}
    return any(file.resolve().name in names for file in Path(f"/proc/{pid}/fd").iterdir())


class Network:
    def __init__(self) -> None:
        # The process ID and the real address of the node that can't reach or be reached.
        self.isolated: tuple[int, Address] | None = None

    def add_proxy(self, target: Address) -> Address:
        """Starts a proxy, which runs until the program exits, and returns its address."""
        address = new_address()
        listener = socket.create_server(address)

        def accept() -> None:
            while True:
                arguments = listener.accept()[0], target
                threading.Thread(target=self._relay, args=arguments, daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return address

    def _relay(self, near: socket.socket, target: Address) -> None:
        # An error means that a node is down, which its peer learns from the closed connection.
        with suppress(OSError), near, socket.create_connection(target) as far:
            other = {near: far, far: near}
            for end in other:
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            checked, is_cut = None, False
            while True:
                for source in select.select(list(other), [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    if (isolated := self.isolated) != checked:
                        # A connection that has lost bytes can't continue after the partition.
                        if is_cut:
                            return
                        ends = near.getpeername(), near.getsockname()
                        checked = isolated
                        is_cut = isolated is not None and (
                            isolated[1] == target or _is_opened_by(isolated[0], *ends)
                        )
                    if not is_cut:
                        other[source].sendall(data)
