"""A server that sends a file and closes the connection, and a client that reads it slowly.

usage: soak_download.py serve PORT | download PORT SECONDS
"""

import random
import socket
import sys
import threading
import time

# A download outlasts the minute for which the kernel remembers the server's closed socket.
CONTENTS = random.Random(1).randbytes(2_000_000)
BYTES_PER_SECOND = 20_000
DOWNLOAD_SECONDS = len(CONTENTS) / BYTES_PER_SECOND


def send(client: socket.socket) -> None:
    with client:
        if client.recv(1):
            client.sendall(CONTENTS)


def serve(port: int) -> None:
    with socket.create_server(("127.0.0.1", port)) as listener:
        print("serving", flush=True)
        while True:
            client, _ = listener.accept()
            threading.Thread(target=send, args=[client], daemon=True).start()


def download(port: int) -> None:
    with socket.socket() as server:
        # With a small buffer, the unread bytes wait at the sender, as they do on a slow network.
        server.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16384)
        server.settimeout(60)
        server.connect(("127.0.0.1", port))
        server.sendall(b"?")
        started = time.monotonic()
        received = bytearray()
        while chunk := server.recv(BYTES_PER_SECOND // 4):
            received += chunk
            time.sleep(max(0, started + len(received) / BYTES_PER_SECOND - time.monotonic()))
    if received != CONTENTS:
        sys.exit(f"the download ended with {len(received)} bytes that aren't the file")


def main() -> None:
    if sys.argv[1] == "serve":
        serve(int(sys.argv[2]))
    else:
        for _ in range(max(1, int(float(sys.argv[3]) / DOWNLOAD_SECONDS))):
            download(int(sys.argv[2]))


if __name__ == "__main__":
    main()
